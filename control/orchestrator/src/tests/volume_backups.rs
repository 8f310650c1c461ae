//! Tests when backups are due and late, which assignments nodes get, and how a restore stops and starts
//! tasks.

use std::collections::BTreeSet;

use skep_model::VolumeJobKind::{Backup, Prune, Restore};
use skep_model::VolumeJobPhase::{Done, Failed, Swapping, Working};
use skep_model::*;

use super::world::{World, node, service_spec};
use crate::conditions::{Evidence, evaluate, issues};
use crate::snapshot;
use crate::volume::backups::policy::Policy;
use crate::volume::backups::schedule;
use crate::volume_data::backup_labels;

const DAY: Nanos = 24 * 3600 * SECOND;

pub fn accept(world: &mut World, change: Change) {
    assert_eq!(world.apply(change).rejection, None);
}

/// The node `n1`, and a repository.
pub fn world() -> World {
    let mut world = World::new();
    add_node(&mut world, "n1");
    let repository = BackupRepository {
        config: RepositoryAssignment {
            location: "/backups".to_string(),
            master_key: "secret".to_string(),
            ..RepositoryAssignment::default()
        },
        schedule: "@every 24h".to_string(),
        ..BackupRepository::default()
    };
    let repository = Some(repository);
    accept(
        &mut world,
        Change::SetBackupRepository(Box::new(SetBackupRepository {
            repository,
            expected: None,
        })),
    );
    world
}

pub fn add_node(world: &mut World, id: &str) {
    let node = Node { ..node(id) };
    accept(world, Change::CreateNode(CreateNode { node }));
}

pub fn create(world: &mut World, name: &str, volumes: &[&str], change: impl FnOnce(&mut ServiceSpec)) {
    let mut spec = service_spec(name, 1);
    let mount = |volume: &&str| Mount {
        kind: MountKind::Volume.into(),
        source: volume.to_string(),
        target: format!("/{volume}"),
        ..Mount::default()
    };
    spec.task.container.mounts = volumes.iter().map(mount).collect();
    change(&mut spec);
    let id = name.to_string();
    accept(
        world,
        Change::CreateService(CreateService { id: id.into(), spec }),
    );
}

pub fn with_database() -> World {
    let mut world = world();
    create(&mut world, "db", &["data", "log"], |_| ());
    world.settle();
    world
}

/// Applies what the leader would propose, and returns the kinds and volumes of the new jobs.
pub fn tick(world: &mut World) -> Vec<(VolumeJobKind, String)> {
    let mut started = Vec::new();
    let mut count = world.state.volume_jobs.len();
    let mut new_id = || {
        count += 1;
        format!("j{count}")
    };
    for change in schedule::changes(&world.state, world.now, &mut new_id) {
        if let Change::StartVolumeJob(job) = &change {
            started.push((job.kind(), job.volumes.join(",")));
        }
        accept(world, change);
    }
    started
}

pub fn report(world: &mut World, id: &str, phase: VolumeJobPhase) {
    let mut report = ReportVolumeJob {
        id: id.into(),
        node_id: "n1".into(),
        phase: phase.into(),
        ..ReportVolumeJob::default()
    };
    match phase {
        Done => report.status.backup = "b1".to_string(),
        Failed => report.status.error = "no room\nPASSWORD=hunter2".to_string(),
        Working | Swapping => {}
    }
    accept(world, Change::ReportVolumeJob(report));
}

pub fn items(world: &World, node_id: &str) -> Assignments {
    world
        .followers
        .borrow_mut()
        .sync_node(&world.state, node_id, &BTreeSet::new())
}

/// Starts the job `r`, which restores `data` on `n1`.
fn start_restore(world: &mut World) {
    let job = VolumeJob {
        id: "r".into(),
        kind: Restore.into(),
        node_id: "n1".into(),
        volumes: vec!["data".to_string()],
        ..VolumeJob::default()
    };
    accept(world, Change::StartVolumeJob(job));
}

fn may_swap(world: &World) -> bool {
    items(world, "n1").volume_jobs["r"].may_swap
}

pub fn faults(world: &World) -> Vec<String> {
    let evidence = Evidence {
        now: world.now / SECOND,
        ..Evidence::default()
    };
    let all = issues(&evaluate(&world.state, &evidence))
        .into_iter()
        .map(|fault| fault.finding);
    all.filter(|finding| finding.id.as_str().starts_with("volume-"))
        .map(|finding| finding.text)
        .collect()
}

#[test]
fn backups_follow_schedule_and_are_retried() {
    let mut world = with_database();
    let both = || vec![(Backup, "data,log".to_string())];
    assert_eq!((tick(&mut world), tick(&mut world)), (both(), vec![]));
    report(&mut world, "j1", Failed);
    assert_eq!(tick(&mut world), []);
    assert_eq!(
        faults(&world),
        ["the last backup of data, log on n1 failed: no room. There is no backup yet"]
    );
    world.now += schedule::RETRY_DELAY;
    assert_eq!(tick(&mut world), both());
    report(&mut world, "j2", Done);
    assert_eq!((tick(&mut world), faults(&world)), (vec![], vec![]));

    world.now += DAY;
    assert_eq!(tick(&mut world), both());
    world.set_state("n1", NodeState::Down);
    assert_eq!(tick(&mut world), []);
    assert_eq!(world.state.volume_jobs["j3"].status.error, "n1 is down");
    assert_eq!(
        snapshot::decode(&snapshot::encode(&world.state)).unwrap(),
        world.state
    );
}

#[test]
fn times_from_a_wrong_clock_neither_delay_nor_repeat_backups() {
    let both = || vec![(Backup, "data,log".to_string())];
    for outcome in [Done, Failed] {
        let mut world = world();
        world.now += 365 * DAY;
        create(&mut world, "db", &["data", "log"], |_| ());
        world.settle();
        assert_eq!(tick(&mut world), both());
        report(&mut world, "j1", outcome);
        world.now -= 365 * DAY;
        assert_eq!(tick(&mut world), both(), "{outcome:?}");
        report(&mut world, "j2", Done);
        assert_eq!(tick(&mut world), [], "{outcome:?}");
    }
}

#[test]
fn overdue_backup_is_a_health_issue() {
    let mut world = with_database();
    tick(&mut world);
    report(&mut world, "j1", Done);
    world.now += DAY + schedule::GRACE_PERIOD - 60 * SECOND;
    assert_eq!(faults(&world), [""; 0]);
    world.now += 120 * SECOND;
    assert_eq!(
        faults(&world),
        ["the backup of data, log on n1 is late. The newest backup is 30 h old"]
    );
}

#[test]
fn no_backup_runs_during_prune() {
    let mut world = with_database();
    world.now += DAY;
    tick(&mut world);
    report(&mut world, "j1", Done);
    assert_eq!(tick(&mut world), [(Prune, String::new())]);
    world.now += DAY;
    assert_eq!(tick(&mut world).len(), 1);
    assert!(items(&world, "n1").volume_jobs.keys().eq(["j2"]));
    report(&mut world, "j2", Done);
    assert!(items(&world, "n1").volume_jobs.keys().eq(["j3"]));
}

#[test]
fn prune_yields_to_waiting_backup() {
    let mut world = with_database();
    world.now += DAY;
    tick(&mut world);
    report(&mut world, "j1", Done);
    assert_eq!(tick(&mut world), [(Prune, String::new())]);
    world.now += DAY;
    tick(&mut world);
    world.now += schedule::MAX_WAIT_FOR_PRUNE - 60 * SECOND;
    tick(&mut world);
    assert!(items(&world, "n1").volume_jobs.keys().eq(["j2"]));
    world.now += 60 * SECOND;
    tick(&mut world);
    assert!(items(&world, "n1").volume_jobs.keys().eq(["j3"]));
    assert!(
        faults(&world)
            .concat()
            .contains("a backup had waited for an hour")
    );
}

#[test]
fn only_a_node_with_work_gets_the_secrets() {
    let mut world = with_database();
    add_node(&mut world, "n2");
    let has_secrets = |world: &World| ["n1", "n2"].map(|id| !items(world, id).repositories.is_empty());
    assert_eq!(has_secrets(&world), [false, false]);
    tick(&mut world);
    assert_eq!(has_secrets(&world), [true, false]);
    assert!(!format!("{:?} {:?}", world.state, items(&world, "n1")).contains("\"secret\""));
    report(&mut world, "j1", Done);
    assert_eq!(has_secrets(&world), [false, false]);
}

#[test]
fn clusters_and_caches_are_excluded_with_a_reason() {
    let mut world = world();
    create(&mut world, "store", &["members"], |spec| {
        spec.task.container.image = "etcd".to_string()
    });
    create(&mut world, "peer", &[], |spec| {
        spec.task.container.image = "etcd".to_string()
    });
    create(&mut world, "helper", &["members", "own"], |_| ());
    create(&mut world, "quiet", &["cache"], |spec| {
        spec.labels
            .insert(backup_labels::BACKUP.to_string(), "false".to_string());
    });
    world.settle();
    assert_eq!(tick(&mut world), [(Backup, "own".to_string())]);
    let left_out = Policy::for_node(&world.state, &"n1".into()).excluded;
    assert!(
        left_out["members"].contains("service store is a cluster"),
        "{left_out:?}"
    );
    assert!(
        left_out["cache"].contains("skep.volume.backup=false"),
        "{left_out:?}"
    );
}

#[test]
fn a_restore_swaps_data_only_while_no_task_runs() {
    let mut world = with_database();
    add_node(&mut world, "n2");
    start_restore(&mut world);
    let task = |world: &World| world.task("db.1").unwrap().clone();
    world.settle();
    assert_eq!(
        (task(&world).status.state(), tick(&mut world)),
        (TaskState::Running, vec![])
    );

    report(&mut world, "r", Swapping);
    world.plan();
    assert!(!may_swap(&world));
    world.settle();
    assert!(may_swap(&world));
    assert_eq!(task(&world).status.state(), TaskState::Shutdown);
    // Neither a late report, nor a user, nor the death of the node ends the swap.
    report(&mut world, "r", Working);
    let id = "r".to_string();
    let reason = String::new();
    assert!(
        world
            .apply(Change::CancelVolumeJob(CancelVolumeJob {
                id: id.into(),
                reason
            }))
            .rejection
            .is_some()
    );
    world.set_state("n1", NodeState::Down);
    tick(&mut world);
    world.set_state("n1", NodeState::Ready);
    assert!(may_swap(&world));

    report(&mut world, "r", Done);
    world.settle();
    assert_eq!(
        (task(&world).status.state(), task(&world).node_id),
        (TaskState::Running, "n1".into())
    );
}

/// `db` has a task on `n1` that has not run yet. `n2` has no tasks.
fn with_restore_for_a_new_task() -> World {
    let mut world = world();
    create(&mut world, "db", &["data"], |_| ());
    world.plan();
    add_node(&mut world, "n2");
    start_restore(&mut world);
    world
}

#[test]
fn a_task_that_has_never_run_waits_for_its_restore() {
    let mut world = with_restore_for_a_new_task();
    let on_n2 = |world: &World| world.state.tasks.values().any(|task| task.node_id == "n2");
    world.report("db.1", TaskState::Rejected);
    world.plan();
    world.now += DAY;
    world.plan();
    report(&mut world, "r", Swapping);
    world.settle();
    assert_eq!((may_swap(&world), on_n2(&world)), (true, false));
    report(&mut world, "r", Done);
    // The slot stays with the data, even while the node takes no tasks.
    world.set_availability("n1", Availability::Pause);
    world.settle();
    assert!(!on_n2(&world));
    world.set_availability("n1", Availability::Active);
    world.settle();
    let task = world.task("db.1").unwrap();
    assert_eq!(
        (task.status.state(), &task.node_id[..]),
        (TaskState::Running, "n1")
    );
}

#[test]
fn a_job_that_uses_a_volume_blocks_its_restore() {
    let mut world = world();
    create(&mut world, "import", &["data"], |spec| {
        spec.mode = Some(ServiceMode::ReplicatedJob(ReplicatedJob {
            max_concurrent: 1,
            total_completions: 1,
        }));
    });
    world.settle();
    let id = world.state.tasks.keys().next().unwrap().clone();
    start_restore(&mut world);
    report(&mut world, "r", Swapping);
    world.settle();
    assert_eq!(
        (world.state.tasks[&id].status.state(), may_swap(&world)),
        (TaskState::Running, false)
    );
    world.report(&id, TaskState::Complete);
    world.settle();
    assert!(may_swap(&world));
}

#[test]
fn a_stale_repository_is_not_written_back() {
    let mut world = world();
    let read = world.state.backup_repository.as_deref().cloned();
    let write_back = || {
        Change::SetBackupRepository(Box::new(SetBackupRepository {
            repository: read.clone(),
            expected: read.clone(),
        }))
    };
    accept(&mut world, write_back());
    let unconfirmed = vec![1];
    accept(
        &mut world,
        Change::SetBackupPassword(SetBackupPassword { unconfirmed }),
    );
    assert!(world.apply(write_back()).rejection.is_some());
    accept(&mut world, Change::SetBackupRepository(Box::default()));
    assert!(world.apply(write_back()).rejection.is_some());
}

#[test]
fn advice_quotes_the_path_of_a_bind_mount() {
    const PATH: &str = "/srv/my data $(id)";
    let mut world = world();
    create(&mut world, "files", &[], |spec| {
        spec.labels.insert("skep.volume.bind-mounts".into(), PATH.into());
        spec.task.container.mounts.push(Mount {
            kind: MountKind::Bind.into(),
            source: PATH.into(),
            target: "/data".into(),
            ..Mount::default()
        });
    });
    world.settle();
    assert_eq!(tick(&mut world), [(Backup, PATH.to_string())]);
    report(&mut world, "j1", Failed);
    let all = issues(&evaluate(&world.state, &Evidence::default()));
    let advice = String::from_iter(all.iter().map(|issue| issue.finding.advice.to_string()));
    let expected = "“skep volume backup create '/srv/my data $(id)' --node n1”";
    assert!(advice.contains(expected), "{advice}");
}
