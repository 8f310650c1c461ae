//! Reads `/etc/skep/skep.toml`, or the file that `SKEP_CONFIG` names, and rejects unknown keys and wrong
//! values. The keys are the long options of `skep agent`. A command-line option overrides the environment,
//! and the environment overrides the file.

use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command};
use skep_common::text_file;
use skep_model::api::setting::{Setting, Source};
use toml::de::{DeTable, DeValue};

use crate::docker_socket;
use crate::options::Options;

const DEFAULT_PATH: &str = "/etc/skep/skep.toml";
/// The commands that use the configuration file: the long-running ones, and those that need the agent's
/// directories.
const CONFIGURED_COMMANDS: [&str; 5] = ["agent", "relay", "tunnel", "uninstall", "shutdown"];

/// The validated settings of the configuration file.
#[derive(Debug, Default)]
pub struct ConfigFile {
    entries: Vec<Entry>,
}

#[derive(Debug)]
struct Entry {
    key: String,
    value: String,
    /// The file and line on which the setting appears.
    location: String,
}

/// The configuration file's path, whether or not the file exists.
pub fn path() -> PathBuf {
    std::env::var_os("SKEP_CONFIG").map_or(PathBuf::from(DEFAULT_PATH), PathBuf::from)
}

impl ConfigFile {
    /// Reads the configuration file. If the default file does not exist, all settings keep their defaults.
    ///
    /// # Errors
    /// The file cannot be read, or is invalid. The error lists every mistake with its line.
    pub fn read() -> anyhow::Result<ConfigFile> {
        ConfigFile::read_from(std::env::var_os("SKEP_CONFIG").map(PathBuf::from).as_deref())
    }

    fn read_from(named: Option<&Path>) -> anyhow::Result<ConfigFile> {
        let path = named.unwrap_or(Path::new(DEFAULT_PATH));
        match text_file::read(path) {
            Ok(text) => ConfigFile::parse(path, &text),
            Err(error) if error.kind() == ErrorKind::NotFound && named.is_none() => Ok(ConfigFile::default()),
            Err(error) => Err(error).with_context(|| format!("read {}", path.display())),
        }
    }

    fn parse(path: &Path, text: &str) -> anyhow::Result<ConfigFile> {
        let location = |span: Range<usize>| {
            let before = text.get(..span.start).unwrap_or(text);
            format!("{}, line {}", path.display(), before.matches('\n').count() + 1)
        };
        let table = match DeTable::parse(text) {
            Ok(table) => table.into_inner(),
            Err(error) => bail!(
                "{}: {}",
                location(error.span().unwrap_or_default()),
                error.message()
            ),
        };
        let mut pairs: Vec<_> = table.into_iter().collect();
        pairs.sort_by_key(|(key, _)| key.span().start);
        let mut entries = Vec::new();
        let mut errors = Vec::new();
        for (key, value) in pairs {
            let location = location(key.span());
            let key = key.into_inner().into_owned();
            match validate_value(&key, value.get_ref()) {
                Ok(value) => entries.push(Entry { key, value, location }),
                Err(message) => errors.push(format!("{location}: {message}")),
            }
        }
        if !errors.is_empty() {
            bail!(errors.join("\n"));
        }
        Ok(ConfigFile { entries })
    }

    fn find(&self, key: Option<&str>) -> Option<&Entry> {
        self.entries.iter().find(|entry| Some(entry.key.as_str()) == key)
    }

    /// Makes this file's values the defaults of `command`.
    pub fn apply_defaults(&self, command: Command) -> Command {
        let default = |argument: Arg| match self.find(argument.get_long()) {
            // Leaking is harmless, because the parser lives as long as the process.
            Some(entry) => argument.default_value(&*entry.value.clone().leak()),
            None => argument,
        };
        command.mut_subcommands(|command| {
            if CONFIGURED_COMMANDS.contains(&command.get_name()) {
                command.mut_args(default)
            } else {
                command
            }
        })
    }

    /// All settings of an agent that was started with these arguments. Hidden options are included only if
    /// they were set.
    pub fn settings(&self, agent: &ArgMatches) -> Vec<Setting> {
        let command = agent_command();
        let is_visible = |argument: &&Arg| {
            let is_default = self.find(argument.get_long()).is_none()
                && agent.value_source(argument.get_id().as_str()) == Some(ValueSource::DefaultValue);
            !(argument.is_hide_set() && is_default)
        };
        let arguments = command.get_arguments().filter(is_visible);
        arguments
            .filter_map(|argument| self.setting(argument, agent))
            .collect()
    }

    fn setting(&self, argument: &Arg, agent: &ArgMatches) -> Option<Setting> {
        let id = argument.get_id().as_str();
        let name = argument.get_long()?;
        let value = agent.get_raw(id).and_then(|mut values| values.next());
        let mut value = value.map(|value| value.to_string_lossy().into_owned());
        if name == "docker-socket" {
            let socket = docker_socket::engine_socket(value.as_deref().map(Path::new));
            value = Some(socket.to_string_lossy().into_owned());
        }
        let from = match (agent.value_source(id), self.find(Some(name))) {
            (Some(ValueSource::CommandLine), _) => Source::Option(format!("--{name}")),
            (Some(ValueSource::EnvVariable), _) => {
                let variable = argument.get_env().unwrap_or_default();
                Source::Environment(variable.to_string_lossy().into_owned())
            }
            (_, Some(entry)) => Source::File(entry.location.clone()),
            (_, None) => Source::Default,
        };
        Some(Setting {
            name: name.to_string(),
            value,
            from,
        })
    }

    /// The agent's socket, if this file sets it.
    pub fn socket(&self) -> Option<PathBuf> {
        self.find(Some("socket")).map(|entry| PathBuf::from(&entry.value))
    }

    /// The agent's state directory, if this file sets it.
    pub fn state_dir(&self) -> Option<PathBuf> {
        self.find(Some("state-dir"))
            .map(|entry| PathBuf::from(&entry.value))
    }

    /// The settings of an agent that is started without options and environment variables.
    ///
    /// # Errors
    /// Does not fail in practice, because the file was validated when it was read.
    pub fn settings_without_overrides(&self) -> anyhow::Result<Vec<Setting>> {
        let matches = self
            .apply_defaults(Command::new("skep").subcommand(agent_command()))
            .mut_subcommand("agent", without_environment)
            .try_get_matches_from(["skep", "agent"])?;
        let agent = matches
            .subcommand_matches("agent")
            .context("the agent's options")?;
        Ok(self.settings(agent))
    }
}

fn agent_command() -> Command {
    Options::augment_args(Command::new("agent"))
}

fn without_environment(command: Command) -> Command {
    command.mut_args(|argument| argument.env(None::<&str>))
}

/// Returns the value as text, if the agent has an option of that name and accepts the value.
fn validate_value(key: &str, value: &DeValue) -> anyhow::Result<String> {
    let value = match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) => number.to_string(),
        DeValue::Boolean(yes) => yes.to_string(),
        DeValue::Table(_) => bail!("there are no sections, such as [{key}]"),
        other => {
            bail!(
                "{key} must be a text in quotes, an integer, true or false, not a value of type {}",
                other.type_str()
            );
        }
    };
    let command = without_environment(agent_command()).disable_help_flag(true);
    let Err(error) = command.try_get_matches_from(["agent", &format!("--{key}={value}")]) else {
        return Ok(value);
    };
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.clone()),
        Some(ContextValue::Strings(texts)) if !texts.is_empty() => Some(texts.join(", ")),
        _ => None,
    };
    if error.kind() == clap::error::ErrorKind::UnknownArgument {
        let nearest = context(ContextKind::SuggestedArg);
        let hint = nearest.map(|option| format!(". Do you mean {}?", option.trim_start_matches('-')));
        bail!("there is no setting {key}{}", hint.unwrap_or_default());
    }
    let source = std::error::Error::source(&error).map(ToString::to_string);
    let reason = source
        .or_else(|| context(ContextKind::ValidValue).map(|values| format!("it must be one of {values}")));
    bail!(
        "{key} cannot be \"{value}\": {}",
        reason.unwrap_or_else(|| error.kind().to_string())
    )
}

#[cfg(test)]
mod tests;
