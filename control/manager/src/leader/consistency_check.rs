//! Compares the managers' states, which must be equal. A manager whose state differs from the majority's
//! state is removed from the Raft voters. `raft/state_hash.rs` hashes the states and stops such a manager.
//!
//! Such a manager stays a voter if there would be no quorum without it. With only two managers, there is no
//! majority that shows which state is correct.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skep_common::chain;
use skep_common::timer_grid;

use super::member_removal::Members;
use crate::raft::propose::Proposer;
use crate::rpc::wire::StateHash;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// State hashes by log index.
type Hashes = BTreeMap<u64, Vec<u8>>;

fn by_index(hashes: Vec<StateHash>) -> Hashes {
    hashes
        .into_iter()
        .map(|state| (state.index, state.hash))
        .collect()
}

/// Returns the first log index at which the member's hash differs from the hash that a majority of the voters
/// share.
fn differs_at(raft_id: u64, voters: &BTreeSet<u64>, reported: &BTreeMap<u64, Hashes>) -> Option<u64> {
    let member_hashes = reported.get(&raft_id)?;
    let others = || reported.iter().filter(|(id, _)| voters.contains(id));
    let is_outvoted = |index: &u64, hash: &Vec<u8>| {
        let mut counts: BTreeMap<&Vec<u8>, usize> = BTreeMap::new();
        for other_hash in others().filter_map(|(_, hashes)| hashes.get(index)) {
            *counts.entry(other_hash).or_default() += 1;
        }
        counts
            .into_iter()
            .any(|(other_hash, count)| other_hash != hash && count > voters.len() / 2)
    };
    member_hashes
        .iter()
        .find(|(index, hash)| is_outvoted(index, hash))
        .map(|(index, _)| *index)
}

/// Collects the managers' state hashes on the leader, and compares them.
pub struct Audit {
    proposer: Arc<Proposer>,
    members: Arc<Members>,
    /// The hashes that each member has reported, by Raft id.
    reported: Mutex<BTreeMap<u64, Hashes>>,
}

impl Audit {
    pub fn new(proposer: Arc<Proposer>, members: Arc<Members>) -> Audit {
        Audit {
            proposer,
            members,
            reported: Mutex::default(),
        }
    }

    /// Records a member's hashes. If its state has diverged from the others', removes it as a voter and
    /// returns the index of the divergence.
    pub fn handle_hashes(&self, raft_id: u64, hashes: Vec<StateHash>) -> Option<u64> {
        let index = self.compare(raft_id, hashes)?;
        let group = self.proposer.group();
        if !group.keeps_quorum(raft_id, &group.reachable_members()) {
            tracing::error!(
                raft_id,
                index,
                "the state of a manager differs from that of the others. It stays a voter, because there would be no quorum without it"
            );
            return None;
        }
        tracing::error!(
            raft_id,
            index,
            "the state of a manager differs from that of the others: removing it from the voters"
        );
        let members = self.members.clone();
        tokio::spawn(async move {
            if let Err(error) = members.remove_member(raft_id).await {
                tracing::warn!(raft_id, error = %chain(&error), "cannot remove a manager from the voters");
            }
        });
        Some(index)
    }

    fn compare(&self, raft_id: u64, hashes: Vec<StateHash>) -> Option<u64> {
        let voters = self.members.voters();
        let mut reported = self.reported.lock();
        reported.retain(|id, _| voters.contains(id));
        reported.insert(raft_id, by_index(hashes));
        let group = self.proposer.group();
        reported.insert(group.raft_id(), by_index(group.hashes()));
        differs_at(raft_id, &voters, &reported)
    }
}

/// Checks this manager's own state hashes while it leads. Transfers leadership if its state has diverged from
/// the others'.
pub async fn watch(audit: Arc<Audit>) {
    loop {
        timer_grid::sleep(CHECK_INTERVAL).await;
        let raft_id = audit.proposer.group().raft_id();
        let hashes = audit.proposer.group().hashes();
        if let Some(index) = audit.compare(raft_id, hashes) {
            tracing::error!(
                index,
                "the state of this manager, which leads, differs from that of the others"
            );
            audit.proposer.transfer_leadership().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn divergence_is_decided_by_voter_majority() {
        let hashes_of = |all: &[(u64, &[(u64, u8)])]| -> BTreeMap<u64, Hashes> {
            let hashes = |of: &[(u64, u8)]| of.iter().map(|(index, hash)| (*index, vec![*hash])).collect();
            all.iter().map(|(id, of)| (*id, hashes(of))).collect()
        };
        let three = BTreeSet::from([1, 2, 3]);
        let all = hashes_of(&[(1, &[(5, 1), (9, 1)]), (2, &[(9, 1)]), (3, &[(5, 2), (9, 2)])]);
        assert_eq!(
            differs_at(3, &three, &all),
            Some(9),
            "at 5 only two were compared"
        );
        assert_eq!(differs_at(1, &three, &all), None);
        assert_eq!(differs_at(4, &three, &all), None);
        let two = hashes_of(&[(1, &[(9, 1)]), (2, &[(9, 2)])]);
        assert_eq!(differs_at(2, &BTreeSet::from([1, 2]), &two), None);
        assert_eq!(differs_at(2, &three, &two), None);
        let all_differ = hashes_of(&[(1, &[(9, 1)]), (2, &[(9, 2)]), (3, &[(9, 3)])]);
        assert!((1..4).all(|id| differs_at(id, &three, &all_differ).is_none()));
    }
}
