//! Types for `skep cron`. Times are formatted in the schedule's time zone.

use serde::{Deserialize, Serialize};

use crate::RunState;

/// The response to `GET` and `POST /skep/cron`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CronList {
    pub reads_swarm_cronjob: bool,
    pub timezone: String,
    pub services: Vec<CronService>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CronService {
    pub service: String,
    pub schedule: String,
    pub timezone: String,
    pub next: Option<String>,
    pub last: Option<CronRun>,
    /// Why the service's labels are invalid.
    pub error: Option<String>,
}

/// An entry of `GET /skep/cron/SERVICE`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CronRun {
    pub time: Option<String>,
    /// The first scheduled time, if the entry stands for a series of times that ends at `time`.
    pub first: Option<String>,
    pub is_manual: bool,
    #[serde(with = "crate::json::by_name")]
    pub state: RunState,
    pub started: Option<String>,
    pub ended: Option<String>,
    /// The reason for `state`.
    pub text: String,
}

/// The body of `POST /skep/cron`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CronConfig {
    /// Whether Skep also reads the labels of the tool swarm-cronjob.
    pub reads_swarm_cronjob: bool,
    /// The default time zone for schedules. `None` keeps the current default.
    pub timezone: Option<String>,
}

/// The body of `POST /skep/cron/SERVICE/run`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StartRun {
    /// Stops a run that is in progress.
    pub replace: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RunStarted {
    pub service: String,
}
