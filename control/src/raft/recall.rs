//! Finds out after a start whether this manager's disk was set back to older data: asks the other managers, and listens to
//! nodes. Decides how long it waits for them before it votes, and when it stops with "its disk was set back".
//!
//! While the manager runs, the newest committed entry is written down for the next start.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use skep_swarm::model::Seen;
use tokio::time::{Instant, sleep, timeout};

use super::audit::{hash, tell};
use super::group::Group;
use super::types::*;
use crate::ca::proof;
use crate::rpc::channel::within;
use crate::rpc::wire::PreVoteRequest;

/// How long a member that does not answer is asked again, before this one votes without its word. Nodes look for a manager
/// at least every two seconds, and say how far they have been.
const PATIENCE: Duration = Duration::from_secs(3);
const ASK_TIMEOUT: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(100);
/// How often the newest committed entry is written down.
const WRITE: Duration = Duration::from_secs(5);

/// Keeps this member from going on with what it forgot. Runs for ever.
pub async fn keep_past(group: Arc<Group>) {
    tokio::join!(
        recall(group.clone()),
        remember(group.clone()),
        hash(group.clone()),
        tell(group),
    );
}

/// Asks every other voter what is committed. Until then, this member votes for nobody.
async fn recall(group: Arc<Group>) {
    if group.guard().last().is_none() {
        // A new member has no past.
        group.guard().past.finish_asking();
        return;
    }
    let Some(membership) = known_membership(&group).await else {
        return;
    };
    let end = Instant::now() + PATIENCE;
    let own = group.raft_id();
    let mut silent: BTreeMap<u64, Member> = membership
        .voter_ids()
        .filter(|id| *id != own)
        .filter_map(|id| Some((id, membership.get_node(&id)?.clone())))
        .collect();
    while !silent.is_empty() && Instant::now() < end {
        let asked = silent.iter().map(|(id, member)| ask(&group, *id, member));
        for id in join_all(asked).await.into_iter().flatten() {
            silent.remove(&id);
        }
        if !silent.is_empty() {
            sleep(PAUSE).await;
        }
    }
    group.guard().past.finish_asking();
    group.stop_if_lost(&membership).await;
}

/// The members, once the Raft core has read its log. `None`: it stopped.
async fn known_membership(group: &Group) -> Option<Membership> {
    let mut metrics = group.raft().metrics();
    loop {
        let membership = metrics.borrow_and_update().membership_config.membership().clone();
        if membership.voter_ids().next().is_some() {
            return Some(membership);
        }
        metrics.changed().await.ok()?;
    }
}

/// The member's Raft id, if it answered.
async fn ask(group: &Group, raft_id: u64, member: &Member) -> Option<u64> {
    let mut client = group.peers().raft(member).ok()?;
    let call = client.pre_vote(within(PreVoteRequest::default(), ASK_TIMEOUT));
    let reply = timeout(ASK_TIMEOUT, call).await.ok()?.ok()?.into_inner();
    group.guard().past.hear(reply.committed.map(Into::into));
    Some(raft_id)
}

/// The address of another member in reach that leads, or hears a leader that has a quorum. Also for a manager that has stopped.
pub async fn led_elsewhere(group: &Group) -> Option<String> {
    let membership = group.membership();
    let others = membership.voter_ids().filter(|id| *id != group.raft_id());
    let members: Vec<Member> = others
        .filter_map(|id| membership.get_node(&id).cloned())
        .collect();
    let asked = members.iter().map(async |member| {
        let mut client = group.peers().raft(member).ok()?;
        let call = client.pre_vote(within(PreVoteRequest::default(), ASK_TIMEOUT));
        let reply = timeout(ASK_TIMEOUT, call).await.ok()?.ok()?.into_inner();
        (reply.hears_leader && !reply.leader_lacks_quorum).then(|| member.address.clone())
    });
    join_all(asked).await.into_iter().flatten().next()
}

impl Group {
    /// A node says how far the swarm was when it heard of it last. A leader that has less stops: nobody may build on what it
    /// has.
    pub async fn hear_node(&self, node_id: &str, seen: &Seen) {
        let state = self.state().borrow().clone();
        let is_proof = state
            .cluster
            .as_ref()
            .is_some_and(|cluster| proof::holds(&cluster.seen_key, seen));
        if !is_proof {
            return;
        }
        self.guard().past.hear_index(seen.index);
        // Confirmed by a quorum: an old leader knows less than the nodes, too, and soon hears of the new one.
        if seen.index > state.index
            && let Ok(Ok(Some(index))) = timeout(ASK_TIMEOUT, self.read_index_here()).await
            && index < seen.index
        {
            self.halt(format!(
                "Node {node_id} has worked by entry {} of the swarm's log, but the managers in reach have no more than {index}: the disk of \
                 one of them was set back. If a manager that is away has the rest, have the others leave, run \
                 `docker swarm init --force-new-cluster` there, and join them again. To go on without it, run it here.",
                seen.index,
            )).await;
        }
    }

    /// The file outside the store may know more than the store.
    pub(super) fn compare_with_past(&self) {
        let known = self.guard().past.known().entry();
        if let Some(known) = known.filter(|known| Some(*known) > self.guard().last()) {
            self.note_setback(known);
        }
    }

    /// One that is alone cannot copy what it has lost.
    async fn stop_if_lost(&self, membership: &Membership) {
        let (known, last) = (self.guard().past.known(), self.guard().last());
        let is_alone = membership.voter_ids().eq([self.raft_id()]);
        if is_alone && last.is_some() && !known.is_in(last) {
            self.halt(format!(
                "The data of this manager ends with entry {} of the swarm's log, but it had been at entry {}: its disk was set back. \
                 No other manager has the rest. To go on without it, run `docker swarm init --force-new-cluster` here.",
                last.map_or(0, |last| last.index),
                known.index(),
            )).await;
        }
    }

    /// Writes down how far this member is, as far as that is on its disk.
    pub async fn remember(self: &Arc<Self>) {
        let group = self.clone();
        let vote = self.raft().metrics().borrow().vote;
        let store = move || {
            let guard = group.guard();
            let applied = guard.lineage.borrow().last();
            let safe = applied.filter(|applied| guard.log.is_on_disk(applied.index));
            guard.past.store(safe, &vote)
        };
        match tokio::task::spawn_blocking(store).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "how far this manager is"
                );
            }
            Err(error) => tracing::error!(%error, "how far this manager is"),
        }
    }
}

/// Writes down how far this member is, now and then.
async fn remember(group: Arc<Group>) {
    loop {
        sleep(WRITE).await;
        group.remember().await;
    }
}
