//! Decides whether a set of members is a quorum, and which members have acknowledged the leader.

use std::collections::BTreeSet;

use openraft::RaftMetrics;
use openraft::type_config::alias::InstantOf;

use super::types::TypeConfig;

/// Returns this leader, and the members whose last acknowledged request was sent at a time that `is_recent`
/// accepts.
pub fn acked_members(
    metrics: &RaftMetrics<TypeConfig>,
    is_recent: impl Fn(InstantOf<TypeConfig>) -> bool,
) -> BTreeSet<u64> {
    let acks = metrics.heartbeat.iter().flatten();
    let recent = acks.filter(|(_, sent)| sent.is_some_and(|sent| is_recent(*sent)));
    recent.map(|(id, _)| *id).chain([metrics.id]).collect()
}

/// Whether `present` holds a majority of every set of voters. There are two sets while the members change.
pub fn is_quorum(voters: &[BTreeSet<u64>], present: &BTreeSet<u64>) -> bool {
    voters
        .iter()
        .all(|set| set.intersection(present).count() > set.len() / 2)
}

/// Whether the members in `present` can commit the removal of the voter `leaving`, and still form a quorum
/// afterwards.
pub fn keeps_quorum(voters: &[BTreeSet<u64>], leaving: u64, present: &BTreeSet<u64>) -> bool {
    let mut remaining = voters.last().cloned().unwrap_or_default();
    remaining.remove(&leaving);
    is_quorum(voters, present) && is_quorum(&[remaining], present)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sets_of_a_joint_membership_count() {
        let voters = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 4, 5])];
        assert!(!is_quorum(&voters, &BTreeSet::from([1, 2])));
        assert!(is_quorum(&voters, &BTreeSet::from([1, 2, 5])));
    }

    #[test]
    fn a_removal_needs_a_quorum_before_and_after() {
        let keeps = |count: u64, present: &[u64]| {
            keeps_quorum(
                &[(1..=count).collect()],
                count,
                &present.iter().copied().collect(),
            )
        };
        assert!(keeps(3, &[1, 2]) && keeps(3, &[1, 2, 3]) && keeps(4, &[1, 2, 4]));
        assert!(!keeps(3, &[1, 3]) && !keeps(1, &[1]));
        assert!(!keeps(4, &[1, 2]), "two of four cannot commit the removal");
    }
}
