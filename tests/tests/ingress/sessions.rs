//! Opens many connections through a floating IP, and checks their results. Decides which connections must
//! survive, which must end with a reset, and how long a connection may pause.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use skep_tests::session::Sessions;
use skep_tests::swarm::TaskContainer;
use skep_tests::{Session, SessionKind};

use super::fixture::Fixture;

/// Longer than any test, because each test ends its sessions itself.
const SESSION_DURATION: Duration = Duration::from_secs(3600);

/// The max wait of a live session. It is far above the expected time of about a second.
const MAX_GAP_MS: u64 = 10_000;

/// A session whose task died must have ended within this time. This is also far above the expected time.
const MAX_RESET_DELAY_MS: u128 = 10_000;

/// Running sessions.
pub struct SessionGroup(Vec<Sessions>);

impl SessionGroup {
    /// `kinds` has the number of sessions of each kind, and their delay between a response and the next
    /// request.
    pub fn start(fixture: &Fixture, target: &str, kinds: &[(SessionKind, usize, u64)]) -> Result<Self> {
        let start = |(kind, count, interval_ms): &(SessionKind, usize, u64)| {
            let interval = Duration::from_millis(*interval_ms);
            fixture
                .cluster
                .client
                .start_sessions(target, *kind, *count, SESSION_DURATION, interval)
        };
        kinds.iter().map(start).collect::<Result<_>>().map(Self)
    }

    /// Starts sessions of all kinds, in the numbers that the swarm must support.
    pub fn of_all_kinds(fixture: &Fixture, target: &str) -> Result<Self> {
        let kinds = [
            (SessionKind::Idle, 200, 0),
            (SessionKind::Stream, 20, 0),
            (SessionKind::Udp, 10, 10),
            (SessionKind::Echo, 100, 0),
        ];
        Self::start(fixture, target, &kinds)
    }

    /// Ends the sessions, each with a last exchange, and returns their results.
    pub fn stop(self) -> Result<Vec<Session>> {
        self.0.iter().try_for_each(Sessions::end)?;
        let all: Result<Vec<Vec<Session>>> = self.0.into_iter().map(Sessions::finish).collect();
        Ok(all?.concat())
    }
}

/// Host names of the tasks on these nodes.
pub fn hosts_on(tasks: &[TaskContainer], nodes: &[usize]) -> BTreeSet<String> {
    let on = tasks.iter().filter(|task| nodes.contains(&task.node));
    on.map(|task| task.hostname().to_string()).collect()
}

/// Every session whose task is alive must have survived. Those whose task was on a killed node must have
/// ended with a reset.
pub fn check_sessions(sessions: &[Session], killed_ms: u128, dead: &BTreeSet<String>) -> Result<()> {
    for kind in [
        SessionKind::Echo,
        SessionKind::Idle,
        SessionKind::Stream,
        SessionKind::Udp,
    ] {
        let of_kind = sessions.iter().filter(|session| session.kind == kind);
        let (ended, living): (Vec<&Session>, Vec<&Session>) =
            of_kind.partition(|session| dead.contains(&session.task));
        if living.is_empty() && ended.is_empty() {
            continue;
        }
        let mut gaps: Vec<u64> = living.iter().map(|session| session.longest_gap_ms).collect();
        gaps.sort_unstable();
        println!(
            "    {:<6} {:>4} living: longest gap p50 {} max {} ms; {} of dead tasks",
            kind.name(),
            living.len(),
            gaps.get(gaps.len() / 2).unwrap_or(&0),
            gaps.last().unwrap_or(&0),
            ended.len()
        );
        ensure_survived(&living)?;
        ended_at_once(&ended, kind, killed_ms)?;
    }
    Ok(())
}

/// Checks that no session was lost or stalled for long.
pub fn ensure_survived(sessions: &[&Session]) -> Result<()> {
    let lost: Vec<&&Session> = sessions.iter().filter(|session| !session.ok).collect();
    ensure!(
        lost.is_empty(),
        "{} of {} sessions were lost, such as {:?}",
        lost.len(),
        sessions.len(),
        lost[0]
    );
    let stalled = Vec::from_iter(sessions.iter().filter(|session| is_stalled(session)));
    let slow = sessions
        .iter()
        .filter(|session| session.longest_gap_ms >= MAX_GAP_MS / 10);
    ensure!(
        stalled.is_empty(),
        "{} of {} sessions stalled, such as {:?}; {} waited for a second or more",
        stalled.len(),
        sessions.len(),
        stalled[0],
        slow.count()
    );
    for session in sessions {
        ensure!(session.changed == 0, "another task responded: {session:?}");
    }
    Ok(())
}

/// Whether the network has held up the session for long. A UDP session that got a response to every request
/// has only waited for its server: all containers of a test share one CPU cgroup, and starve while many
/// start.
fn is_stalled(session: &Session) -> bool {
    let is_lossless = session.kind == SessionKind::Udp && session.exchanges >= session.requests;
    session.longest_gap_ms >= MAX_GAP_MS && !is_lossless
}

fn ended_at_once(sessions: &[&Session], kind: SessionKind, killed_ms: u128) -> Result<()> {
    for session in sessions {
        match kind {
            // This kind sends all the time, so it gets a reset.
            SessionKind::Echo => {
                ensure!(session.error == "reset", "not ended by a reset: {session:?}");
                ensure!(
                    session.ended_unix_ms < killed_ms + MAX_RESET_DELAY_MS,
                    "{session:?}"
                );
            }
            // This kind sends once, at the end.
            SessionKind::Idle => ensure!(session.error == "reset", "not ended by a reset: {session:?}"),
            // This kind never sends, so it gets no reset.
            SessionKind::Stream => ensure!(!session.ok, "{session:?}"),
            // The next task responds.
            SessionKind::Udp => ensure!(session.ok && session.changed > 0, "{session:?}"),
        }
    }
    Ok(())
}
