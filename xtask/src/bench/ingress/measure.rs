//! Sends traffic from the external client to a floating IP while its active node is killed, and records the results. The traffic consists of queries, long sessions and new connections. Skep and keepalived get the same traffic.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use skep_tests::session::{Answers, Connects, Sessions};
use skep_tests::{Answered, Client, Connected, Session, SessionKind};

const QUESTIONS: Duration = Duration::from_millis(2);
/// Each session kind, the number of sessions, and the delay between two exchanges in a session.
const SESSIONS: [(SessionKind, usize, Duration); 4] = [
    (SessionKind::Echo, 4, Duration::from_millis(5)),
    (SessionKind::Idle, 20, Duration::ZERO),
    (SessionKind::Stream, 4, Duration::ZERO),
    (SessionKind::Udp, 4, Duration::from_millis(5)),
];
const CONNECTS: u32 = 50;

/// The duration of the traffic in a smoke run.
pub const SMOKE_LENGTH: Duration = Duration::from_secs(2);

/// The running queries, sessions and connection attempts.
pub struct Watch {
    answers: Answers,
    sessions: Vec<Sessions>,
    connects: Connects,
}

/// The results of a finished [`Watch`].
#[derive(Clone, Debug)]
pub struct Seen {
    /// The machine's one-minute load average at the end.
    pub load: f64,
    pub answered: Answered,
    pub connected: Connected,
    pub sessions: Vec<Session>,
}

impl Watch {
    /// Starts the traffic. All sessions are open when this returns.
    pub fn start(client: &Client, address: Ipv4Addr, port: u16, length: Duration) -> Result<Self> {
        let target = format!("{address}:{port}");
        let sessions = SESSIONS
            .iter()
            .map(|(kind, count, pause)| client.start_sessions(&target, *kind, *count, length, *pause))
            .collect::<Result<Vec<_>>>()?;
        Ok(Self {
            answers: client.start_answers(&address.to_string(), port, QUESTIONS, length)?,
            sessions,
            connects: client.start_connects(&target, CONNECTS, length)?,
        })
    }

    /// Waits until the traffic ends.
    pub fn finish(self) -> Result<Seen> {
        let mut sessions = Vec::new();
        for running in self.sessions {
            sessions.extend(running.finish()?);
        }
        Ok(Seen {
            load: load_average()?,
            answered: self.answers.finish()?,
            connected: self.connects.finish()?,
            sessions,
        })
    }
}

impl Seen {
    /// The longest stall of any surviving session, except the idle ones.
    pub fn longest_stall_ms(&self) -> Option<u64> {
        let living = self
            .sessions
            .iter()
            .filter(|session| session.ok && session.kind != SessionKind::Idle);
        living.map(|session| session.longest_gap_ms).max()
    }
}

/// The machine's one-minute load average.
pub fn load_average() -> Result<f64> {
    let text = std::fs::read_to_string("/proc/loadavg").context("read /proc/loadavg")?;
    let first = text.split_whitespace().next().unwrap_or_default();
    first
        .parse()
        .with_context(|| format!("/proc/loadavg says {text:?}"))
}
