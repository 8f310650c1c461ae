//! Defines the options of `skep cron ls`, `run`, `history`, `on` and `off`, and prints their tables. Schedules are stored as service
//! labels, which `swarm/src/core/cron.rs` interprets.

use clap::Subcommand;
use hyper::Method;
use serde_json::{Value, json};
use skep_client::json::{list, text};
use skep_client::output::{Format, Output};
use skep_client::{ask, escape, tell};
use skep_host::say;

use super::show::table;

#[derive(Debug, Subcommand)]
pub enum CronCommand {
    /// List services with a schedule: when they run next, and how the last run ended
    Ls(Output),
    /// Start a run now, beside the schedule
    Run {
        service: String,
        /// End a run that goes on
        #[arg(long)]
        replace: bool,
    },
    /// Show the last runs of a service, the newest first
    History {
        service: String,
        #[command(flatten)]
        output: Output,
    },
    /// Also run services with the labels of swarm-cronjob (swarm.cronjob.*), in its place
    On {
        /// For schedules that name none, e.g. Europe/Berlin [default: UTC]
        #[arg(long)]
        timezone: Option<String>,
    },
    /// Leave the labels of swarm-cronjob alone
    Off,
}

/// # Errors
/// When the agent cannot be reached, or refuses.
pub async fn run(command: CronCommand) -> anyhow::Result<()> {
    match command {
        CronCommand::Ls(output) => output.output.print(&ask("cron").await?, services),
        CronCommand::Run { service, replace } => {
            let path = format!("cron/{}/run", escape(&service));
            let started = tell(Method::POST, &path, Some(&json!({"replace": replace}))).await?;
            let name = text(&started["service"]);
            say!("{name} runs: 'docker service ps {name}' shows its tasks");
            Ok(())
        }
        CronCommand::History { service, output } => {
            let runs = ask(&format!("cron/{}", escape(&service))).await?;
            output.output.print(&runs, history)
        }
        CronCommand::On { timezone } => switch(true, timezone).await,
        CronCommand::Off => switch(false, None).await,
    }
}

async fn switch(is_on: bool, timezone: Option<String>) -> anyhow::Result<()> {
    let body = json!({"reads_swarm_cronjob": is_on, "timezone": timezone});
    let answer = tell(Method::POST, "cron", Some(&body)).await?;
    Format::Table.print(&answer, services)
}

fn services(answer: &Value) -> String {
    let labels = match answer["reads_swarm_cronjob"].as_bool() {
        Some(true) => "labels of swarm-cronjob count",
        _ => "labels of swarm-cronjob mean nothing: 'skep cron on' changes that",
    };
    let mut shown = table(&["SERVICE", "SCHEDULE", "TIME ZONE", "NEXT RUN", "LAST RUN"]);
    for row in list(&answer["services"]) {
        let next = match row["error"].as_str() {
            Some(error) => format!("never: {error}"),
            None => text(&row["next"]),
        };
        let last = match &row["last"] {
            Value::Null => "none yet".to_string(),
            last => format!("{}, {}", text(&last["state"]), text(&last["time"])),
        };
        shown.add_row([
            text(&row["service"]),
            text(&row["schedule"]),
            text(&row["timezone"]),
            next,
            last,
        ]);
    }
    match list(&answer["services"]) {
        [] => format!("no service has a schedule\n{labels}"),
        _ => format!("{shown}\n\n{labels}"),
    }
}

fn history(runs: &Value) -> String {
    let mut shown = table(&["TIME", "STATE", "STARTED", "ENDED", "REASON"]);
    for run in list(runs) {
        let time = match run["first"].as_str() {
            Some(first) => format!("{first} to {}", text(&run["time"])),
            None if run["by_hand"] == true => format!("{} by hand", text(&run["time"])),
            None => text(&run["time"]),
        };
        let or_dash = |value: &Value| match value {
            Value::Null => "-".to_string(),
            value => text(value),
        };
        shown.add_row([
            time,
            text(&run["state"]),
            or_dash(&run["started"]),
            or_dash(&run["ended"]),
            text(&run["text"]),
        ]);
    }
    match list(runs) {
        [] => "it has not run yet".to_string(),
        _ => shown.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_that_is_wrong_says_so() {
        let answer = json!({"reads_swarm_cronjob": true, "services": [
            {"service": "dump", "schedule": "x", "timezone": "UTC", "next": null, "last": null, "error": "label y=x: no"},
        ]});
        let shown = services(&answer);
        assert!(
            shown.contains("never: label y=x: no") && shown.contains("none yet"),
            "{shown}"
        );
    }

    #[test]
    fn times_without_a_run_are_one_line() {
        let shown = history(&json!([
            {"time": "12:05", "first": "12:01", "by_hand": false, "state": "skipped", "started": null, "ended": null, "text": ""},
        ]));
        assert!(
            shown.contains("12:01 to 12:05") && shown.lines().count() == 2,
            "{shown}"
        );
    }
}
