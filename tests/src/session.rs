//! Generates client traffic: long-lived connections, new connections at a fixed rate, or repeated UDP
//! requests. Reports errors, the longest wait, and whether the responding task changed. The client programs
//! are `tests/testbox/src/{session,websocket,connect,availability}.rs`.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::client::{Background, Client};
use crate::command;
use crate::node::{COMMAND_TIMEOUT, Node};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SessionKind {
    /// Requests and responses over one connection.
    Echo,
    /// A connection that is idle until the end.
    Idle,
    /// A connection over which only the server sends.
    Stream,
    /// Requests and responses over one UDP flow.
    Udp,
}

impl SessionKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Echo => "echo",
            Self::Idle => "idle",
            Self::Stream => "stream",
            Self::Udp => "udp",
        }
    }
}

/// The result of one session.
#[derive(Clone, Debug, Deserialize)]
pub struct Session {
    pub kind: SessionKind,
    pub n: usize,
    /// Whether the session still made progress at its end.
    pub ok: bool,
    /// `timeout`, `refused`, `reset`, `closed`, `garbled`, `unreachable` or `other`; empty if it went well.
    pub error: String,
    /// Host name of the server.
    pub task: String,
    pub opened_unix_ms: u128,
    /// When the session ended, successfully or not.
    pub ended_unix_ms: u128,
    /// The client's port.
    pub port: u16,
    /// The number of requests. For UDP, the difference to `exchanges` is the number of lost datagrams.
    pub requests: u64,
    pub exchanges: u64,
    pub bytes: u64,
    /// The longest wait for a response, or for the next bytes of a stream. Excludes `client_stalled_ms`.
    pub longest_gap_ms: u64,
    pub gap_began_unix_ms: u128,
    /// The number of responses from another server than the first. Only UDP sessions can have them.
    pub changed: u64,
    /// The total time for which the client process got no CPU.
    pub client_stalled_ms: u64,
}

/// Running sessions. They end on drop.
pub struct Sessions {
    /// Is dropped before `load`, which waits for the program's end.
    inside: Option<StopCommand>,
    load: Background,
}

/// The command that signals a program in a container to end, until that command has run. The docker CLI
/// passes no signal on to `exec`.
struct StopCommand(Mutex<Option<Command>>);

impl StopCommand {
    fn end(&self) -> Result<()> {
        let Some(mut kill) = self.0.lock().take() else {
            return Ok(());
        };
        let output = command::run(&mut kill, COMMAND_TIMEOUT)?;
        ensure!(
            output.success() || output.stderr.contains("No such process"),
            "{output}"
        );
        Ok(())
    }
}

impl Drop for StopCommand {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            eprintln!("end of the sessions in a container: {error:#}");
        }
    }
}

impl Sessions {
    /// Returns when `load`, which runs `skep-testbox session ...`, has opened all sessions.
    fn open(mut load: Background, inside: Option<StopCommand>, count: usize) -> Result<Self> {
        let line = load.line()?;
        let Open { opened } = parse(&line)?;
        if opened != count {
            let rest = load.output()?;
            anyhow::bail!("{opened} of {count} sessions could be opened: {rest}");
        }
        Ok(Self { inside, load })
    }

    /// Waits until the sessions' time is over. Returns their results in the order of opening.
    pub fn finish(self) -> Result<Vec<Session>> {
        self.load.output()?.lines().map(parse).collect()
    }

    /// Signals the sessions to end now, each with a last exchange. Does nothing if all have ended.
    pub fn end(&self) -> Result<()> {
        if let Some(inside) = &self.inside {
            return inside.end();
        }
        match self.load.terminate() {
            Err(_) if !self.load.is_running() => Ok(()),
            result => result,
        }
    }

    /// [`Self::end`] and [`Self::finish`].
    pub fn stop(self) -> Result<Vec<Session>> {
        self.end()?;
        self.finish()
    }
}

#[derive(Deserialize)]
struct Open {
    opened: usize,
}

/// The result of one WebSocket session.
#[derive(Clone, Debug, Deserialize)]
pub struct WebSocket {
    /// The number of messages that were echoed.
    pub messages: u64,
    /// The error that ended the session early, or empty.
    pub error: String,
}

/// Running WebSocket sessions. They end on drop.
pub struct WebSockets(Background);

impl WebSockets {
    /// Waits until the sessions' time is over, and returns their results.
    pub fn finish(self) -> Result<Vec<WebSocket>> {
        self.0.output()?.lines().map(parse).collect()
    }
}

/// A connect that failed.
#[derive(Clone, Debug, Deserialize)]
pub struct FailedConnect {
    pub n: usize,
    pub unix_ms: u128,
    pub ms: f64,
    pub error: String,
    pub detail: String,
}

/// The results of connects on a fixed schedule.
#[derive(Clone, Debug, Deserialize)]
pub struct ConnectReport {
    pub connects: usize,
    pub failed: usize,
    pub slowest_ms: f64,
    pub slowest_unix_ms: u128,
    /// The number of connects that took more than half a second, which indicates a lost SYN.
    pub late: usize,
    #[serde(skip)]
    pub failures: Vec<FailedConnect>,
}

/// Running connects. They end on drop.
pub struct Connects(Background);

impl Connects {
    /// Starts `skep-testbox connect ...`, wherever `command` runs it.
    fn start(command: Command) -> Result<Self> {
        Background::spawn(command).map(Self)
    }

    /// Waits for the last one.
    pub fn finish(self) -> Result<ConnectReport> {
        connected(&self.0.output()?)
    }
}

fn connected(text: &str) -> Result<ConnectReport> {
    let lines: Vec<&str> = text.lines().collect();
    let (summary, failures) = lines.split_last().context("connect printed nothing")?;
    let mut summary: ConnectReport = parse(summary)?;
    summary.failures = failures.iter().map(|line| parse(line)).collect::<Result<_>>()?;
    ensure!(summary.failures.len() == summary.failed, "{text}");
    Ok(summary)
}

/// How an address responded to UDP requests on a fixed schedule.
#[derive(Clone, Debug, Deserialize)]
pub struct AvailabilityReport {
    pub longest_gap_ms: u64,
    pub gap_began_unix_ms: u128,
    /// All gaps of 20 ms or more.
    pub gaps: Vec<Gap>,
    pub sent: u32,
    pub received: u32,
    /// The number of requests that were rejected by ICMP.
    pub refused: u32,
}

/// A period without a response: its start (Unix time) and its length, both in ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct Gap(pub u128, pub u64);

impl AvailabilityReport {
    /// Returns the longest gap that overlaps the range from `from_ms` to `to_ms` (Unix time), and the longest
    /// gap that does not. Each is 0 if there is no such gap.
    pub fn longest_over(&self, from_ms: u128, to_ms: u128) -> (u64, u64) {
        let is_over = |gap: &&Gap| gap.0 <= to_ms && gap.0 + u128::from(gap.1) >= from_ms;
        let (over, others): (Vec<&Gap>, Vec<&Gap>) = self.gaps.iter().partition(is_over);
        let longest = |gaps: Vec<&Gap>| gaps.iter().map(|gap| gap.1).max().unwrap_or(0);
        (longest(over), longest(others))
    }
}

/// A running availability probe. It ends on drop.
pub struct AvailabilityProbe(Background);

impl AvailabilityProbe {
    /// Waits for the last one.
    pub fn finish(self) -> Result<AvailabilityReport> {
        parse(&self.0.output()?)
    }
}

fn parse<T: DeserializeOwned>(line: &str) -> Result<T> {
    serde_json::from_str(line).with_context(|| format!("line {line:?}"))
}

impl Client {
    /// Opens `count` sessions with the test server at `address` (`ADDRESS:PORT`), and keeps them for
    /// `length`. Returns when all are open. `interval` is the delay between a response and the next request.
    pub fn start_sessions(
        &self,
        address: &str,
        kind: SessionKind,
        count: usize,
        length: Duration,
        interval: Duration,
    ) -> Result<Sessions> {
        let arguments = session_arguments(address, kind, count, length, interval);
        let load = self.start(&arguments.each_ref().map(String::as_str))?;
        Sessions::open(load, None, count).with_context(|| format!("{} sessions with {address}", kind.name()))
    }

    /// Opens `count` WebSockets with `host` through `address` (`ADDRESS:PORT`), and returns when all are
    /// open. Messages go to and fro.
    pub fn start_websockets(
        &self,
        address: &str,
        host: &str,
        count: usize,
        length: Duration,
    ) -> Result<WebSockets> {
        let count = count.to_string();
        let seconds = length.as_secs().to_string();
        let arguments = [
            "websocket",
            address,
            "--host",
            host,
            "--count",
            &count,
            "--seconds",
            &seconds,
        ];
        let mut load = self.start(&arguments)?;
        let line = load.line()?;
        let Open { opened } = parse(&line).context("no WebSocket was opened")?;
        ensure!(
            opened.to_string() == count,
            "{opened} of {count} WebSockets are open"
        );
        Ok(WebSockets(load))
    }

    /// Starts `rate` connects per second to `address` (`ADDRESS:PORT`), without waiting for earlier ones.
    pub fn start_connects(&self, address: &str, rate: u32, length: Duration) -> Result<Connects> {
        Connects::start(
            self.command(
                &connect_arguments(address, rate, length)
                    .each_ref()
                    .map(String::as_str),
            ),
        )
    }

    /// Sends a datagram to `address` (without a port) every `interval`.
    pub fn start_availability_probe(
        &self,
        address: &str,
        port: u16,
        interval: Duration,
        length: Duration,
    ) -> Result<AvailabilityProbe> {
        Ok(AvailabilityProbe(self.start(&[
            "answers",
            address,
            "--port",
            &port.to_string(),
            "--interval-ms",
            &interval.as_millis().to_string(),
            "--seconds",
            &length.as_secs().to_string(),
        ])?))
    }
}

impl Node {
    /// As [`Client::start_sessions`], from inside a container of this node.
    pub fn start_sessions(
        &self,
        container: &str,
        address: &str,
        kind: SessionKind,
        count: usize,
        length: Duration,
        interval: Duration,
    ) -> Result<Sessions> {
        let script = r#"echo $$; exec skep-testbox "$@""#;
        let mut command = self.engine_command(&["exec", container, "sh", "-c", script, "sh"]);
        command.args(session_arguments(address, kind, count, length, interval));
        let mut load = Background::spawn(command)?;
        let kill = self.engine_command(&["exec", container, "kill", load.line()?.trim()]);
        Sessions::open(load, Some(StopCommand(Mutex::new(Some(kill)))), count)
            .with_context(|| format!("{} sessions with {address}", kind.name()))
    }

    /// As [`Client::start_connects`], from inside a container of this node.
    pub fn start_connects(
        &self,
        container: &str,
        address: &str,
        rate: u32,
        length: Duration,
    ) -> Result<Connects> {
        let arguments = connect_arguments(address, rate, length);
        let mut command = self.docker_command(&["exec", container, "skep-testbox"]);
        command.args(arguments);
        Connects::start(command)
    }
}

fn session_arguments(
    address: &str,
    kind: SessionKind,
    count: usize,
    length: Duration,
    interval: Duration,
) -> [String; 10] {
    [
        "session",
        address,
        "--kind",
        kind.name(),
        "--count",
        &count.to_string(),
        "--seconds",
        &length.as_secs().to_string(),
        "--interval-ms",
        &interval.as_millis().to_string(),
    ]
    .map(String::from)
}

fn connect_arguments(address: &str, rate: u32, length: Duration) -> [String; 6] {
    let seconds = length.as_secs().to_string();
    [
        "connect",
        address,
        "--rate",
        &rate.to_string(),
        "--seconds",
        &seconds,
    ]
    .map(String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_failures_before_the_summary() {
        let text = r#"{"n":7,"unix_ms":5,"ms":1.5,"error":"refused","detail":"Connection refused"}
{"connects":400,"failed":1,"slowest_ms":1012.5,"slowest_unix_ms":9,"late":3}"#;
        let report = connected(text).unwrap();
        assert_eq!((report.connects, report.late), (400, 3));
        assert_eq!(
            (report.failures[0].n, report.failures[0].error.as_str()),
            (7, "refused")
        );
        assert!(connected(&text.replace("\"failed\":1", "\"failed\":2")).is_err());
        assert!(connected("").is_err());
    }

    #[test]
    fn gaps_are_split_by_time_window() {
        let line = r#"{"longest_gap_ms":900,"gap_began_unix_ms":3000,"gaps":[[100,50],[990,380],[3000,900]],"sent":9,"received":9,"refused":0}"#;
        let report: AvailabilityReport = parse(line).unwrap();
        assert_eq!(report.gaps[1], Gap(990, 380));
        assert_eq!(report.longest_over(1000, 1400), (380, 900));
        assert_eq!(report.longest_over(2000, 2500), (0, 900));
    }

    #[test]
    fn parses_session_line() {
        let line = r#"{"kind":"stream","n":0,"ok":false,"error":"reset","task":"abc","opened_unix_ms":1,"ended_unix_ms":2,"port":3,"requests":4,"exchanges":4,"bytes":5,"longest_gap_ms":6,"gap_began_unix_ms":7,"changed":0,"client_stalled_ms":0}"#;
        let session: Session = parse(line).unwrap();
        assert_eq!(
            (session.kind, session.error.as_str(), session.longest_gap_ms),
            (SessionKind::Stream, "reset", 6)
        );
    }
}
