//! Sends the leader's heartbeats to the other managers. Before a read or a membership change, the leader also
//! runs a quorum check to learn which managers still follow it. This file sets the timeout of that check. It
//! also sets how soon a leader with a hanging disk allows a new election. `timing.rs` sets the heartbeat
//! interval, and `heartbeat_rounds.rs` counts the acknowledgements.
//!
//! Heartbeats have their own thread and connections, so they never wait for data, disks or planning. A leader
//! that is merely slow thus stays leader. Elections run on the same thread.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::group::Group;
use super::heartbeat_rounds::{Round, Rounds, is_quorum};
use super::timing::{HEARTBEAT_INTERVAL, LEASE};
use super::types::*;
use crate::rpc::channel::call_with_timeout;
use crate::rpc::wire::HeartbeatRequest;

/// If the leader's Raft core is unresponsive for this long, the leader stops sending heartbeats, which allows
/// a new election. Swarm's followers wait equally long for their leader.
const CORE_STALL_TIMEOUT: Duration = Duration::from_secs(10);
const CORE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// An unresponsive member gets heartbeats less often, by this factor.
const UNRESPONSIVE_INTERVAL_FACTOR: u32 = 2;
/// Timeout of a quorum check. It is long enough that even an unresponsive member is sent several heartbeats.
pub(super) const QUORUM_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs `work` on a dedicated thread until it completes or `stop` is cancelled. The returned future completes
/// when the thread ends.
///
/// # Errors
/// Fails if the thread cannot be started.
pub fn spawn_on_thread(
    stop: CancellationToken,
    work: impl Future<Output = ()> + Send + 'static,
) -> io::Result<impl Future<Output = ()> + Send> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let (ended, end) = oneshot::channel::<()>();
    std::thread::Builder::new()
        .name("skep-heartbeat".to_string())
        .spawn(move || {
            // The result is ignored: `None` only means that `stop` was cancelled.
            runtime.block_on(stop.run_until_cancelled(work));
            drop((runtime, ended));
        })?;
    Ok(async {
        // Nothing is ever sent on this channel. It closes when the thread ends.
        end.await.unwrap_or_default();
    })
}

/// The heartbeat sender's state for one term.
struct TermState {
    term: u64,
    /// When a quorum last acknowledged this leader. Initially, the start of the term.
    last_quorum_ack: Instant,
    /// When a heartbeat was last sent to all members, including unresponsive ones.
    last_broadcast: Option<Instant>,
}

/// Sends the leader's heartbeats, and tracks which members acknowledge them.
pub struct Heartbeats {
    group: Arc<Group>,
    rounds: Rounds,
    /// When the Raft core last responded.
    core_responded_at: Mutex<Instant>,
}

impl Heartbeats {
    pub fn new(group: Arc<Group>) -> Heartbeats {
        Heartbeats {
            group,
            rounds: Rounds::default(),
            core_responded_at: Mutex::new(Instant::now()),
        }
    }

    /// While this member is the leader, sends heartbeats to all members: once per interval, and whenever a
    /// quorum check requests a round. Runs until the Raft core stops.
    pub async fn run(self: Arc<Self>) {
        let mut changes = self.group.raft().server_metrics();
        let mut state: Option<TermState> = None;
        loop {
            let round = self.term_and_followers().map(|(term, members)| {
                state.take_if(|state| state.term != term);
                let state = state.get_or_insert_with(|| TermState {
                    term,
                    last_quorum_ack: Instant::now(),
                    last_broadcast: None,
                });
                self.send_round(state, members)
            });
            let requested = async {
                self.rounds.wait_for_request().await;
                // Wait for this round's acknowledgements. Quorum checks that arrive meanwhile share the next
                // round.
                if let Some(round) = round {
                    self.wait_for_acks(round, |present| self.is_quorum(present)).await;
                }
            };
            tokio::select! {
                // A new leader sends its first heartbeat at once.
                changed = changes.changed() => if changed.is_err() {
                    return;
                },
                () = requested => {}
                () = tokio::time::sleep(HEARTBEAT_INTERVAL) => {}
            }
        }
    }

    fn send_round(self: &Arc<Self>, state: &mut TermState, members: Vec<(u64, Member)>) -> Round {
        if self.group.is_leader() {
            state.last_quorum_ack = Instant::now();
        }
        let lacks_quorum = state.last_quorum_ack.elapsed() > LEASE;
        // Send to unresponsive members only every few rounds, to avoid constantly dialing a member that is
        // down or rejects this leader.
        let send_to_all = state
            .last_broadcast
            .is_none_or(|at| at.elapsed() >= HEARTBEAT_INTERVAL * UNRESPONSIVE_INTERVAL_FACTOR);
        if send_to_all {
            state.last_broadcast = Some(Instant::now());
        }
        let responsive = self.group.peers().responsive(LEASE);
        let round = self.rounds.begin(state.term);
        for (raft_id, member) in members {
            if send_to_all || responsive.contains(&raft_id) {
                let request = HeartbeatRequest {
                    term: state.term,
                    leader: self.group.raft_id(),
                    lacks_quorum,
                    to: raft_id,
                };
                // Send concurrently, so that an unreachable member does not delay the others.
                tokio::spawn(self.clone().send_heartbeat(request, round, member));
            }
        }
        round
    }

    /// Sends one heartbeat. Errors are ignored: [`Group::is_leader`] detects when too few members respond.
    async fn send_heartbeat(self: Arc<Self>, request: HeartbeatRequest, round: Round, member: Member) {
        let Ok(mut client) = self.group.peers().heartbeat(&member) else {
            return;
        };
        let raft_id = request.to;
        let sent = Instant::now();
        if let Ok(reply) = call_with_timeout(LEASE, request, |request| client.heartbeat(request)).await {
            self.group.peers().record_response(raft_id);
            if reply.accepted {
                self.group
                    .peers()
                    .record_heartbeat_ack(raft_id, request.term, sent);
                self.rounds.record_ack(raft_id, round);
            }
        }
    }

    /// Returns the term and the other members if this member is the leader. Returns `None` if its Raft core
    /// has stalled: a leader whose disk hangs must not remain leader.
    fn term_and_followers(&self) -> Option<(u64, Vec<(u64, Member)>)> {
        let metrics = self.group.raft().metrics();
        let metrics = metrics.borrow();
        let is_healthy =
            metrics.running_state.is_ok() && self.core_responded_at.lock().elapsed() < CORE_STALL_TIMEOUT;
        if !is_healthy || !metrics.state.is_leader() {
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
            *self.core_responded_at.lock() = Instant::now();
            tokio::time::sleep(CORE_CHECK_INTERVAL).await;
        }
    }

    /// Collects the members that acknowledge a new heartbeat of `term`, including this leader itself. Only
    /// heartbeats sent after the call began count. Returns as soon as `is_enough` accepts the set.
    async fn collect_acks(&self, term: u64, is_enough: impl Fn(&BTreeSet<u64>) -> bool) -> BTreeSet<u64> {
        let alone = BTreeSet::from([self.group.raft_id()]);
        if is_enough(&alone) {
            return alone;
        }
        let round = self.rounds.request(term);
        let enough = timeout(QUORUM_CHECK_TIMEOUT, self.wait_for_acks(round, is_enough)).await;
        enough.unwrap_or_else(|_| self.acked_members(round))
    }

    /// Waits until enough members have acknowledged the round.
    async fn wait_for_acks(&self, round: Round, is_enough: impl Fn(&BTreeSet<u64>) -> bool) -> BTreeSet<u64> {
        let mut acks = self.rounds.subscribe();
        loop {
            let present = self.acked_members(round);
            if is_enough(&present) || acks.changed().await.is_err() {
                return present;
            }
        }
    }

    fn acked_members(&self, round: Round) -> BTreeSet<u64> {
        let mut present = self.rounds.acked_members(round);
        present.insert(self.group.raft_id());
        present
    }

    fn is_quorum(&self, present: &BTreeSet<u64>) -> bool {
        let metrics = self.group.raft().metrics();
        let metrics = metrics.borrow();
        is_quorum(metrics.membership_config.membership().get_joint_config(), present)
    }

    /// Whether this member is still the leader of `term`. A quorum of members must confirm that they have not
    /// voted in a later election. Only heartbeats sent after this call began count.
    pub(super) async fn confirm_leadership(&self, term: u64) -> bool {
        let present = self.collect_acks(term, |present| self.is_quorum(present)).await;
        self.is_quorum(&present)
    }

    /// Whether the learner and a quorum of the voters respond now. If so, the group still has a quorum after
    /// the learner becomes a voter.
    pub async fn can_add(&self, learner: u64) -> bool {
        let is_enough = |present: &BTreeSet<u64>| present.contains(&learner) && self.is_quorum(present);
        is_enough(&self.collect_acks(self.group.term(), is_enough).await)
    }

    /// Returns the members that respond now. Returns early once they form a quorum without `leaving`.
    pub async fn reachable_for_removal(&self, leaving: u64) -> BTreeSet<u64> {
        self.collect_acks(self.group.term(), |present| {
            self.group.keeps_quorum(leaving, present)
        })
        .await
    }
}
