//! The leader's sign of life to the other managers. Decides after how long a leader whose disk hangs lets others be elected.
//! How often it is sent: `group.rs` (`Timing`).
//!
//! Pulses have their own thread and connections, so they never wait for data, disks or planning, and a leader that is merely slow
//! stays leader. Elections run on the same thread.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::group::{Group, lock};
use super::rounds::{Round, is_quorum};
use super::types::*;
use crate::rpc::channel::within;
use crate::rpc::wire::PulseRequest;

/// A leader whose Raft core has not answered for so long lets others be elected. Swarm's followers wait as long for theirs.
const STUCK: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_secs(1);
/// A member that does not answer gets one pulse in this many periods.
const SELDOM: u32 = 2;

/// Runs the work on a thread of its own, until it ends or is stopped; what is returned ends with the thread.
///
/// # Errors
/// The thread cannot be started.
pub fn on_thread(
    stop: CancellationToken,
    work: impl Future<Output = ()> + Send + 'static,
) -> io::Result<impl Future<Output = ()> + Send> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let (ended, end) = oneshot::channel::<()>();
    std::thread::Builder::new()
        .name("skep-pulse".to_string())
        .spawn(move || {
            // `None` is the stop itself.
            runtime.block_on(stop.run_until_cancelled(work));
            drop((runtime, ended));
        })?;
    Ok(async {
        // The sender is only ever dropped.
        end.await.unwrap_or_default();
    })
}

/// What the sender of pulses remembers during one term.
struct Beating {
    term: u64,
    /// When a quorum last heard this leader; at first, when the term began.
    heard: Instant,
    /// When the members that do not answer last got a pulse.
    told_all: Option<Instant>,
}

/// Tells all members that this one lives, while it leads: after each period, and when a roll call asks for a round. Runs until
/// the Raft core stops.
pub async fn beat(group: Arc<Group>) {
    let mut changes = group.raft().server_metrics();
    let mut beating: Option<Beating> = None;
    loop {
        let round = group.leading().map(|(term, members)| {
            beating.take_if(|beating| beating.term != term);
            let beating = beating.get_or_insert_with(|| Beating {
                term,
                heard: Instant::now(),
                told_all: None,
            });
            send_round(&group, beating, members)
        });
        let asked = async {
            group.rounds.asked().await;
            // Whoever asks while a round is under way shares the next round.
            if let Some(round) = round {
                group.answered(round, |present| group.is_quorum(present)).await;
            }
        };
        tokio::select! {
            // A new leader speaks at once.
            changed = changes.changed() => if changed.is_err() {
                return;
            },
            () = asked => {}
            () = tokio::time::sleep(group.timing().pulse) => {}
        }
    }
}

fn send_round(group: &Arc<Group>, beating: &mut Beating, members: Vec<(u64, Member)>) -> Round {
    let timing = group.timing();
    if group.leads() {
        beating.heard = Instant::now();
    }
    let request = PulseRequest {
        term: beating.term,
        leader: group.raft_id(),
        lacks_quorum: beating.heard.elapsed() > timing.lease,
    };
    // A member that is away, or refuses this leader, is not dialled all the time.
    let tells_all = beating
        .told_all
        .is_none_or(|at| at.elapsed() >= timing.pulse * SELDOM);
    if tells_all {
        beating.told_all = Some(Instant::now());
    }
    let answering = group.peers().answering(timing.lease);
    let round = group.rounds.begin(beating.term);
    for (raft_id, member) in members {
        if tells_all || answering.contains(&raft_id) {
            // Not one after the other: a member that is away must not hold the others up.
            tokio::spawn(tell(group.clone(), request, round, raft_id, member));
        }
    }
    round
}

/// A member that does not answer is missed by [`Group::is_heard`].
async fn tell(group: Arc<Group>, request: PulseRequest, round: Round, raft_id: u64, member: Member) {
    let Ok(mut client) = group.peers().pulse(&member) else {
        return;
    };
    let (sent, lease) = (Instant::now(), group.timing().lease);
    let call = client.pulse(within(request, lease));
    if let Ok(Ok(reply)) = timeout(lease, call).await {
        group.peers().note_answer(raft_id);
        if reply.into_inner().hears {
            group.peers().note_hearing(raft_id, request.term, sent);
            group.rounds.note(raft_id, round);
        }
    }
}

impl Group {
    /// Whether this member leads, and a quorum told it not longer ago that it hears it.
    pub fn is_heard(&self, period: Duration) -> bool {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow();
        if metrics.running_state.is_err()
            || !metrics.state.is_leader()
            || metrics.current_leader != Some(self.raft_id())
        {
            return false;
        }
        let hearers = self.peers().hearing(metrics.current_term, period);
        let present: BTreeSet<u64> = hearers.into_iter().chain([self.raft_id()]).collect();
        is_quorum(
            metrics.membership_config.membership().get_joint_config(),
            &present,
        )
    }

    /// The term in which this member leads, and whom it leads. Nobody where its Raft core has not answered for long: a leader whose
    /// disk hangs must not keep its place.
    pub(super) fn leading(&self) -> Option<(u64, Vec<(u64, Member)>)> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow();
        let works = metrics.running_state.is_ok() && lock(&self.core_seen).elapsed() < STUCK;
        if !works || !metrics.state.is_leader() {
            return None;
        }
        let members = metrics.membership_config.membership().nodes();
        let others = members.filter(|(id, _)| **id != self.raft_id());
        let others = others.map(|(id, member)| (*id, member.clone())).collect();
        Some((metrics.current_term, others))
    }

    /// Asks the Raft core now and then whether it works, until it stops.
    pub async fn watch_core(self: Arc<Self>) {
        while self.raft().with_raft_state(|_| ()).await.is_ok() {
            *lock(&self.core_seen) = Instant::now();
            tokio::time::sleep(LOOK).await;
        }
    }
}
