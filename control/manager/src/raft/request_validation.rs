//! Checks a leader's requests before openraft gets them, because a manager's disk may have been rolled back.
//! If this manager has applied entries that the leader lacks, this manager stops: "This manager has entries
//! ..., which the other managers do not have".
//!
//! openraft assumes that a member's log matches the leader's log up to the member's commit index. It also
//! assumes that a member keeps every entry that it has confirmed. A disk rollback breaks both assumptions,
//! and the two logs could then differ unnoticed.

use std::ops::RangeInclusive;

use openraft::EntryPayload;
use openraft::raft::VoteRequest;
use prost::Message;
use skep_model::Command;
use skep_orchestrator::describe_change::summarize;
use tonic::Status;

use super::batch::unpack;
use super::group::Group;
use super::log_divergence::Lineage;
use super::record::BodyLineage;
use super::types::*;
use crate::rpc::wire::AppendRequest;

/// The max number of lost changes that the halt message lists. The rest are only counted.
const MAX_LISTED_CHANGES: usize = 10;
/// A Raft id that no member has, so a vote for it elects nobody.
const UNUSED_RAFT_ID: u64 = 0;

/// How to handle an append that is not rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Pass,
    /// The entry that precedes the appended entries differs between this member and the leader. The leader
    /// must retry from an earlier index.
    Conflict,
}

/// Compares an append request with the entries that this member has applied. If an entry in the request
/// differs from an applied entry, returns the first such index as the error.
fn check_against_lineage(lineage: &Lineage, request: &AppendRequest) -> Result<Admission, u64> {
    if request.prev.is_some_and(|prev| lineage.contradicts(prev.into())) {
        return Ok(Admission::Conflict);
    }
    let mut ids = request.entries.iter().map(|entry| LogId::from(entry.log_id));
    match ids.find(|id| lineage.contradicts(*id)) {
        Some(id) => Err(id.index),
        None => Ok(Admission::Pass),
    }
}

/// Checks that a leader could have sent these entries after `prev`. openraft asserts this, and would panic.
fn check_form(vote: Vote, prev: Option<LogId>, ids: impl IntoIterator<Item = LogId>) -> Result<(), Status> {
    let mut last = prev;
    for id in ids {
        let next_index = last.map_or(Some(0), |last| last.index.checked_add(1));
        if Some(id.index) != next_index || Some(id) < last {
            return Err(Status::invalid_argument(format!("entry {id} is out of order")));
        }
        last = Some(id);
    }
    if !vote.committed || last.is_some_and(|last| last.leader_id > vote.leader_id) {
        return Err(Status::invalid_argument(format!(
            "the request cannot come from a leader with the vote {vote}"
        )));
    }
    Ok(())
}

pub fn stopped_status(error: impl std::error::Error) -> Status {
    Status::unavailable(format!("the Raft core does not run: {error}"))
}

/// Checks an append. Must be called before openraft receives the append. An error is returned to the leader.
pub async fn admit_append(group: &Group, request: &AppendRequest) -> Result<Admission, Status> {
    let vote = Vote::from(request.vote.unwrap_or_default());
    let ids = request.entries.iter().map(|entry| entry.log_id.into());
    check_form(vote, request.prev.map(Into::into), ids)?;
    let confirmed = request.confirmed.map(LogId::from);
    if confirmed > group.history().last() && !is_outdated(group, vote).await? {
        recover_from_rollback(group, confirmed, vote).await?;
    }
    wait_for_applied(group, vote).await?;
    let lineage = group.history().lineage.borrow().clone();
    match check_against_lineage(&lineage, request) {
        Ok(Admission::Pass) => Ok(Admission::Pass),
        _ if is_outdated(group, vote).await? => Ok(Admission::Pass),
        Ok(admission) => Ok(admission),
        Err(index) => Err(halt_on_divergence(group, index).await),
    }
}

/// Checks a snapshot from the leader. Must be called before openraft gets the snapshot. Fails if the snapshot
/// lacks an entry that this member has applied. The error is sent to the leader.
pub async fn admit_snapshot(
    group: &Group,
    vote: Vote,
    last: Option<LogId>,
    body: &[u8],
) -> Result<(), Status> {
    check_form(vote, last, [])?;
    wait_for_applied(group, vote).await?;
    let body = BodyLineage::decode(body)
        .map_err(|error| Status::invalid_argument(format!("the snapshot does not decode: {error}")))?;
    let remote = Lineage::new(body.firsts.into_iter().map(LogId::from).collect(), last);
    let local = group.history().lineage.borrow().clone();
    match local.first_difference(&remote) {
        Some(index) if !is_outdated(group, vote).await? => Err(halt_on_divergence(group, index).await),
        _ => Ok(()),
    }
}

/// Whether the request comes from an outdated leader: this member follows or has voted for a later one.
/// openraft rejects such a request.
async fn is_outdated(group: &Group, vote: Vote) -> Result<bool, Status> {
    let local_vote = group.raft().with_raft_state(|state| *state.vote_ref());
    Ok(local_vote.await.map_err(stopped_status)? > vote)
}

/// On a leader's first request, waits until this member has applied all entries that it knows to be
/// committed. openraft assumes that these entries match the leader's, but this module can verify that only
/// for applied entries.
async fn wait_for_applied(group: &Group, vote: Vote) -> Result<(), Status> {
    if group.history().is_leader_checked(vote) || is_outdated(group, vote).await? {
        return Ok(());
    }
    // Do not wait for openraft's commit index. After a vote, openraft hands no more entries to the state
    // machine until it gets the next append.
    let snapshot = group
        .raft()
        .with_raft_state(|state| state.snapshot_meta.last_log_id);
    let snapshot = snapshot.await.map_err(stopped_status)?;
    let committed = snapshot.max(group.history().log.committed());
    let mut lineage = group.history().lineage.clone();
    let applied = lineage.wait_for(|lineage| lineage.last() >= committed);
    drop(applied.await.map_err(stopped_status)?);
    group.history().mark_leader_checked(vote);
    Ok(())
}

/// Halts this member because the leader's entries differ from those applied here. This member never drops
/// applied entries. The halt message lists the changes that the leader lacks.
async fn halt_on_divergence(group: &Group, index: u64) -> Status {
    let last = group.history().lineage.borrow().last();
    let last = last.map_or(index, |last| last.index).max(index);
    let lost = describe_changes(group, index..=last).await;
    group.halt(format!(
        "This manager has entries {index} to {last} of the swarm's log ({lost}), which the other managers do not have: the disk \
         of one of them was rolled back while this one was away. To give these changes up, demote this node and promote it \
         again. To go on from them instead, have the other managers leave, run `docker swarm init --force-new-cluster` here, \
         and join them again."
    )).await;
    Status::failed_precondition(
        "this manager has entries that the leader does not have: it no longer participates",
    )
}

async fn describe_changes(group: &Group, range: RangeInclusive<u64>) -> String {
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
    summarize(commands.iter(), MAX_LISTED_CHANGES)
}

/// Recovers after this member has lost entries that it had confirmed to the leader. Forces a new term,
/// because an openraft leader assumes that members never lose entries.
async fn recover_from_rollback(group: &Group, confirmed: Option<LogId>, leader: Vote) -> Result<(), Status> {
    if let Some(confirmed) = confirmed {
        group.history().record_rollback(confirmed);
    }
    // The term is raised with a fake vote request. The request claims a log id newer than any real one and a
    // leadership transfer, so that this member's Raft core grants the vote at once. The next leader probes
    // this member's log again, and does not rely on its earlier confirmations.
    let vote = Vote::new(Term(leader.leader_id.term.0.saturating_add(1)), UNUSED_RAFT_ID);
    loop {
        let current = group.raft().with_raft_state(|state| *state.vote_ref()).await;
        let request = VoteRequest {
            vote,
            last_log_id: Some(log_id(u64::MAX, u64::MAX, u64::MAX)),
            leadership_transfer_from: Some(current.map_err(stopped_status)?),
        };
        let reply = group.raft().vote(request).await.map_err(stopped_status)?;
        // The request is refused if this member's vote has changed in between.
        if reply.vote.leader_id >= vote.leader_id {
            return Ok(());
        }
    }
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
    fn requests_that_no_leader_sends_are_rejected() {
        let leader = Vote::new_committed(Term(2), 1);
        let id = |(term, index)| log_id(term, 1, index);
        let is_valid = |prev: Option<(u64, u64)>, ids: &[(u64, u64)]| {
            check_form(leader, prev.map(id), ids.iter().copied().map(id)).is_ok()
        };
        assert!(is_valid(None, &[(0, 0), (2, 1)]) && is_valid(Some((1, 4)), &[(1, 5), (2, 6)]));
        assert!(!is_valid(None, &[(1, 1)]) && !is_valid(Some((1, 4)), &[(1, 6)]));
        assert!(!is_valid(Some((2, 4)), &[(1, 5)]) && !is_valid(Some((1, u64::MAX)), &[(2, 0)]));
        assert!(!is_valid(Some((3, 4)), &[]) && !is_valid(Some((2, 4)), &[(3, 5)]));
        assert!(check_form(Vote::new(Term(2), 1), None, []).is_err());
    }

    #[test]
    fn entries_conflicting_with_applied_log_are_rejected() {
        let id = |term, index| log_id(term, 1, index);
        let mut lineage = Lineage::default();
        (0..5).for_each(|index| lineage.push(id(1, index)));
        let check = |request| check_against_lineage(&lineage, &request);
        assert_eq!(check(request(None, &[])), Ok(Admission::Pass));
        assert_eq!(
            check(request(Some((1, 2)), &[(1, 3), (1, 4), (2, 5)])),
            Ok(Admission::Pass)
        );
        assert_eq!(check(request(Some((2, 4)), &[(2, 5)])), Ok(Admission::Conflict));
        assert_eq!(check(request(Some((1, 2)), &[(1, 3), (2, 4), (2, 5)])), Err(4));
        assert_eq!(check(request(Some((1, 9)), &[(1, 10)])), Ok(Admission::Pass));
    }
}
