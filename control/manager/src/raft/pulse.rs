//! Sends pulses, the leader's heartbeats to the other managers. Before a read or a membership change, the leader also holds a roll
//! call to learn which managers hear the leader. This file sets the roll call's timeout. It also sets how soon a leader with a hanging
//! disk allows a new election. `timing.rs` sets the pulse interval, and `rounds.rs` counts the answers.
//!
//! Pulses have their own thread and connections, so they never wait for data, disks or planning. A leader that is merely slow thus
//! stays leader. Elections run on the same thread.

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

/// A leader whose Raft core has not answered for so long lets others be elected. Swarm's followers wait as long for theirs.
const STUCK: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_secs(1);
/// A member that does not answer gets one pulse in this many periods.
const SELDOM: u32 = 2;
/// How long the members may take to answer a roll call. A member that was silent gets several pulses in this time.
pub(super) const ROLL_CALL: Duration = Duration::from_secs(2);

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

/// Sends the leader's pulses, and finds out by them who hears the leader.
pub struct Pulses {
    group: Arc<Group>,
    rounds: Rounds,
    /// When the Raft core last answered.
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

    /// Tells all members that this one lives, while it leads: after each period, and when a roll call asks for a round. Runs until
    /// the Raft core stops.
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
                // Whoever asks while a round is under way shares the next round.
                if let Some(round) = round {
                    self.answered(round, |present| self.is_quorum(present)).await;
                }
            };
            tokio::select! {
                // A new leader speaks at once.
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
        // A member that is away, or refuses this leader, is not dialled all the time.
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
                // Not one after the other: a member that is away must not hold the others up.
                tokio::spawn(self.clone().tell(request, round, raft_id, member));
            }
        }
        round
    }

    /// A member that does not answer is missed by [`Group::is_heard`].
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

    /// The term in which this member leads, and whom it leads. Nobody where its Raft core has not answered for long: a leader whose
    /// disk hangs must not keep its place.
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

    /// Asks the Raft core now and then whether it works, until it stops.
    pub async fn watch_core(self: Arc<Self>) {
        while self.group.raft().with_raft_state(|_| ()).await.is_ok() {
            *self.core_seen.lock() = Instant::now();
            tokio::time::sleep(LOOK).await;
        }
    }

    /// The members that hear this leader of `term` after the call began, and the leader itself. Returns as soon as they are enough.
    async fn roll_call(&self, term: u64, is_enough: impl Fn(&BTreeSet<u64>) -> bool) -> BTreeSet<u64> {
        let alone = BTreeSet::from([self.group.raft_id()]);
        if is_enough(&alone) {
            return alone;
        }
        let round = self.rounds.ask(term);
        let enough = timeout(ROLL_CALL, self.answered(round, is_enough)).await;
        enough.unwrap_or_else(|_| self.present(round))
    }

    /// Waits until enough members have answered the round.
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

    /// Whether a quorum says after the call began that it has voted for nobody since this leader of `term`.
    pub(super) async fn is_confirmed(&self, term: u64) -> bool {
        let present = self.roll_call(term, |present| self.is_quorum(present)).await;
        self.is_quorum(&present)
    }

    /// Whether a learner and a quorum of the voters answer now. Together they are a quorum when the learner votes, too.
    pub async fn can_add(&self, learner: u64) -> bool {
        let is_enough = |present: &BTreeSet<u64>| present.contains(&learner) && self.is_quorum(present);
        is_enough(&self.roll_call(self.group.term(), is_enough).await)
    }

    /// The members that answer now. Returns as soon as they are enough to go on without `leaving`.
    pub async fn present_for(&self, leaving: u64) -> BTreeSet<u64> {
        self.roll_call(self.group.term(), |present| {
            self.group.keeps_quorum(leaving, present)
        })
        .await
    }
}
