//! The output of `skep migrate status`, as text or as JSON.

use std::fmt;

use serde::Serialize;
use skep_client::output::{Document, Format, print_json};
use skep_host::say;

use super::status_report::Report;

#[derive(Clone, Copy, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum State {
    NotStarted,
    /// Some hosts have moved, and no step is under way.
    InProgress,
    /// A step is under way or was interrupted, so services may not run.
    StepIncomplete,
    UndoIncomplete,
    Done,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Status {
    state: State,
    /// The state in words, and what to do next. May be empty.
    message: String,
    /// Set while a migration of several hosts is in progress.
    pub placement: Option<Placement>,
    /// Set when the migration is done.
    pub report: Option<Report>,
    #[serde(skip)]
    format: Format,
}

impl Document for Status {}

impl Status {
    /// In text, prints the message at once, because the details take time and may fail.
    pub fn begin(state: State, message: String, format: Format) -> Status {
        if format == Format::Table && !message.is_empty() {
            say!("{message}");
        }
        Status {
            state,
            message,
            placement: None,
            report: None,
            format,
        }
    }

    /// Prints what [`Status::begin`] has not printed.
    pub fn finish(self) -> anyhow::Result<()> {
        if self.format == Format::Json {
            return print_json(&self);
        }
        if let Some(placement) = &self.placement {
            say!("\n{placement}");
        }
        if let Some(report) = &self.report {
            say!("{report}");
        }
        Ok(())
    }
}

/// The stacks and services in each swarm. Each entry names those that migrate together.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Placement {
    pub hosts: Vec<HostPlacement>,
    pub in_docker: Vec<String>,
    pub in_both: Vec<String>,
    pub in_skep: Vec<String>,
    /// The services that do not run, each with the reason.
    pub not_running: Vec<String>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HostPlacement {
    pub name: String,
    pub swarm: HostSwarm,
    pub is_manager: bool,
    /// The node's state if it does not work, such as `pending` or `locked`. Otherwise empty.
    pub error: String,
}

#[derive(Clone, Copy, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum HostSwarm {
    Docker,
    Skep,
    Neither,
}

impl fmt::Display for HostPlacement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = match (self.error.as_str(), self.is_manager) {
            ("", true) => "manager",
            ("", false) => "worker",
            (error, _) => error,
        };
        match self.swarm {
            HostSwarm::Docker => write!(f, "{}: Docker Swarm, {role}", self.name),
            HostSwarm::Skep => write!(f, "{}: Skep, {role}", self.name),
            HostSwarm::Neither => write!(f, "{}: between both", self.name),
        }
    }
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hosts = Vec::from_iter(self.hosts.iter().map(ToString::to_string));
        let sections = [
            section("Hosts", &hosts),
            section("In Docker Swarm; deploy these there", &self.in_docker),
            section("On both sides; deploy these in Docker Swarm", &self.in_both),
            section("In Skep; deploy these on its manager", &self.in_skep),
            section("Not running", &self.not_running),
        ];
        f.write_str(sections.concat().trim_start())
    }
}

/// Formats a heading and its indented lines after an empty line. Returns nothing if there are no lines.
pub fn section(heading: &str, lines: &[String]) -> String {
    match lines.is_empty() {
        true => String::new(),
        false => format!("\n\n{heading}:\n  {}", lines.join("\n").replace('\n', "\n  ")),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    #[test]
    fn the_schema_is_up_to_date() {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../docs/reference/migrate-status.schema.json"
        );
        let schema = format!("{:#}\n", serde_json::json!(schemars::schema_for!(super::Status)));
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            fs::write(path, &schema).unwrap();
        }
        assert!(
            fs::read_to_string(path).unwrap() == schema,
            "{path} is stale; UPDATE_GOLDEN=1 rewrites it"
        );
    }
}
