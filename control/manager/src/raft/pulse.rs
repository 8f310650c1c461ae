//! Sends the leader's heartbeats to the other managers. Before a read or a membership change, the leader also runs a quorum check to learn which managers still follow it. This file sets the timeout of that check. It also sets how soon a leader with a hanging disk allows a new election. `timing.rs` sets the heartbeat interval, and `rounds.rs` counts the acknowledgements.
//!
//! Heartbeats have their own thread and connections, so they never wait for data, disks or planning. A leader that is merely slow thus stays leader. Elections run on the same thread.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::group::Group;
use super::rounds::{Round, Rounds, is_quorum};
use super::timing::{LEASE, PULSE};
use super::types::*;
use crate::rpc::channel::timely;
use crate::rpc::wire::HeartbeatRequest;

/// A leader whose Raft core is unresponsive for this long stops its heartbeats, which allows a new election. Swarm's followers wait equally long for their leader.
const STUCK: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_secs(1);
/// An unresponsive member gets only one heartbeat per this many heartbeat intervals.
const SELDOM: u32 = 2;
/// Timeout of a quorum check. Even a member that was unresponsive gets several heartbeats in this time.
pub(super) const ROLL_CALL: Duration = Duration::from_secs(2);

/// Runs `work` on a dedicated thread until it completes or `stop` is cancelled. The returned future completes when the thread ends.
///
/// # Errors
/// Fails if the thread cannot be started.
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
            // The result is ignored: `None` only means that `stop` was cancelled.
            runtime.block_on(stop.run_until_cancelled(work));
            drop((runtime, ended));
        })?;
    Ok(async {
        // The sender is only ever dropped.
        end.await.unwrap_or_default();
    })
}

/// The heartbeat sender's state for one term.
struct Beating {
    term: u64,
    /// When a quorum last acknowledged this leader. Initially, the start of the term.
    heard: Instant,
    /// When a heartbeat was last sent to all members, including unresponsive ones.
    told_all: Option<Instant>,
}

/// Sends the leader's heartbeats, and tracks which members acknowledge them.
pub struct Pulses {
    group: Arc<Group>,
    rounds: Rounds,
    /// When the Raft core last responded.
    core_seen: Mutex<Instant>,
}

impl Pulses {
    pub fn new(group: Arc<Group>) -> Pulses {
        Pulses {
            group,
            rounds: Rounds::default(),
            core_seen: Mutex::new(Instant::now()),
        }
    }

    /// While this member is the leader, sends heartbeats to all members: once per interval, and whenever a quorum check requests a round. Runs until the Raft core stops.
    pub async fn beat(self: Arc<Self>) {
        let mut changes = self.group.raft().server_metrics();
        let mut beating: Option<Beating> = None;
        loop {
            let round = self.leading().map(|(term, members)| {
                beating.take_if(|beating| beating.term != term);
                let beating = beating.get_or_insert_with(|| Beating {
                    term,
                    heard: Instant::now(),
                    told_all: None,
                });
                self.send_round(beating, members)
            });
            let asked = async {
                self.rounds.asked().await;
                // Requests that arrive while a round is in flight share the next round.
                if let Some(round) = round {
                    self.answered(round, |present| self.is_quorum(present)).await;
                }
            };
            tokio::select! {
                // A new leader sends its first heartbeat at once.
                changed = changes.changed() => if changed.is_err() {
                    return;
                },
                () = asked => {}
                () = tokio::time::sleep(PULSE) => {}
            }
        }
    }

    fn send_round(self: &Arc<Self>, beating: &mut Beating, members: Vec<(u64, Member)>) -> Round {
        if self.group.leads() {
            beating.heard = Instant::now();
        }
        let lacks_quorum = beating.heard.elapsed() > LEASE;
        // Avoid constantly dialing a member that is down or rejects this leader.
        let tells_all = beating.told_all.is_none_or(|at| at.elapsed() >= PULSE * SELDOM);
        if tells_all {
            beating.told_all = Some(Instant::now());
        }
        let answering = self.group.peers().answering(LEASE);
        let round = self.rounds.begin(beating.term);
        for (raft_id, member) in members {
            if tells_all || answering.contains(&raft_id) {
                let request = HeartbeatRequest {
                    term: beating.term,
                    leader: self.group.raft_id(),
                    lacks_quorum,
                    to: raft_id,
                };
                // Send concurrently, so that an unreachable member does not delay the others.
                tokio::spawn(self.clone().tell(request, round, raft_id, member));
            }
        }
        round
    }

    /// Sends one heartbeat. Errors are ignored: [`Group::is_heard`] detects members that do not respond.
    async fn tell(self: Arc<Self>, request: HeartbeatRequest, round: Round, raft_id: u64, member: Member) {
        let Ok(mut client) = self.group.peers().pulse(&member) else {
            return;
        };
        let sent = Instant::now();
        if let Ok(reply) = timely(LEASE, request, |request| client.heartbeat(request)).await {
            self.group.peers().note_answer(raft_id);
            if reply.accepted {
                self.group.peers().note_hearing(raft_id, request.term, sent);
                self.rounds.note(raft_id, round);
            }
        }
    }

    /// Returns the term and the other members if this member is the leader. Returns `None` if its Raft core has stalled: a leader whose disk hangs must not remain leader.
    fn leading(&self) -> Option<(u64, Vec<(u64, Member)>)> {
        let metrics = self.group.raft().metrics();
        let metrics = metrics.borrow();
        let works = metrics.running_state.is_ok() && self.core_seen.lock().elapsed() < STUCK;
        if !works || !metrics.state.is_leader() {
            return None;
        }
        let members = metrics.membership_config.membership().nodes();
        let others = members.filter(|(id, _)| **id != self.group.raft_id());
        let others = others.map(|(id, member)| (*id, member.clone())).collect();
        Some((metrics.current_term, others))
    }

    /// Periodically checks that the Raft core responds, until the core stops.
    pub async fn watch_core(self: Arc<Self>) {
        while self.group.raft().with_raft_state(|_| ()).await.is_ok() {
            *self.core_seen.lock() = Instant::now();
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Returns this leader and the members that acknowledge a heartbeat of `term` sent after the call began. Returns as soon as `is_enough` accepts the set.
    async fn roll_call(&self, term: u64, is_enough: impl Fn(&BTreeSet<u64>) -> bool) -> BTreeSet<u64> {
        let alone = BTreeSet::from([self.group.raft_id()]);
        if is_enough(&alone) {
            return alone;
        }
        let round = self.rounds.ask(term);
        let enough = timeout(ROLL_CALL, self.answered(round, is_enough)).await;
        enough.unwrap_or_else(|_| self.present(round))
    }

    /// Waits until enough members have acknowledged the round.
    async fn answered(&self, round: Round, is_enough: impl Fn(&BTreeSet<u64>) -> bool) -> BTreeSet<u64> {
        let mut answers = self.rounds.answers();
        loop {
            let present = self.present(round);
            if is_enough(&present) || answers.changed().await.is_err() {
                return present;
            }
        }
    }

    fn present(&self, round: Round) -> BTreeSet<u64> {
        let mut present = self.rounds.hearers(round);
        present.insert(self.group.raft_id());
        present
    }

    fn is_quorum(&self, present: &BTreeSet<u64>) -> bool {
        let metrics = self.group.raft().metrics();
        let metrics = metrics.borrow();
        is_quorum(metrics.membership_config.membership().get_joint_config(), present)
    }

    /// Whether a quorum confirms, after the call began, that it has cast no vote since this leader was elected in `term`.
    pub(super) async fn is_confirmed(&self, term: u64) -> bool {
        let present = self.roll_call(term, |present| self.is_quorum(present)).await;
        self.is_quorum(&present)
    }

    /// Whether the learner and a quorum of the voters respond now. If so, they still form a quorum once the learner is a voter.
    pub async fn can_add(&self, learner: u64) -> bool {
        let is_enough = |present: &BTreeSet<u64>| present.contains(&learner) && self.is_quorum(present);
        is_enough(&self.roll_call(self.group.term(), is_enough).await)
    }

    /// Returns the members that respond now. Returns early once they form a quorum without `leaving`.
    pub async fn present_for(&self, leaving: u64) -> BTreeSet<u64> {
        self.roll_call(self.group.term(), |present| {
            self.group.keeps_quorum(leaving, present)
        })
        .await
    }
}
