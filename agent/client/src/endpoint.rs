//! Finds the agent that a command talks to, by the rules of the docker CLI: `--context` or `--host`, then
//! `DOCKER_HOST`, then `DOCKER_CONTEXT`, then the current context. The default is this host's agent.

use std::fmt;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context, bail};
use serde_json::Value;
use skep_common::text_file;
use skep_host::config::ConfigFile;
use skep_host::options::DEFAULT_SOCKET;

use crate::ssh::SshTarget;

const DEFAULT_CONTEXT: &str = "default";

/// The `--host` and `--context` options that this process follows. Unset in Skep's own helper processes,
/// which must not follow a user's Docker context.
static SELECTED: OnceLock<HostOptions> = OnceLock::new();

#[derive(Clone, Debug, Default, clap::Args)]
pub struct HostOptions {
    /// The agent to use: ssh://USER@HOST or unix://PATH. Overrides DOCKER_HOST
    #[arg(short = 'H', long, conflicts_with = "context")]
    pub host: Option<String>,
    /// The Docker context to use. Overrides DOCKER_HOST, DOCKER_CONTEXT and 'docker context use'
    #[arg(short, long)]
    pub context: Option<String>,
}

impl HostOptions {
    /// Makes all later requests of this process follow these options and Docker's contexts.
    pub fn select(self) {
        SELECTED.get_or_init(|| self);
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Endpoint {
    Unix(PathBuf),
    Ssh(SshTarget),
}

impl Endpoint {
    /// # Errors
    /// The selected context does not exist, or the address is not supported.
    pub fn current() -> anyhow::Result<Endpoint> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let host = match SELECTED.get() {
            Some(options) => find_host(options, variable)?,
            None => variable("DOCKER_HOST"),
        };
        match host {
            Some(host) => Endpoint::parse(&host),
            None => {
                let configured = ConfigFile::read().ok().and_then(|file| file.socket());
                Ok(Endpoint::Unix(
                    configured.unwrap_or_else(|| DEFAULT_SOCKET.into()),
                ))
            }
        }
    }

    fn parse(host: &str) -> anyhow::Result<Endpoint> {
        match host.split_once("://") {
            Some(("unix", path)) => Ok(Endpoint::Unix(path.into())),
            Some(("ssh", _)) => SshTarget::parse(host).map(Endpoint::Ssh),
            _ => bail!(
                "the Docker host {host} is not supported: use ssh://USER@HOST, or unix://{DEFAULT_SOCKET} for this host"
            ),
        }
    }

    pub fn is_remote(&self) -> bool {
        matches!(self, Endpoint::Ssh(_))
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Endpoint::Unix(path) => path.display().fmt(formatter),
            Endpoint::Ssh(target) => target.fmt(formatter),
        }
    }
}

/// Returns the selected address, or `None` for this host's agent. `variable` reads the environment.
fn find_host(
    options: &HostOptions,
    variable: impl Fn(&str) -> Option<String>,
) -> anyhow::Result<Option<String>> {
    let host = options.host.clone().or_else(|| variable("DOCKER_HOST"));
    if options.context.is_none() && host.is_some() {
        return Ok(host);
    }
    let home = variable("HOME").map(|home| Path::new(&home).join(".docker"));
    let dir = variable("DOCKER_CONFIG").map(PathBuf::from).or(home);
    let named = options.context.clone().or_else(|| variable("DOCKER_CONTEXT"));
    let name = match (named, &dir) {
        (None, Some(dir)) => {
            let config = read_json(&dir.join("config.json"))?;
            config["currentContext"].as_str().map(str::to_string)
        }
        (named, _) => named,
    };
    match name.as_deref() {
        // As in Docker, the default context stands for `DOCKER_HOST` if that is set.
        None | Some("" | DEFAULT_CONTEXT) => Ok(host),
        Some(name) => {
            let found = dir.map(|dir| context_host(&dir, name)).transpose()?.flatten();
            let missing = || format!("the Docker context {name} does not exist: see 'docker context ls'");
            found.with_context(missing).map(Some)
        }
    }
}

fn context_host(dir: &Path, name: &str) -> anyhow::Result<Option<String>> {
    let dir = dir.join("contexts/meta");
    let entries = match fs::read_dir(&dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        entries => entries.with_context(|| format!("list {}", dir.display()))?,
    };
    for entry in entries {
        let context = read_json(&entry?.path().join("meta.json"))?;
        if context["Name"] == name {
            return Ok(context["Endpoints"]["docker"]["Host"]
                .as_str()
                .map(str::to_string));
        }
    }
    Ok(None)
}

/// Reads one of the docker CLI's JSON files. As in Docker, a missing or empty file, or one that the user may
/// not read, counts as having no settings.
fn read_json(path: &Path) -> anyhow::Result<Value> {
    let absent = [
        ErrorKind::NotFound,
        ErrorKind::NotADirectory,
        ErrorKind::PermissionDenied,
    ];
    let context = || format!("read {}", path.display());
    match text_file::read(path) {
        Err(error) if absent.contains(&error.kind()) => Ok(Value::Null),
        Ok(text) if text.trim().is_empty() => Ok(Value::Null),
        text => serde_json::from_str(&text.with_context(context)?).with_context(context),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_chosen_in_dockers_order() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["current", "variable", "option"] {
            let meta_dir = dir.path().join("contexts/meta").join(format!("hash-of-{name}"));
            fs::create_dir_all(&meta_dir).unwrap();
            let meta =
                serde_json::json!({"Name": name, "Endpoints": {"docker": {"Host": format!("ssh://{name}")}}});
            fs::write(meta_dir.join("meta.json"), meta.to_string()).unwrap();
        }
        let find = |host: Option<&str>, context: Option<&str>, variables: &[(&str, &str)]| {
            let options = HostOptions {
                host: host.map(str::to_string),
                context: context.map(str::to_string),
            };
            let config = [("DOCKER_CONFIG", dir.path().to_str().unwrap())];
            let variable = |name: &str| {
                let found = variables.iter().chain(&config).find(|(key, _)| *key == name);
                found.map(|(_, value)| value.to_string())
            };
            find_host(&options, variable).map(Option::unwrap_or_default)
        };
        assert_eq!(find(None, None, &[]).unwrap(), "");
        fs::write(dir.path().join("config.json"), r#"{"currentContext": "current"}"#).unwrap();
        let both = [("DOCKER_CONTEXT", "variable"), ("DOCKER_HOST", "ssh://host")];
        assert_eq!(find(None, None, &[]).unwrap(), "ssh://current");
        assert_eq!(find(None, None, &both[..1]).unwrap(), "ssh://variable");
        assert_eq!(find(None, None, &both).unwrap(), "ssh://host");
        assert_eq!(find(None, Some("option"), &both).unwrap(), "ssh://option");
        assert_eq!(find(Some("ssh://flag"), None, &both).unwrap(), "ssh://flag");
        assert_eq!(find(None, Some("default"), &[]).unwrap(), "");
        assert!(find(None, Some("other"), &[]).is_err());
    }

    #[test]
    fn only_unix_and_ssh_are_supported() {
        let local = Endpoint::parse("unix:///run/x.sock").unwrap();
        assert_eq!(local, Endpoint::Unix("/run/x.sock".into()));
        assert!(Endpoint::parse("ssh://manager").unwrap().is_remote());
        let error = Endpoint::parse("tcp://10.0.0.1:2375").unwrap_err();
        assert!(error.to_string().contains("tcp://10.0.0.1:2375"));
    }

    #[test]
    fn dockers_files_are_read_as_people_save_them() {
        for file in skep_saved_files::saved_files("{\n\t\"currentContext\": \"büro\"\n}\n", None).unwrap() {
            assert_eq!(read_json(&file).unwrap()["currentContext"], "büro", "{file:?}");
        }
    }
}
