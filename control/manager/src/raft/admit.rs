//! Checks a leader's requests before openraft gets them, because a manager's disk may have been rolled back. If this manager has
//! applied entries that the leader lacks, this manager stops: "This manager has entries ..., which the other managers do not have".
//!
//! openraft assumes that a member's log matches the leader's log up to the member's commit index. It also assumes that a member keeps
//! every entry that it has confirmed. A disk rollback breaks both assumptions, and the two logs could then differ unnoticed.

use std::ops::RangeInclusive;
use std::time::Duration;

use openraft::error::{Fatal, RaftError};
use openraft::raft::VoteRequest;
use openraft::{CommittedLeaderId, EntryPayload};
use prost::Message;
use skep_model::Command;
use skep_orchestrator::title::titles;
use tonic::Status;

use super::batch::unpack;
use super::group::Group;
use super::lineage::Lineage;
use super::record::BodyLineage;
use super::types::*;
use crate::rpc::wire::AppendRequest;

/// Lost changes that are named; the rest is counted.
const NAMED: usize = 10;
const LOOK: Duration = Duration::from_millis(50);
/// No member has this Raft id: a vote for it is one for nobody.
const NOBODY: u64 = 0;

/// What to do with an append that may be answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Pass,
    /// The entry before the first one sent is another here: the leader goes further back.
    Conflict,
}

/// Where a request contradicts what was applied here.
fn look(lineage: &Lineage, request: &AppendRequest) -> Result<Admission, u64> {
    if request.prev.is_some_and(|prev| lineage.contradicts(prev.into())) {
        return Ok(Admission::Conflict);
    }
    let mut ids = request.entries.iter().map(|entry| LogId::from(entry.log_id));
    match ids.find(|id| lineage.contradicts(*id)) {
        Some(id) => Err(id.index),
        None => Ok(Admission::Pass),
    }
}

/// How far the first candidacy after a start leaps, at most.
const LEAP: u64 = 1 << 16;

pub fn stopped(error: impl std::error::Error) -> Status {
    Status::unavailable(format!("the Raft core does not run: {error}"))
}

/// Must be called before openraft gets an append. An error is the answer to the leader.
pub async fn admit_append(group: &Group, request: &AppendRequest) -> Result<Admission, Status> {
    let vote = Vote::from(request.vote.unwrap_or_default());
    let confirmed = request.confirmed.map(LogId::from);
    if confirmed > group.history().last() && !is_outdated(group, vote).await? {
        begin_after_setback(group, confirmed, vote).await?;
    }
    meet(group, vote).await?;
    let lineage = group.history().lineage.borrow().clone();
    match look(&lineage, request) {
        Ok(Admission::Pass) => Ok(Admission::Pass),
        _ if is_outdated(group, vote).await? => Ok(Admission::Pass),
        Ok(admission) => Ok(admission),
        Err(index) => Err(keep_from(group, index).await),
    }
}

/// Must be called before openraft gets a snapshot. Fails if the snapshot lacks an entry that was applied here; the error is
/// the answer to the leader.
pub async fn admit_snapshot(
    group: &Group,
    vote: Vote,
    last: Option<LogId>,
    body: &[u8],
) -> Result<(), Status> {
    meet(group, vote).await?;
    let body = BodyLineage::decode(body)
        .map_err(|error| Status::invalid_argument(format!("the snapshot does not decode: {error}")))?;
    let theirs = Lineage::new(body.firsts.into_iter().map(LogId::from).collect(), last);
    let own = group.history().lineage.borrow().clone();
    match own.first_difference(&theirs) {
        Some(index) if !is_outdated(group, vote).await? => Err(keep_from(group, index).await),
        _ => Ok(()),
    }
}

/// Whether this member follows a later leader, or voted for one: openraft refuses the request.
async fn is_outdated(group: &Group, vote: Vote) -> Result<bool, Status> {
    let own = group.raft().with_raft_state(|state| *state.vote_ref());
    Ok(own.await.map_err(stopped)? > vote)
}

/// With the first request of a leader, waits until all is applied that was committed before it: only then does the lineage
/// tell what openraft takes for granted.
async fn meet(group: &Group, vote: Vote) -> Result<(), Status> {
    if group.history().has_met(vote) || is_outdated(group, vote).await? {
        return Ok(());
    }
    let committed = group.raft().with_raft_state(|state| state.committed);
    let committed = committed.await.map_err(stopped)?;
    let mut lineage = group.history().lineage.clone();
    let applied = lineage.wait_for(|lineage| lineage.last() >= committed);
    drop(applied.await.map_err(stopped)?);
    group.history().note_met(vote);
    Ok(())
}

/// The leader has other entries than this member applied. They are never dropped: this member stops, and says which
/// they are.
async fn keep_from(group: &Group, index: u64) -> Status {
    let last = group.history().lineage.borrow().last();
    let last = last.map_or(index, |last| last.index).max(index);
    let lost = name_changes(group, index..=last).await;
    group.halt(format!(
        "This manager has entries {index} to {last} of the swarm's log ({lost}), which the other managers do not have: the disk \
         of one of them was set back while this one was away. To give these changes up, demote this node and promote it \
         again. To go on from them instead, have the other managers leave, run `docker swarm init --force-new-cluster` here, \
         and join them again."
    )).await;
    Status::failed_precondition("this manager has entries that the leader does not have: it takes no part")
}

async fn name_changes(group: &Group, range: RangeInclusive<u64>) -> String {
    let log = group.history().log.clone();
    let entries = tokio::task::spawn_blocking(move || log.entries(range)).await;
    let entries = match entries {
        Ok(Ok(entries)) => entries,
        Ok(Err(error)) => return format!("which cannot be read: {error}"),
        Err(error) => return format!("which cannot be read: {error}"),
    };
    let commands: Vec<Command> = entries
        .iter()
        .filter_map(|entry| match &entry.payload {
            EntryPayload::Normal(proposal) => unpack(proposal).ok(),
            _ => None,
        })
        .flatten()
        .collect();
    titles(commands.iter(), NAMED)
}

/// The leader has proof that this member had more than it has now. openraft would not believe that a member forgets, so
/// its leader must be a new one.
async fn begin_after_setback(group: &Group, confirmed: Option<LogId>, leader: Vote) -> Result<(), Status> {
    if let Some(confirmed) = confirmed {
        group.history().note_setback(confirmed);
    }
    let term = leader.leader_id.term + 1;
    begin_anew(group, term).await.map_err(stopped)
}

/// Follows only leaders of that term or a later one from now on. What this member confirmed to earlier ones then counts no
/// more: the next leader asks anew what it has.
async fn begin_anew(group: &Group, term: u64) -> Result<(), Fatal<u64>> {
    let vote = Vote::new(term, NOBODY);
    // Longer than any log: this member asks itself.
    let last = LogId::new(CommittedLeaderId::new(u64::MAX, u64::MAX), u64::MAX);
    loop {
        let reply = group.raft().vote(VoteRequest::new(vote, Some(last))).await;
        let reply = match reply {
            Ok(reply) => reply,
            Err(RaftError::Fatal(fatal)) => return Err(fatal),
            Err(RaftError::APIError(never)) => match never {},
        };
        if reply.vote.leader_id >= vote.leader_id {
            return Ok(());
        }
        // openraft keeps to the last leader for a moment.
        tokio::time::sleep(LOOK).await;
    }
}

/// Leaves some terms out before this member stands for the first time: if its disk was set back, it may have led in the
/// next ones already, and would write other entries under the same ids.
pub(super) async fn leap(group: &Group) -> Result<(), Fatal<u64>> {
    let term = group.raft().metrics().borrow().current_term;
    begin_anew(group, term + rand::random_range(1..LEAP)).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::record::{EntryRecord, LogIdRecord};

    fn request(prev: Option<(u64, u64)>, terms: &[(u64, u64)]) -> AppendRequest {
        let id = |(term, index): (u64, u64)| LogIdRecord {
            term,
            leader: 1,
            index,
        };
        AppendRequest {
            prev: prev.map(id),
            entries: terms
                .iter()
                .map(|at| EntryRecord {
                    log_id: id(*at),
                    payload: None,
                })
                .collect(),
            ..Default::default()
        }
    }

    #[test]
    fn what_contradicts_applied_entries_never_reaches_openraft() {
        let id = |term, index| LogId::new(CommittedLeaderId::new(term, 1), index);
        let mut lineage = Lineage::default();
        (0..5).for_each(|index| lineage.push(id(1, index)));
        let look = |request| look(&lineage, &request);
        assert_eq!(look(request(None, &[])), Ok(Admission::Pass));
        assert_eq!(
            look(request(Some((1, 2)), &[(1, 3), (1, 4), (2, 5)])),
            Ok(Admission::Pass)
        );
        assert_eq!(look(request(Some((2, 4)), &[(2, 5)])), Ok(Admission::Conflict));
        assert_eq!(look(request(Some((1, 2)), &[(1, 3), (2, 4), (2, 5)])), Err(4));
        assert_eq!(look(request(Some((1, 9)), &[(1, 10)])), Ok(Admission::Pass));
    }
}
