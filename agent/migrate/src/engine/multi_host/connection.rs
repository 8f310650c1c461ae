//! The connection to one host of a migration: a `skep migrate serve` process, started through SSH. No other
//! port accepts requests, so only someone who may log in as root can control a host.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use serde::de::DeserializeOwned;
use serde_json::Value;
use skep_host::say_error;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::progress_record::Host;
use super::protocol::{HostRequest, Method, RESPONSE_PREFIX, Swarm};
use crate::engine::retry::ConnectionLost;

/// The default command for reaching a host. It disconnects from a host that is silent for 20 s.
pub const DEFAULT_SSH_COMMAND: &str =
    "ssh -o ConnectTimeout=20 -o ServerAliveInterval=5 -o ServerAliveCountMax=4 root@{address}";
/// The timeout of a request. It is long because Docker may take minutes to stop its containers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(900);

type Pipes = (ChildStdin, Lines<BufReader<ChildStdout>>);

pub struct HostConnection {
    name: String,
    /// `None` after a request got no response. A late response would be taken for that of the next request.
    pipes: Mutex<Option<Pipes>>,
    _process: Child,
}

impl HostConnection {
    /// Connects to a host. `ssh` is the command that reaches it, or `None` for the local host.
    pub async fn open(host: &Host, ssh: Option<&str>) -> anyhow::Result<HostConnection> {
        let mut argv = match ssh {
            Some(ssh) => [command_for(ssh, host)?, vec!["skep".to_string()]].concat(),
            None => vec![std::env::current_exe()?.display().to_string()],
        };
        argv.extend(["migrate", "serve"].map(String::from));
        let mut command = Command::new(&argv[0]);
        command.args(&argv[1..]).env_remove("DOCKER_HOST");
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let process = command.spawn().with_context(|| format!("start {}", argv[0]))?;
        let connection = HostConnection::new(&host.name, process)?;
        let version: String = connection.call(&HostRequest::Version).await.with_context(|| {
            format!(
                "`{}` does not respond. SSH must know the host's key and let root in, Skep must be installed there, and the command must \
                 run without a terminal (see --ssh)",
                argv.join(" ")
            )
        })?;
        let own = skep_common::version::get();
        ensure!(
            version == own,
            "{} has Skep {version}, and this host has {own}: install the same version everywhere",
            host.name
        );
        Ok(connection)
    }

    fn new(name: &str, mut process: Child) -> anyhow::Result<HostConnection> {
        let pipes = process.stdin.take().zip(process.stdout.take());
        let (input, output) = pipes.context("the process has no pipes")?;
        Ok(HostConnection {
            name: name.to_string(),
            pipes: Mutex::new(Some((input, BufReader::new(output).lines()))),
            _process: process,
        })
    }

    /// Sends a request and returns the response. Prints the host's other output meanwhile.
    ///
    /// # Errors
    /// [`ConnectionLost`], or the host's own error. A lost connection stays lost.
    pub async fn call<T: DeserializeOwned>(&self, request: &HostRequest) -> anyhow::Result<T> {
        let line = serde_json::to_string(request)? + "\n";
        let response = timeout(REQUEST_TIMEOUT, self.exchange(&line))
            .await
            .ok()
            .flatten();
        let response = response.ok_or_else(|| ConnectionLost(self.name.clone()))?;
        // Discard serde's error, because it would quote the response.
        let response = serde_json::from_str::<Result<T, String>>(&response).ok();
        let response = response.with_context(|| format!("{} sent an invalid response", self.name))?;
        response.map_err(|error| anyhow!("{}: {error}", self.name))
    }

    /// Sends a request of the Docker API to the host's Engine or agent.
    pub async fn call_api(
        &self,
        to: Swarm,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> anyhow::Result<Value> {
        let path = path.to_string();
        self.call(&HostRequest::Api {
            to,
            method,
            path,
            body,
        })
        .await
    }

    async fn exchange(&self, request: &str) -> Option<String> {
        let mut pipes = self.pipes.lock().await;
        // Take the pipes out of the mutex, so that they close if this future fails or is dropped.
        let (mut input, mut output) = pipes.take()?;
        input.write_all(request.as_bytes()).await.ok()?;
        loop {
            let line = output.next_line().await.ok()??;
            match line.split_once(RESPONSE_PREFIX) {
                Some((_, response)) => {
                    *pipes = Some((input, output));
                    return Some(response.to_string());
                }
                // The request was echoed, so SSH allocated a terminal. Give up, because printing the echo
                // would show secrets.
                None if line.trim() == request.trim() => return None,
                None => say_error!("    {}: {line}", self.name),
            }
        }
    }
}

/// Builds the SSH command line. Node names are untrusted, because each node chooses its own. Therefore no
/// shell parses the command, and a name must not look like an option.
fn command_for(ssh: &str, host: &Host) -> anyhow::Result<Vec<String>> {
    ensure!(
        ssh.contains("{address}") || ssh.contains("{name}"),
        "--ssh needs {{address}} or {{name}} in the place of the host"
    );
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
    ensure!(
        !ssh.contains("{name}") || (host.name.chars().all(is_plain) && !host.name.starts_with('-')),
        "{:?} is not a host name: use {{address}} in --ssh",
        host.name
    );
    let substitute = |word: &str| {
        word.replace("{address}", &host.address.to_string())
            .replace("{name}", &host.name)
    };
    Ok(ssh.split_whitespace().map(substitute).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn late_response_is_not_taken_for_the_next() {
        // The host responds to the first request only after the second has arrived.
        let script = r#"read -r first && read -r second && printf '%s{"Ok":"late"}\n' "$0""#;
        let mut command = Command::new("sh");
        command.args(["-c", script, RESPONSE_PREFIX]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let connection = HostConnection::new("web-1", command.spawn().unwrap()).unwrap();
        let first = connection.call::<String>(&HostRequest::Version).await;
        assert!(first.unwrap_err().is::<ConnectionLost>());
        // A paused clock would not wait for the process.
        tokio::time::resume();
        let second = connection.call::<String>(&HostRequest::Version).await;
        assert!(second.unwrap_err().is::<ConnectionLost>());
    }

    #[test]
    fn node_name_cannot_inject_options() {
        let host = |name: &str| Host {
            id: "id".into(),
            name: name.to_string(),
            address: [192, 0, 2, 1].into(),
            spec: Default::default(),
        };
        let command = |ssh, name| command_for(ssh, &host(name)).map(|words| words.join("|")).ok();
        assert_eq!(
            command("ssh me@{name} sudo", "web-1").unwrap(),
            "ssh|me@web-1|sudo"
        );
        assert_eq!(
            command("ssh {address}", "-oProxyCommand=x").unwrap(),
            "ssh|192.0.2.1"
        );
        assert_eq!(command("ssh {name}", "-oProxyCommand"), None);
        assert_eq!(command("ssh {name}", "a;b"), None);
        assert_eq!(command("ssh web-1", "web-1"), None);
    }
}
