//! Sends requests from a client outside the swarm. Each result names the server that responded and the
//! request's duration, or the error. This file also decides which failures are tolerated when a node is
//! killed. See `session.rs` for long connections.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader};
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use serde::Deserialize;

use crate::command::{self, Output};
use crate::namespaces::Namespaces;
use crate::network;
use crate::runs::Process;

/// One request's outcome, as skep-testbox prints it.
#[derive(Clone, Debug, Deserialize)]
pub struct Reply {
    pub n: usize,
    /// When the request was sent, relative to the first request.
    pub at_ms: u64,
    /// When it was sent, in Unix time.
    pub unix_ms: u128,
    /// How long it took.
    pub ms: f64,
    pub ok: bool,
    #[serde(default)]
    pub status: u16,
    #[serde(default)]
    pub body: String,
    /// `timeout`, `refused`, `reset`, `unreachable` or `other`; empty if it went well.
    #[serde(default)]
    pub error: String,
    #[serde(default)]
    pub detail: String,
}

/// The test server's response: its own name, and the client address that it saw.
#[derive(Clone, Debug, Deserialize)]
pub struct ServerInfo {
    pub hostname: String,
    pub task: String,
    pub client: String,
    pub client_port: u16,
    pub local: String,
}

impl Reply {
    /// Parses the test server's response.
    pub fn server_info(&self) -> Result<ServerInfo> {
        if !self.ok {
            bail!(
                "request {} failed after {:.0} ms: {} {}",
                self.n,
                self.ms,
                self.error,
                self.detail
            );
        }
        serde_json::from_str(&self.body).with_context(|| format!("response {:?}", self.body))
    }
}

/// Returns the failed requests that a node's death does not explain, and the number of requests that were in
/// flight then. The node died at some moment of `death` (Unix time in ms). A connection to a task on a dying
/// node cannot be saved, only ended.
pub fn failed_after<'a>(replies: &'a [Reply], death: &RangeInclusive<u128>) -> (Vec<&'a Reply>, usize) {
    let under_way = |reply: &&Reply| {
        reply.unix_ms <= *death.end() && reply.unix_ms as f64 + reply.ms >= *death.start() as f64
    };
    let (ended, failed): (Vec<&Reply>, Vec<&Reply>) =
        replies.iter().filter(|reply| !reply.ok).partition(under_way);
    (failed, ended.len())
}

/// Unix time in ms.
pub fn unix_ms() -> u128 {
    SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
        .as_millis()
}

/// Reads the lines that `skep-testbox get` printed, wherever it ran.
pub fn replies(output: &Output) -> Result<Vec<Reply>> {
    parse(&output.ok()?)
}

fn parse(text: &str) -> Result<Vec<Reply>> {
    text.lines()
        .map(|line| serde_json::from_str(line).with_context(|| format!("line {line:?}")))
        .collect()
}

/// Counts the requests that each server handled, by host name. Fails if a request failed.
pub fn count_by_host(replies: &[Reply]) -> Result<BTreeMap<String, usize>> {
    let mut counts = BTreeMap::new();
    for reply in replies {
        let server = reply.server_info().with_context(|| describe_failures(replies))?;
        *counts.entry(server.hostname).or_insert(0) += 1;
    }
    Ok(counts)
}

/// Says how many requests failed or were slow, which distinguishes one lost connection from a stalled host.
fn describe_failures(replies: &[Reply]) -> String {
    let failed = replies.iter().filter(|reply| !reply.ok).count();
    let slow = replies.iter().filter(|reply| reply.ok && reply.ms > 1000.0);
    format!(
        "{failed} of {} requests failed, and {} others took more than a second",
        replies.len(),
        slow.count()
    )
}

/// The outside client.
pub struct Client {
    space: Namespaces,
    pub(crate) testbox: PathBuf,
}

impl Client {
    /// Creates a client in namespaces that are already connected to the switch.
    pub fn new(space: Namespaces, testbox: PathBuf) -> Self {
        Self { space, testbox }
    }

    pub fn address(&self) -> Ipv4Addr {
        network::CLIENT_ADDRESS
    }

    pub fn space(&self) -> &Namespaces {
        &self.space
    }

    /// Runs a program in the client's namespaces.
    pub fn exec(&self, arguments: &[&str]) -> Result<Output> {
        let (program, rest) = arguments.split_first().context("no program given")?;
        command::run(self.space.command(program).args(rest), Duration::from_secs(120))
    }

    /// Runs skep-testbox in the client's namespaces.
    pub fn testbox(&self, arguments: &[&str]) -> Result<Output> {
        command::run(
            self.space.command(&self.testbox).args(arguments),
            Duration::from_secs(120),
        )
    }

    /// Sends `count` requests one after the other, each on its own connection and with a timeout of 5 s.
    pub fn get(&self, url: &str, count: usize) -> Result<Vec<Reply>> {
        replies(&self.testbox(&["get", url, "--count", &count.to_string()])?)
    }

    /// Starts `count` requests in the background, one every `interval`, without waiting for earlier ones.
    pub fn start_get(
        &self,
        url: &str,
        count: usize,
        interval: Duration,
        timeout: Duration,
    ) -> Result<Background> {
        let count = count.to_string();
        let interval = interval.as_millis().to_string();
        let timeout = timeout.as_millis().to_string();
        let arguments = [
            "get",
            url,
            "--count",
            &count,
            "--interval-ms",
            &interval,
            "--timeout-ms",
            &timeout,
        ];
        self.start(&arguments)
    }

    /// Starts skep-testbox in the background.
    pub fn start(&self, arguments: &[&str]) -> Result<Background> {
        Background::spawn(self.command(arguments))
    }

    /// Starts a program in the client's namespaces in the background. Dropping the result kills it.
    pub fn start_program(&self, arguments: &[&str]) -> Result<Background> {
        let (program, rest) = arguments.split_first().context("no program given")?;
        let mut command = self.space.command(program);
        command.args(rest);
        Background::spawn(command)
    }

    /// The command that [`Self::start`] runs.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.space.command(&self.testbox);
        command.args(arguments);
        command
    }
}

/// A background process, such as a load generator or a server. Dropping it kills the process.
pub struct Background {
    child: Child,
    /// A mutex only so that threads can share a fixture that holds a program.
    lines: Mutex<Receiver<io::Result<String>>>,
}

/// Reads a program's output as it comes. A full pipe would block the program, and a load generator would keep
/// a thread for each later request until the host has no process ids left.
fn forward_lines(stdout: ChildStdout, lines: &Sender<io::Result<String>>) {
    let mut stdout = BufReader::new(stdout);
    loop {
        let mut line = String::new();
        let read = stdout.read_line(&mut line);
        if matches!(read, Ok(0)) || lines.send(read.map(|_| line)).is_err() {
            return;
        }
    }
}

impl Background {
    pub(crate) fn spawn(mut command: Command) -> Result<Self> {
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = command.spawn().context("start the client")?;
        let stdout = child.stdout.take().context("the client has no output")?;
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || forward_lines(stdout, &sender));
        Ok(Self {
            child,
            lines: Mutex::new(lines),
        })
    }

    /// Waits for the next line that is printed. Returns an empty string once the program has exited.
    pub fn line(&mut self) -> Result<String> {
        let line = self.lines.get_mut().iter().next().transpose();
        Ok(line.context("read what the client prints")?.unwrap_or_default())
    }

    /// Sends SIGTERM to the program.
    pub(crate) fn terminate(&self) -> Result<()> {
        let program = Process::child_of(self.child.id())?;
        kill(Pid::from_raw(program.pid), Signal::SIGTERM).context("end of a program of the client")
    }

    pub(crate) fn is_running(&self) -> bool {
        Process::child_of(self.child.id()).is_ok()
    }

    /// Starts no more requests, and waits for those under way.
    pub fn stop(self) -> Result<Vec<Reply>> {
        self.terminate()?;
        self.finish()
    }

    /// Waits for the last request.
    pub fn finish(self) -> Result<Vec<Reply>> {
        parse(&self.output()?)
    }

    /// Waits for the program to exit, and returns its output.
    pub fn output(mut self) -> Result<String> {
        let text: io::Result<String> = self.lines.get_mut().iter().collect();
        let text = text.context("read what the client prints")?;
        self.child.wait().context("wait for the client")?;
        Ok(text)
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // The program is the child of the `nsenter` that was started. If there is no child, the program has
        // exited.
        if let Ok(program) = Process::child_of(self.child.id())
            && let Err(error) = kill(Pid::from_raw(program.pid), Signal::SIGKILL)
        {
            eprintln!("end of a program of the client: {error}");
        }
        if let Err(error) = self.child.wait() {
            eprintln!("wait for a program of the client: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(unix_ms: u128, error: &str) -> Reply {
        let text = format!(r#"{{"n":0,"at_ms":0,"unix_ms":{unix_ms},"ms":10,"ok":false,"error":"{error}"}}"#);
        serde_json::from_str(&text).unwrap()
    }

    #[test]
    fn unread_output_does_not_block_a_program() {
        let mut command = Command::new("seq");
        command.arg("100000");
        let mut program = Background::spawn(command).unwrap();
        let exited = crate::until("the exit", Duration::from_secs(60), || {
            Ok(program.child.try_wait()?)
        });
        assert_eq!(program.line().unwrap(), "1\n");
        assert_eq!(program.output().unwrap().lines().count(), 99_999);
        assert!(exited.unwrap().0.success());
    }

    #[test]
    fn only_in_flight_failures_are_ignored() {
        let replies = [
            failed(900, "timeout"),
            failed(995, "timeout"),
            failed(1000, "reset"),
            failed(1001, "refused"),
        ];
        assert!(failed_after(&replies, &(0..=100_000)).0.is_empty());
        let (after, ended) = failed_after(&replies, &(1000..=1000));
        let after: Vec<u128> = after.iter().map(|reply| reply.unix_ms).collect();
        assert_eq!((after, ended), (vec![900, 1001], 2));
    }
}
