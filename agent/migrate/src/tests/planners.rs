//! Tests how Skep's planners treat a migrated swarm, and how the swarm's other hosts join.

use std::collections::BTreeSet;

use skep_model::feature_level;
use skep_model::*;
use skep_orchestrator::state::{ClusterState, node_name, occupies_slot};
use skep_orchestrator::{abandoned_joins, plan, unmigrated_nodes};

use super::*;

pub fn apply(state: &mut ClusterState, change: Change) -> Applied {
    apply_at(state, NOW + SECOND, change)
}

pub fn apply_at(state: &mut ClusterState, now: Timestamp, change: Change) -> Applied {
    let command = Command {
        now,
        change: Some(change),
        request_id: None,
    };
    state.apply(state.index + 1, &command)
}

/// Lets the planners finish. Returns `service@host` for each task that is to run, and `service@` for one that
/// has no node.
pub fn settle(state: &mut ClusterState) -> Vec<String> {
    settle_at(state, NOW + SECOND)
}

pub fn settle_at(state: &mut ClusterState, now: Timestamp) -> Vec<String> {
    for round in 0.. {
        let index = state.index;
        let mut count = 0;
        let mut new_id = || {
            count += 1;
            format!("t{index}-{count}")
        };
        let time = plan::PlanTime::new(now);
        let planned = plan::plan(state, time, &mut new_id, &Default::default(), &Default::default());
        if planned.steps.is_empty() {
            break;
        }
        assert!(round < 20, "{:?}", planned.steps);
        for change in planned.changes() {
            apply_at(state, now, change);
        }
    }
    let wanted = state.tasks.values().filter(|task| occupies_slot(task));
    let host = |task: &Task| state.nodes.get(&task.node_id).map_or("", |node| node_name(node));
    let mut all: Vec<String> = wanted
        .map(|task| format!("{}@{}", task.service.name, host(task)))
        .collect();
    all.sort();
    all
}

pub fn join(state: &mut ClusterState, id: &str, awaited_as: Option<Role>) -> Option<Rejection> {
    let node = Node {
        id: id.into(),
        imported_role: awaited_as.map(Into::into),
        description: state.nodes[id].description.clone(),
        max_level: feature_level::LATEST,
        ..Node::default()
    };
    apply(state, Change::CreateNode(CreateNode { node })).rejection
}

pub fn open_session(state: &mut ClusterState, id: &str) {
    let report = ReportNode {
        id: id.into(),
        state: Some(NodeState::Ready.into()),
        ..ReportNode::default()
    };
    assert_eq!(apply(state, Change::ReportNode(report)).rejection, None);
}

#[test]
fn running_tasks_restart_and_completed_tasks_do_not() {
    for engine in ENGINES {
        let mut state = migrate_on(&Recording::new(engine, "one").old(), "host1")
            .backup
            .state;
        assert_eq!(settle(&mut state), ["db@host1"]);
    }
}

#[test]
fn a_task_waits_for_the_host_with_its_volume() {
    let old = Recording::new("debian-13", "three").old();
    let mut state = migrate_on(&old, "another host").backup.state;
    assert_eq!(settle(&mut state), ["db@", "far@"]);
    let late = NOW + 2 * abandoned_joins::FIRST_SESSION_TIMEOUT;
    assert_eq!(
        abandoned_joins::overdue(&state, &BTreeSet::new(), late).count(),
        0
    );
    let host1 = node_named(&old, "host1").unwrap();
    assert_eq!(join(&mut state, &host1.id, Some(Role::Manager)), None);
    open_session(&mut state, &host1.id);
    assert_eq!(settle(&mut state), ["db@host1", "far@"]);
}

#[test]
fn awaited_node_joins_once_and_only_with_its_token() {
    let old = Recording::new("debian-12", "three").old();
    let mut state = migrate_on(&old, "host1").backup.state;
    let host4 = node_named(&old, "host4").unwrap();
    let index = state.nodes[&host4.id].index;
    assert!(join(&mut state, &host4.id, None).is_some());
    // The host's first join fails before its first session.
    for _ in 0..2 {
        assert_eq!(
            unmigrated_nodes::claimable_role(&state.nodes[&host4.id]),
            Some(Role::Worker)
        );
        assert_eq!(join(&mut state, &host4.id, Some(Role::Worker)), None);
    }
    open_session(&mut state, &host4.id);
    let node = &state.nodes[&host4.id];
    assert_eq!(
        (&node.spec, node.index, unmigrated_nodes::claimable_role(node)),
        (&host4.spec, index, None)
    );
    assert!(join(&mut state, &host4.id, Some(Role::Worker)).is_some());
}

#[test]
fn a_dead_node_with_the_name_of_a_newer_node_is_not_awaited() {
    let mut old = Recording::new("debian-12", "three").old();
    let living = node_named(&old, "host4").unwrap().clone();
    old.nodes.push(Node {
        id: "dead".into(),
        state: NodeState::Down.into(),
        ..living.clone()
    });
    let nodes = migrate_on(&old, "host1").backup.state.nodes;
    assert!(nodes.contains_key(&living.id) && !nodes.contains_key("dead"));
    for task in old.tasks.iter_mut().filter(|task| task.node_id == living.id) {
        task.node_id = "dead".into();
    }
    assert!(
        migrate_on(&old, "host1").backup.state.nodes.contains_key("dead"),
        "it has data"
    );
}

#[test]
fn a_node_that_the_migration_has_drained_gets_its_availability_back() {
    let mut old = Recording::new("debian-12", "one").old();
    let before = old.nodes[0].spec.clone();
    let spec = &mut old.nodes[0].spec;
    spec.set_availability(Availability::Drain);
    spec.labels.insert(
        crate::core::availability::AVAILABILITY_LABEL.into(),
        "active".into(),
    );
    let mut state = migrate_on(&old, "host1").backup.state;
    assert_eq!(state.nodes[&old.nodes[0].id].spec, before);
    assert_eq!(settle(&mut state), ["db@host1"]);
}
