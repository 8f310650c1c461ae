//! `skep config`: shows the agent's settings, where each value comes from, and which values a restart will
//! change. The command fails if the configuration file contains a mistake.

use skep_client::output::{Format, print_json};
use skep_host::config::ConfigFile;
use skep_host::say;
use skep_model::api::setting::{ConfigResponse, Setting, Source};

use super::json;
use super::tables;

struct Report {
    /// Why the agent could not be queried. The settings then come from the file and the defaults.
    agent_error: Option<String>,
    settings: Vec<Setting>,
    /// The settings that a restart of the agent will change, because the file was edited after the agent
    /// started.
    after_restart: Vec<Setting>,
}

/// # Errors
/// The configuration file is invalid.
pub async fn run(format: Format) -> anyhow::Result<()> {
    let file = ConfigFile::read();
    let planned = file
        .as_ref()
        .map_or(Ok(Vec::new()), ConfigFile::settings_without_overrides)?;
    let report = match skep_client::get_bytes("/skep/config").await {
        Ok(response) => {
            let ConfigResponse { settings } = skep_client::decode(&response)?;
            Report {
                agent_error: None,
                after_restart: changes(&settings, planned),
                settings,
            }
        }
        Err(error) => Report {
            agent_error: Some(format!("{error:#}")),
            settings: planned,
            after_restart: Vec::new(),
        },
    };
    match format {
        Format::Json => print_json(&json::Config {
            settings: json::list(&report.settings),
            after_restart: json::list(&report.after_restart),
            agent_error: report.agent_error,
        })?,
        Format::Table => print(&report),
    }
    file.map(|_| ())
}

/// Returns the settings that a restart of the agent will change. A setting from a command-line option or an
/// environment variable does not change, because it overrides the configuration file.
fn changes(current: &[Setting], planned: Vec<Setting>) -> Vec<Setting> {
    let is_fixed = |setting: &Setting| matches!(setting.from, Source::Option(_) | Source::Environment(_));
    let stays = |next: &Setting| {
        let current = current.iter().find(|current| current.name == next.name);
        current.is_some_and(|current| is_fixed(current) || current.value == next.value)
    };
    planned.into_iter().filter(|next| !stays(next)).collect()
}

fn print(report: &Report) {
    if report.agent_error.is_some() && !report.settings.is_empty() {
        say!(
            "The agent does not respond. It would start with these settings, unless its systemd unit has options or variables:\n"
        );
    }
    if !report.settings.is_empty() {
        say!("{}", tables::settings(&report.settings));
    }
    if !report.after_restart.is_empty() {
        say!("\nThis changes when the agent restarts (systemctl restart skep):\n");
        say!("{}", tables::settings(&report.after_restart));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn setting(name: &str, value: &str, from: Source) -> Setting {
        Setting {
            name: name.into(),
            value: Some(value.into()),
            from,
        }
    }

    #[test]
    fn pending_changes_exclude_overridden_settings() {
        let now = [
            setting("log", "info", Source::Default),
            setting("attach", "auto", Source::Option("--attach".into())),
            setting("socket", "/a", Source::Default),
        ];
        let line = || Source::File("/etc/skep/skep.toml, line 1".into());
        let planned = vec![
            setting("log", "debug", line()),
            setting("attach", "clsact", line()),
            setting("socket", "/a", line()),
            setting("newest-level", "1", line()),
        ];
        let changes = changes(&now, planned);
        let names: Vec<&str> = changes.iter().map(|change| change.name.as_str()).collect();
        assert_eq!(names, ["log", "newest-level"]);
    }
}
