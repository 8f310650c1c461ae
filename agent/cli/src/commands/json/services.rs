//! The JSON of `ps`, `stats`, `cron` and `secret`.

use skep_model::StringEnum;
use skep_model::api::{containers, cron, secrets};

use super::define::{Time, documents, enums, list, views};

enums! {
    enum RunState(skep_model::RunState) { Running, Complete, Failed, Replaced, Skipped, Missed }
}

documents! {
    /// The resource usage of a task. Sizes are in bytes. A value is null if its node cannot measure it.
    struct Usage {
        /// `SERVICE.SLOT`, or `SERVICE.NODE_ID` for a global service.
        name: String,
        node: String,
        /// The number of processors in use, such as 0.5.
        cpu: Option<f64>,
        memory: Option<u64>,
        memory_limit: Option<u64>,
        /// From the network, since the task started.
        received: Option<u64>,
        /// To the network.
        sent: Option<u64>,
        /// From disks, since the task started.
        read: Option<u64>,
        /// To disks.
        written: Option<u64>,
    }
}

views! {
    struct Container(container: containers::ContainerInfo) {
        id: String,
        /// `SERVICE.SLOT.TASK_ID`, or `SERVICE.NODE_ID.TASK_ID` for a global service.
        name: String,
        image: String,
        /// Null if the node was removed.
        node: Option<String>,
        /// The state of the task, as in Docker's API.
        state: &'static str = container.state.as_str(),
        /// The time of the task's last status.
        since: Time = Time::from_rfc3339(&container.since),
    }

    struct CronJobs(jobs: cron::CronList) {
        /// The default time zone of schedules.
        timezone: String,
        services: Vec<CronJob> = list(&jobs.services),
    }

    struct CronJob(job: cron::CronService) {
        service: String,
        schedule: String,
        timezone: String,
        next: Option<Time> = job.next.as_deref().map(Time::from_local),
        last: Option<CronRun> = job.last.as_ref().map(Into::into),
        /// Why the service's labels are invalid.
        error: Option<String>,
    }

    struct CronRun(run: cron::CronRun) {
        /// The scheduled time.
        time: Option<Time> = run.time.as_deref().map(Time::from_local),
        /// The first scheduled time, if the entry stands for several times.
        first: Option<Time> = run.first.as_deref().map(Time::from_local),
        is_manual: bool,
        state: RunState = run.state.into(),
        started: Option<Time> = run.started.as_deref().map(Time::from_local),
        ended: Option<Time> = run.ended.as_deref().map(Time::from_local),
        /// The reason for the state. May be empty.
        text: String,
    }

    /// A version of a secret or a config.
    struct ContentVersion(version: secrets::ContentVersion) {
        /// Null for the current content, which is first.
        replaced_seconds_ago: Option<i64>,
        /// The services that use this content.
        services: Vec<String>,
        /// The services that would use it after a rollback.
        rollbacks: Vec<String>,
    }
}
