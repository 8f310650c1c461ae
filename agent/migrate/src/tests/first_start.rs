//! Tests where and how the tasks of a migrated service start for the first time.

use std::collections::BTreeSet;

use skep_model::*;
use skep_orchestrator::imported_services::STARTUP_PERIOD;
use skep_orchestrator::state::{ClusterState, should_run};

use super::planners::{apply, apply_at, join, open_session, settle, settle_at};
use super::*;
use crate::core::import::{ImportScope, import, without_services};
use crate::core::service_requirements::data_hosts;
use crate::core::undo::{Scope, Step, compare};

/// A swarm with the single service `far`, which has no constraints and runs on host4. host4 is paused, and
/// host3 is drained.
fn swarm(change: impl FnOnce(&mut ServiceSpec)) -> OldSwarm {
    let mut old = Recording::new("debian-13", "three").old();
    old.services.retain(|service| service.spec.name == "far");
    old.services[0].spec.task.placement = None;
    change(&mut old.services[0].spec);
    old
}

fn bind(source: &str, read_only: bool) -> Mount {
    Mount {
        source: source.into(),
        target: "/data".into(),
        read_only,
        ..Mount::default()
    }
}

fn with_mount(mount: Mount) -> OldSwarm {
    swarm(|spec| spec.task.container.mounts = vec![mount])
}

fn id(old: &OldSwarm, host: &str) -> String {
    node_named(old, host).unwrap().id.to_string()
}

fn admit(state: &mut ClusterState, old: &OldSwarm, host: &str) {
    let node = node_named(old, host).unwrap();
    assert_eq!(join(state, &node.id, Some(node.spec.role())), None);
    open_session(state, &node.id);
}

/// The swarm after host1 has founded it and all other hosts have joined.
fn migrated(old: &OldSwarm) -> ClusterState {
    let mut state = migrate_on(old, "host1").backup.state;
    settle(&mut state);
    for host in ["host2", "host3", "host4"] {
        admit(&mut state, old, host);
    }
    state
}

/// The wanted task runs, and fails at once. Returns the tasks after the restart delay.
fn fail(state: &mut ClusterState, now: Timestamp) -> Vec<String> {
    let task = state
        .tasks
        .values()
        .find(|task| should_run(task))
        .unwrap()
        .clone();
    for reported in [TaskState::Running, TaskState::Failed] {
        let status = TaskStatus {
            state: reported.into(),
            ..TaskStatus::default()
        };
        let task_id = task.id.clone();
        let report = ReportTasks {
            node_id: task.node_id.clone(),
            reports: vec![TaskReport { task_id, status }],
        };
        apply_at(state, now, Change::ReportTasks(report));
    }
    settle_at(state, now);
    settle_at(state, now + 10 * SECOND)
}

#[test]
fn a_task_with_any_data_starts_on_its_paused_host() {
    let volume = swarm(|_| {}).services[0].spec.task.container.mounts[0].clone();
    let mut device = volume.clone();
    let options = [("type", "none"), ("o", "bind"), ("device", "/srv/db")];
    device.volume.driver.options = options.map(|(key, value)| (key.into(), value.into())).into();
    for mount in [bind("/srv/db", false), bind("/srv/site", true), device, volume] {
        let old = with_mount(mount.clone());
        let full = migrate_on(&old, "host1").backup.state;
        let hosts = data_hosts(full.service_named("far").unwrap(), &full, &old.tasks);
        assert_eq!(hosts, BTreeSet::from([id(&old, "host4").into()]), "{mount:?}");
        let mut stepwise = without_services(&full);
        let ids = full.services.keys().cloned().collect();
        for change in import(&full, &stepwise, &ids, ImportScope::Needed)
            .unwrap()
            .changes
        {
            assert_eq!(apply(&mut stepwise, change).rejection, None);
        }
        for mut state in [full, stepwise] {
            assert_eq!(settle(&mut state), ["far@"], "{mount:?}");
            admit(&mut state, &old, "host4");
            assert_eq!(settle(&mut state), ["far@host4"], "{mount:?}");
        }
    }
}

#[test]
fn a_task_without_data_starts_on_any_host() {
    let mut cache = with_mount(bind("/srv/cache", false));
    let labels = &mut cache.services[0].spec.labels;
    labels.insert("skep.volume.affinity".into(), "false".into());
    let common = [bind("/etc/localtime", true), bind("/var/run/docker.sock", false)];
    for old in common.map(with_mount).into_iter().chain([cache]) {
        assert_eq!(settle(&mut migrated(&old)), ["far@host1"]);
    }
}

#[test]
fn a_global_task_starts_on_its_paused_host() {
    let mut old = swarm(|spec| spec.mode = Some(ServiceMode::Global(GlobalMode {})));
    old.tasks.iter_mut().for_each(|task| task.slot = 0);
    assert_eq!(
        settle(&mut migrated(&old)),
        ["far@host1", "far@host2", "far@host4"]
    );
}

#[test]
fn a_task_with_data_is_scheduled_before_other_tasks() {
    let mut old = with_mount(bind("/srv/db", false));
    let host4 = old
        .nodes
        .iter_mut()
        .find(|node| node.spec.availability() == Availability::Pause)
        .unwrap();
    host4.spec.set_availability(Availability::Active);
    let task = &mut old.services[0].spec.task;
    task.placement.get_or_insert_default().constraints = vec!["node.hostname==host4".into()];
    let reserved = task
        .resources
        .get_or_insert_default()
        .reservations
        .get_or_insert_default();
    reserved.memory = host4.description.as_ref().unwrap().memory;
    let mut other = old.services[0].clone();
    (other.id, other.spec.name) = ("other".into(), "other".into());
    other.spec.task.container.mounts.clear();
    old.services.push(other);
    let mut state = migrate_on(&old, "host1").backup.state;
    settle(&mut state);
    // The task without data has waited longer.
    let waiting = state
        .tasks
        .values()
        .find(|task| task.service_id == "other")
        .unwrap()
        .id
        .clone();
    state.tasks.edit(&waiting).unwrap().meta.created_at = 0;
    admit(&mut state, &old, "host4");
    assert_eq!(settle(&mut state), ["far@host4", "other@"]);
}

#[test]
fn bind_mount_pin_survives_early_failures_then_expires() {
    let mut state = migrated(&with_mount(bind("/srv/db", false)));
    assert_eq!(settle(&mut state), ["far@host4"]);
    assert_eq!(fail(&mut state, NOW + 60 * SECOND), ["far@host4"]);
    assert_ne!(fail(&mut state, NOW + 2 * STARTUP_PERIOD), ["far@host4"]);
}

#[test]
fn restart_attempts_count_only_after_the_startup_period() {
    let old = swarm(|spec| {
        spec.task.container.mounts.clear();
        let policy = spec.task.restart.get_or_insert_default();
        policy.set_condition(RestartCondition::Any);
        policy.max_attempts = 1;
    });
    let mut state = migrated(&old);
    for minute in 1..=3 {
        assert_eq!(fail(&mut state, NOW + minute * 60 * SECOND).len(), 1);
    }
    assert_eq!(fail(&mut state, NOW + 2 * STARTUP_PERIOD).len(), 1);
    assert_eq!(fail(&mut state, NOW + 3 * STARTUP_PERIOD).len(), 0);
}

#[test]
fn undo_keeps_a_task_with_its_bind_mount() {
    let old = with_mount(bind("/srv/db", false));
    let skep = migrate_on(&old, "host1").backup.state;
    let steps = compare(&skep, &old, &Scope::Everything { after_restart: false })
        .unwrap()
        .steps;
    let constraints = steps.iter().find_map(|step| match step {
        Step::UpdateService { spec, .. } => Some(&spec.task.placement.as_ref()?.constraints),
        _ => None,
    });
    assert_eq!(constraints.unwrap(), &["node.hostname==host4"]);
}

/// The service has 0 replicas, and these hosts have these volumes. Returns the doubts, and the tasks after
/// scaling to `replicas`.
fn scaled_up(source: &str, volumes: &[(&str, &str)], replicas: u64) -> (String, Vec<String>) {
    let mode = |replicas| {
        Some(ServiceMode::Replicated(ReplicatedMode {
            replicas: Some(replicas),
        }))
    };
    let mut old = swarm(|spec| {
        spec.mode = mode(0);
        spec.task.container.mounts[0].source = source.into();
    });
    old.tasks.clear();
    let mut start = start(&old, "host1");
    start.volumes = old
        .nodes
        .iter()
        .map(|node| (node.id.clone(), BTreeSet::new()))
        .collect();
    for (host, volume) in volumes {
        start
            .volumes
            .entry(id(&old, host).into())
            .or_default()
            .insert(volume.to_string());
    }
    let Translation { backup, notes, .. } = translate(&old, &start).unwrap();
    let mut state = backup.state;
    for host in ["host2", "host4"] {
        admit(&mut state, &old, host);
    }
    state
        .services
        .edit(old.services[0].id.as_str())
        .unwrap()
        .spec
        .mode = mode(replicas);
    (
        crate::core::loss_notes::lines(&notes.uncertainties).concat(),
        settle(&mut state),
    )
}

#[test]
fn a_service_without_replicas_later_finds_its_volume() {
    let (doubts, tasks) = scaled_up("far", &[("host4", "far"), ("host1", "other")], 1);
    assert_eq!((doubts.as_str(), tasks.join(" ").as_str()), ("", "far@host4"));
    let (doubts, tasks) = scaled_up("far{{.Task.Slot}}", &[("host4", "far1"), ("host4", "far2")], 2);
    assert_eq!(
        (doubts.as_str(), tasks.join(" ").as_str()),
        ("", "far@host4 far@host4")
    );
}

#[test]
fn a_stale_volume_of_a_service_without_replicas_needs_a_decision() {
    let (doubts, _) = scaled_up("far", &[("host1", "far"), ("host2", "far")], 1);
    assert!(
        doubts.starts_with("[data] service far: no task shows which of host1, host2"),
        "{doubts}"
    );
}
