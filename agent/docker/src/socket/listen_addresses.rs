//! Finds out where dockerd listens, from its command line and from `hosts` in `/etc/docker/daemon.json`.
//! `skep docker-socket on` can move the socket only if dockerd gets it from systemd. If dockerd opens the
//! socket itself, this module reconfigures dockerd. The change can be undone.

use std::path::Path;

use anyhow::Context;
use serde_json::{Value, json};
use skep_host::docker_socket::DEFAULT_SOCKET_PATHS;
use skep_model::api::advice::Advice;
use skep_model::shell::single_quoted;

use super::daemon_json::{read, replace_or_remove};
use super::daemon_settings::Settings;

const HOSTS_KEY: &str = "hosts";
/// The socket that systemd passes.
const SYSTEMD_SOCKET: &str = "fd://";
/// The prefix of the undo comment in the systemd drop-in. The comment records which `hosts` entry was
/// replaced by [`SYSTEMD_SOCKET`].
const UNDO_PREFIX: &str = "# hosts had ";
const NO_PREVIOUS_HOST: &str = "nothing";
/// The command that completes each remedy for a [`ListenConfig::blocker`].
pub const TAKE_SOCKET: &str = "skep docker-socket on";

/// Where dockerd listens.
#[derive(Debug, PartialEq, Eq)]
pub struct Hosts {
    pub all: Vec<String>,
    /// The addresses come from dockerd's command line, which Skep does not change.
    pub from_command_line: bool,
}

/// Where dockerd will listen after its next start.
#[derive(Debug, Default)]
pub struct ListenConfig {
    /// Why the socket cannot be moved, and the remedy.
    pub blocker: Option<(String, Advice)>,
    /// dockerd opens its socket itself, but Skep can change that.
    pub opens_own_socket: bool,
    /// TCP addresses on which dockerd also listens.
    pub tcp: Vec<String>,
}

/// The warning that TCP clients bypass Skep.
pub fn tcp_bypass_warning(tcp: &[String]) -> String {
    format!(
        "clients that use {} reach the Docker Engine, not Skep: they see no service and no node of the swarm",
        tcp.join(" or ")
    )
}

pub const TCP_BYPASS_REMEDY: &str =
    "Have them use DOCKER_HOST=ssh://USER@HOST with the name of this host, which leads to Skep";

impl Hosts {
    /// Finds dockerd's listen addresses. `command` is dockerd's command line, and `settings` is the content
    /// of `daemon.json`.
    pub fn read(command: &str, settings: &str) -> Hosts {
        let by_options = parse_host_options(command);
        if !by_options.is_empty() {
            return Hosts {
                all: by_options,
                from_command_line: true,
            };
        }
        let settings: Value = serde_json::from_str(settings).unwrap_or_default();
        let listed = settings[HOSTS_KEY].as_array().into_iter().flatten();
        let listed = listed.filter_map(|host| Some(host.as_str()?.to_string()));
        Hosts {
            all: listed.collect(),
            from_command_line: false,
        }
    }

    /// Whether dockerd takes its socket from systemd, and does not also open the default path itself.
    pub fn uses_socket_activation(&self) -> bool {
        self.all.iter().any(|host| host.starts_with(SYSTEMD_SOCKET))
            && !self.all.iter().any(|host| is_default_socket(host))
    }

    /// The `tcp://` addresses, for remote clients.
    pub fn tcp(&self) -> Vec<&str> {
        let all = self.all.iter().map(String::as_str);
        all.filter(|host| host.starts_with("tcp://")).collect()
    }

    /// Returns why the socket cannot be moved, and the remedy. `file` is the file that has dockerd's options,
    /// if known.
    pub fn blocker(&self, file: Option<&str>) -> Option<(String, Advice)> {
        let default_host = self.all.iter().find(|host| is_default_socket(host));
        if self.uses_socket_activation()
            || !self.from_command_line && (default_host.is_some() || self.all.is_empty())
        {
            return None;
        }
        let Some(default_host) = default_host else {
            let text = format!(
                "dockerd does not listen on {}, where the docker CLI expects it",
                skep_host::docker_socket::DEFAULT_SOCKET
            );
            let remedy = if self.from_command_line {
                "give it the option -H fd://"
            } else {
                "add \"fd://\" to hosts in /etc/docker/daemon.json"
            };
            return Some((
                text,
                Advice::new(format!("{remedy}, then take the socket"), TAKE_SOCKET),
            ));
        };
        let text = format!(
            "dockerd opens its socket itself (-H {default_host}), so Skep cannot take it: docker commands do not reach Skep, and docker swarm init \
             would create a Docker swarm"
        );
        let place = file.unwrap_or("its systemd unit (systemctl cat docker)");
        let explanation =
            format!("write -H fd:// in place of -H {default_host} in {place}, then take the socket");
        // Without a path, the pattern would also match dockerd's other sockets.
        let command = match file.filter(|_| default_host != "unix://") {
            Some(file) => {
                let script = single_quoted(&format!("s|{default_host}|{SYSTEMD_SOCKET}|"));
                format!("sed -i {script} {} && {TAKE_SOCKET}", single_quoted(file))
            }
            None => TAKE_SOCKET.to_string(),
        };
        Some((text, Advice::new(explanation, command)))
    }
}

fn parse_host_options(command: &str) -> Vec<String> {
    let mut args = command.split_whitespace();
    let mut found = Vec::new();
    while let Some(arg) = args.next() {
        let host = match arg {
            "-H" | "--host" => args.next(),
            _ => arg
                .strip_prefix("--host=")
                .or_else(|| arg.strip_prefix("-H").map(|host| host.trim_start_matches('='))),
        };
        found.extend(host.map(|host| host.trim_matches(['"', '\'']).to_string()));
    }
    found
}

fn is_default_socket(host: &str) -> bool {
    host.strip_prefix("unix://")
        .is_some_and(|path| path.is_empty() || DEFAULT_SOCKET_PATHS.contains(&path))
}

/// Changes the content of `daemon.json` so that dockerd uses systemd's socket. Returns the new content, and
/// the undo comment for the systemd drop-in. Returns `None` if no change is needed.
fn with_socket_activation(text: &str) -> anyhow::Result<Option<(String, String)>> {
    let mut settings = Settings::parse(text)?;
    let before = match settings.get(HOSTS_KEY)? {
        None => {
            settings.set(HOSTS_KEY, &json!([SYSTEMD_SOCKET]))?;
            NO_PREVIOUS_HOST.to_string()
        }
        Some(mut hosts) => {
            let mut all = hosts.as_array_mut().into_iter().flatten();
            let Some(default_host) = all.find(|host| host.as_str().is_some_and(is_default_socket)) else {
                return Ok(None);
            };
            let before = default_host.as_str().unwrap_or_default().to_string();
            *default_host = json!(SYSTEMD_SOCKET);
            settings.set(HOSTS_KEY, &hosts)?;
            before
        }
    };
    Ok(Some((settings.render(), format!("{UNDO_PREFIX}{before}"))))
}

/// Undoes [`with_socket_activation`]. Returns `None` if no setting is left in the file.
fn without_socket_activation(text: &str, before: &str) -> anyhow::Result<Option<String>> {
    let mut settings = Settings::parse(text)?;
    if before == NO_PREVIOUS_HOST {
        if settings.get(HOSTS_KEY)? == Some(json!([SYSTEMD_SOCKET])) {
            settings.remove(HOSTS_KEY);
        }
    } else if let Some(Value::Array(mut hosts)) = settings.get(HOSTS_KEY)?
        && let Some(host) = hosts.iter_mut().find(|host| **host == json!(SYSTEMD_SOCKET))
    {
        *host = json!(before);
        settings.set(HOSTS_KEY, &Value::Array(hosts))?;
    }
    Ok((!settings.is_empty()).then(|| settings.render()))
}

/// Returns the content of `daemon.json` that makes dockerd take its socket from systemd. Also returns a
/// comment for the systemd drop-in, from which [`restore`] can undo the change. Returns `None` if no change
/// is needed.
///
/// # Errors
/// Fails if the file cannot be read, or is not a JSON object.
pub fn plan_socket_activation(path: &Path) -> anyhow::Result<Option<(String, String)>> {
    with_socket_activation(&read(path)?).with_context(|| path.display().to_string())
}

/// Finds the undo comment of [`plan_socket_activation`] in a drop-in.
pub fn undo_comment(drop_in: &str) -> Option<&str> {
    drop_in.lines().find(|line| line.starts_with(UNDO_PREFIX))
}

/// Restores the previous `hosts` setting. The change takes effect when dockerd next starts.
///
/// # Errors
/// Fails if the file cannot be read or written.
pub fn restore(path: &Path, drop_in: &str) -> anyhow::Result<()> {
    let Some(before) = undo_comment(drop_in).and_then(|line| line.strip_prefix(UNDO_PREFIX)) else {
        return Ok(());
    };
    if !path.exists() {
        return Ok(());
    }
    let text = without_socket_activation(&read(path)?, before).with_context(|| path.display().to_string())?;
    replace_or_remove(path, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_socket_activation() {
        let by_options = |command: &str| Hosts::read(command, "");
        let debian = by_options("/usr/sbin/dockerd -H fd:// --containerd=/run/containerd/containerd.sock");
        assert!(debian.uses_socket_activation() && debian.blocker(None).is_none());
        let both = by_options("dockerd -H fd:// -H unix:///var/run/docker.sock");
        assert!(!both.uses_socket_activation() && both.blocker(None).is_some());
        assert!(by_options("dockerd -H fd:// -H unix:///run/other.sock").uses_socket_activation());
        let own = by_options("/usr/bin/dockerd -H unix:///var/run/docker.sock --host=tcp://0.0.0.0:2375");
        assert_eq!(own.tcp(), ["tcp://0.0.0.0:2375"]);
        let (text, remedy) = own
            .blocker(Some("/etc/systemd/system/docker.service.d/own.conf"))
            .unwrap();
        assert!(text.contains("docker swarm init would create"), "{text}");
        assert_eq!(
            remedy.command,
            "sed -i 's|unix:///var/run/docker.sock|fd://|' '/etc/systemd/system/docker.service.d/own.conf' \
             && skep docker-socket on"
        );
        assert_eq!(own.blocker(None).unwrap().1.command, TAKE_SOCKET);
        assert!(
            by_options("dockerd -H tcp://0.0.0.0:2375")
                .blocker(None)
                .is_some()
        );
        // Skep changes these settings itself.
        for settings in [
            "",
            "{}",
            r#"{"hosts": ["tcp://[::]:2376", "unix:///run/docker.sock"]}"#,
        ] {
            assert_eq!(
                Hosts::read("/usr/bin/dockerd", settings).blocker(None),
                None,
                "{settings}"
            );
        }
        let remote = Hosts::read("/usr/bin/dockerd", r#"{"hosts": ["tcp://[::]:2376"]}"#);
        assert!(
            remote
                .blocker(None)
                .unwrap()
                .1
                .explanation
                .starts_with("add \"fd://\"")
        );
    }

    #[test]
    fn restore_returns_original_settings() {
        for before in [
            "",
            r#"{"live-restore": true}"#,
            r#"{"hosts": ["unix:///var/run/docker.sock", "tcp://0.0.0.0:2375"], "debug": true}"#,
        ] {
            let (text, remark) = with_socket_activation(before).unwrap().unwrap();
            assert!(text.contains(SYSTEMD_SOCKET) && !text.contains("unix:"), "{text}");
            assert_eq!(with_socket_activation(&text).unwrap(), None, "a second time");
            let after = without_socket_activation(&text, remark.strip_prefix(UNDO_PREFIX).unwrap()).unwrap();
            let after = after.unwrap_or_default();
            let parse = |text: &str| serde_json::from_str::<Value>(text).ok();
            assert_eq!(parse(&after), parse(before));
        }
    }
}
