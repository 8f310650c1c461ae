//! Tests which callers a manager serves, depending on their records in the swarm's state.

use std::sync::Arc;

use proptest::prelude::*;

use super::*;

const NOW: i64 = 1_800_000_000;

fn names(node_id: &str, raft_id: u64, since: (u64, u64), not_after: i64) -> CertClaims {
    CertClaims {
        subject: Subject {
            node_id: node_id.into(),
            cluster_id: "c".into(),
            raft_id,
            since: at(since),
        },
        issued: 0,
        not_after,
        key: b"last".to_vec(),
    }
}

fn at((generation, index): (u64, u64)) -> LogPosition {
    LogPosition { generation, index }
}

fn node(id: &str, raft_id: u64, role: Role) -> Node {
    let mut node = Node {
        id: id.into(),
        raft_id,
        key: b"last".to_vec(),
        previous_key: b"former".to_vec(),
        ..Node::default()
    };
    node.spec.role = role.into();
    node
}

/// A state in generation 2, at index 100.
fn state(nodes: impl IntoIterator<Item = Node>) -> ClusterState {
    let cluster = Cluster {
        generation: 2,
        ..Cluster::default()
    };
    ClusterState {
        index: 100,
        cluster: Some(Arc::new(cluster)),
        nodes: nodes.into_iter().map(|n| (n.id.clone(), Arc::new(n))).collect(),
        ..ClusterState::default()
    }
}

fn admit(state: &ClusterState, names: &CertClaims, access: Access) -> Result<(), Denied> {
    let view = View {
        state,
        initial_roster: &Roster::default(),
        is_member: false,
        now: NOW,
    };
    view.admit(names, access)
}

#[test]
fn manager_access_requires_matching_raft_id() {
    let state = state([node("n", 4, Role::Manager)]);
    let as_member = |names: CertClaims| admit(&state, &names, Access::Member);
    assert_eq!(as_member(names("n", 4, (2, 50), NOW)), Ok(()));
    assert_eq!(as_member(names("n", 3, (2, 50), NOW)), Err(Denied::NotManager));
    assert_eq!(as_member(names("n", 0, (2, 50), NOW)), Err(Denied::NotManager));
    assert_eq!(as_member(names("gone", 4, (2, 50), NOW)), Err(Denied::Unknown));
    // A certificate from an earlier generation is older than the state, even if its index is higher.
    assert_eq!(as_member(names("gone", 4, (1, 900), NOW)), Err(Denied::Unknown));
}

#[test]
fn lagging_manager_admits_newer_managers_until_expiry() {
    let state = state([node("promoted", 0, Role::Worker)]);
    for id in ["new", "promoted"] {
        let names = |not_after| names(id, 9, (2, 101), not_after);
        assert_eq!(admit(&state, &names(NOW), Access::Member), Ok(()));
        let ended = admit(&state, &names(NOW - 1), Access::Member);
        assert!(matches!(ended, Err(Denied::Expired { .. })), "{ended:?}");
        // Only `Access::Member` makes an exception for newer certificates.
        assert_eq!(
            admit(&state, &names(NOW), Access::Manager),
            Err(Denied::NotYetKnown)
        );
    }
    let worker = names("new", 0, (2, 101), NOW);
    assert_eq!(admit(&state, &worker, Access::Member), Err(Denied::NotYetKnown));
    assert_eq!(admit(&state, &worker, Access::Node), Err(Denied::NotYetKnown));
}

#[test]
fn new_manager_uses_initial_roster() {
    let roster = Roster {
        at: at((2, 100)),
        managers: vec![ManagerId {
            node_id: "leader".into(),
            raft_id: 1,
        }],
    };
    let view = View {
        state: &ClusterState::default(),
        initial_roster: &roster,
        is_member: false,
        now: NOW,
    };
    let leader = names("leader", 1, (1, 0), 0);
    assert_eq!(view.admit(&leader, Access::Member), Ok(()));
    let former = names("former", 2, (2, 99), NOW);
    assert_eq!(view.admit(&former, Access::Member), Err(Denied::NotManager));
    let next = names("next", 3, (2, 101), NOW);
    assert_eq!(view.admit(&next, Access::Member), Ok(()));
}

#[test]
fn departing_manager_is_admitted_until_removed_from_raft() {
    let mut leaver = node("leaver", 4, Role::Manager);
    leaver.has_left = true;
    let state = state([leaver, node("demoted", 5, Role::Worker)]);
    for (id, raft_id, level) in [("leaver", 4, Access::LeavingNode), ("demoted", 5, Access::Node)] {
        let names = names(id, raft_id, (2, 50), NOW);
        let at_level = |is_member| {
            let view = View {
                state: &state,
                initial_roster: &Roster::default(),
                is_member,
                now: NOW,
            };
            view.highest_access(&names)
        };
        assert_eq!(
            (at_level(true), at_level(false)),
            (Some(Access::Member), Some(level))
        );
    }
}

#[test]
fn latest_certificate_is_accepted_after_expiry() {
    let state = state([node("n", 4, Role::Manager)]);
    let with_key = |key: &[u8], not_after| CertClaims {
        key: key.to_vec(),
        ..names("n", 4, (2, 50), not_after)
    };
    for access in [Access::Node, Access::Manager, Access::Member] {
        for key in [b"last".as_slice(), b"former"] {
            assert_eq!(admit(&state, &with_key(key, 1), access), Ok(()));
        }
        assert_eq!(admit(&state, &with_key(b"old", NOW), access), Ok(()));
        assert_eq!(
            admit(&state, &with_key(b"old", NOW - 1), access),
            Err(Denied::Replaced(NOW - 1))
        );
    }
    // This certificate was issued in a state that is newer than the local state.
    let newer = CertClaims {
        key: b"newer".to_vec(),
        ..names("n", 4, (2, 101), 1)
    };
    assert_eq!(admit(&state, &newer, Access::Member), Ok(()));
}

#[test]
fn denial_message_includes_dates() {
    let ended = Denied::Expired {
        not_after: 0,
        now: 86_400,
    };
    assert_eq!(
        ended.to_string(),
        "the node's certificate expired on 1970-01-01T00:00:00Z and it is 1970-01-02T00:00:00Z by the clock here: \
         correct the wrong clock"
    );
}

proptest! {
    /// An outdated certificate never gives its holder more access than the state allows.
    #[test]
    fn state_overrides_certificate_claims(raft_id in 0u64..4, claimed in 0u64..4, is_worker: bool, has_left: bool, index in 0u64..=100, generation in 0u64..=2) {
        let role = if is_worker { Role::Worker } else { Role::Manager };
        let mut record = node("n", raft_id, role);
        record.has_left = has_left;
        let state = state([record]);
        let names = names("n", claimed, (generation, index), NOW);
        let is_manager = raft_id != 0 && claimed == raft_id && !is_worker && !has_left;
        for access in [Access::Manager, Access::Member] {
            prop_assert_eq!(admit(&state, &names, access).is_ok(), is_manager);
        }
        prop_assert_eq!(admit(&state, &names, Access::Node).is_ok(), !has_left);
        prop_assert!(admit(&state, &names, Access::LeavingNode).is_ok());
    }
}
