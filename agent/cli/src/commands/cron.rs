//! Defines the options of `skep cron`, and prints its tables.
//! Schedules are stored as service labels, which `control/orchestrator/src/cron.rs` interprets.

use clap::Subcommand;
use skep_client::escape;
use skep_client::output::Output;
use skep_host::say;
use skep_model::StringEnum;
use skep_model::api::cron::{CronConfig, CronList, CronRun, RunStarted, StartRun};

use super::json;
use super::service_lookup::with_suggestion;
use super::tables::{render_table, text_or};

#[derive(Debug, Subcommand)]
pub enum CronCommand {
    /// List the services with a schedule and their next runs, or the last runs of one service
    Ls {
        /// List the runs of this service, the newest first
        service: Option<String>,
        #[command(flatten)]
        output: Output,
    },
    /// Start a run now, outside the schedule
    Run {
        service: String,
        /// Stop a run that is in progress
        #[arg(long)]
        replace: bool,
    },
    /// Replace the tool swarm-cronjob. Schedules in Skep's own labels always run
    SwarmCronjob {
        #[command(subcommand)]
        command: SwarmCronjobCommand,
    },
}

#[derive(Debug, Subcommand)]
pub enum SwarmCronjobCommand {
    /// Also run services that have the labels of swarm-cronjob (swarm.cronjob.*)
    On {
        /// Time zone of schedules that specify none, e.g. Europe/Berlin [default: UTC]
        #[arg(long)]
        timezone: Option<String>,
    },
    /// Ignore the labels of swarm-cronjob
    Off,
    /// Show whether the labels of swarm-cronjob are used
    Status(Output),
}

/// # Errors
/// Fails if the agent is unreachable or rejects the request.
pub async fn run(command: CronCommand) -> anyhow::Result<()> {
    match command {
        CronCommand::Ls {
            service: None,
            output,
        } => {
            let list: CronList = skep_client::get("/skep/cron").await?;
            output
                .format
                .print(json::CronJobs::from(&list), || format_services(&list))
        }
        CronCommand::Ls {
            service: Some(service),
            output,
        } => {
            let runs = skep_client::get::<Vec<CronRun>>(&format!("/skep/cron/{}", escape(&service))).await;
            let runs = with_suggestion(&service, runs).await?;
            output
                .format
                .print(json::list::<_, json::CronRun>(&runs), || format_history(&runs))
        }
        CronCommand::Run { service, replace } => {
            let path = format!("/skep/cron/{}/run", escape(&service));
            let started = skep_client::post::<RunStarted>(&path, &StartRun { replace }).await;
            let name = with_suggestion(&service, started).await?.service;
            say!("{name} runs: 'docker service ps {name}' shows its tasks");
            Ok(())
        }
        CronCommand::SwarmCronjob { command } => match command {
            SwarmCronjobCommand::On { timezone } => set_swarm_cronjob(true, timezone).await,
            SwarmCronjobCommand::Off => set_swarm_cronjob(false, None).await,
            SwarmCronjobCommand::Status(output) => {
                let is_on = skep_client::get::<CronList>("/skep/cron")
                    .await?
                    .reads_swarm_cronjob;
                output.format.print(json::Switch { on: is_on }, || {
                    swarm_cronjob_status(is_on).to_string()
                })
            }
        },
    }
}

async fn set_swarm_cronjob(reads_swarm_cronjob: bool, timezone: Option<String>) -> anyhow::Result<()> {
    let config = CronConfig {
        reads_swarm_cronjob,
        timezone,
    };
    say!(
        "{}",
        format_services(&skep_client::post("/skep/cron", &config).await?)
    );
    Ok(())
}

fn swarm_cronjob_status(is_on: bool) -> &'static str {
    match is_on {
        true => "labels of swarm-cronjob are used",
        false => "labels of swarm-cronjob are ignored: 'skep cron swarm-cronjob on' changes that",
    }
}

fn format_services(response: &CronList) -> String {
    let labels = swarm_cronjob_status(response.reads_swarm_cronjob);
    let rows = response.services.iter().map(|row| {
        let next = match &row.error {
            Some(error) => format!("never: {error}"),
            None => row.next.clone().unwrap_or_default(),
        };
        let last = match &row.last {
            Some(last) => format!(
                "{}, {}",
                last.state.as_str(),
                last.time.as_deref().unwrap_or_default()
            ),
            None => "none yet".to_string(),
        };
        [
            row.service.clone(),
            row.schedule.clone(),
            row.timezone.clone(),
            next,
            last,
        ]
    });
    match render_table(
        &["SERVICE", "SCHEDULE", "TIME ZONE", "NEXT RUN", "LAST RUN"],
        rows,
    ) {
        Some(table) => format!("{table}\n\n{labels}"),
        None => format!("no service has a schedule\n{labels}"),
    }
}

fn format_history(runs: &[CronRun]) -> String {
    let rows = runs.iter().map(|run| {
        let time = run.time.clone().unwrap_or_default();
        let time = match &run.first {
            Some(first) => format!("{first} to {time}"),
            None if run.is_manual => format!("{time} by hand"),
            None => time,
        };
        [
            time,
            run.state.as_str().to_string(),
            text_or(run.started.as_deref(), "-"),
            text_or(run.ended.as_deref(), "-"),
            run.text.clone(),
        ]
    });
    render_table(&["TIME", "STATE", "STARTED", "ENDED", "REASON"], rows)
        .unwrap_or_else(|| "it has not run yet".to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::commands::from_json;

    use super::*;

    #[test]
    fn invalid_schedule_shows_error() {
        let response = json!({"reads_swarm_cronjob": true, "services": [
            {"service": "dump", "schedule": "x", "timezone": "UTC", "next": null, "last": null, "error": "label y=x: no"},
        ]});
        let shown = format_services(&from_json(response));
        assert!(
            shown.contains("never: label y=x: no") && shown.contains("none yet"),
            "{shown}"
        );
    }

    #[test]
    fn skipped_runs_are_merged_into_one_line() {
        let shown = format_history(&from_json::<Vec<_>>(json!([
            {"time": "12:05", "first": "12:01", "is_manual": false, "state": "skipped", "started": null, "ended": null, "text": ""},
        ])));
        assert!(
            shown.contains("12:01 to 12:05") && shown.lines().count() == 2,
            "{shown}"
        );
    }
}
