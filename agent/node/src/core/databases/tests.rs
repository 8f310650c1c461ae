//! Tests the rule through the planner, which also decides which containers may be starting.

use std::sync::Arc;

use skep_docker::core::container::{Health, Phase};
use skep_model::database::Server;
use skep_model::desired_state::DesiredState;
use skep_model::volume_writer::Writer;
use skep_model::{Labels, TaskAssignment, TaskState};

use super::*;
use crate::core::plan::{Action, Observed, plan};

const RUNNING: Phase = Phase::Running { pid: 1 };

fn redis(directory: &str, file: &str) -> Database {
    Database {
        server: Server::Redis,
        directory: directory.into(),
        source: "data".into(),
        storage: Storage::LocalVolume,
        missed_mount: None,
        files: vec![file.into()],
    }
}

struct Node {
    assignments: Assignments,
    observed: Observed,
}

impl Node {
    /// Each container has its name as `SERVICE.SLOT.TASK`, and runs Redis on the same files.
    fn new(containers: &[(&str, Phase)]) -> Node {
        let (mut assignments, mut observed) = (Assignments::default(), Observed::default());
        observed.plain_databases = Some(Vec::new());
        for (name, phase) in containers {
            let (slot, id) = name.rsplit_once('.').unwrap();
            let (service, number) = slot.split_once('.').unwrap();
            assignments.put(TaskAssignment {
                id: id.into(),
                service_id: service.into(),
                slot: number.parse().unwrap(),
                desired_state: TaskState::Running.into(),
                ..TaskAssignment::default()
            });
            let container = Container {
                id: id.into(),
                task_id: id.into(),
                phase: phase.clone(),
                is_paused: false,
                health: Health::Unchecked,
                start_period: 0,
                health_output: String::new(),
                is_data_non_local: false,
                dynamic_ports: Vec::new(),
                stop_signal: String::new(),
                writer: Some(Writer {
                    task_id: id.into(),
                    service_id: service.into(),
                    slot: slot.into(),
                    sources: vec!["data".into()],
                }),
                data_root: None,
                databases: vec![redis("/data", "dump.rdb")],
                is_inspected: true,
            };
            observed.containers.insert(id.into(), container);
        }
        Node {
            assignments,
            observed,
        }
    }

    fn container(&mut self, id: &str) -> &mut Container {
        self.observed.containers.get_mut(id).unwrap()
    }

    fn edit_task(&mut self, id: &str, edit: impl FnOnce(&mut TaskAssignment)) {
        let mut task = TaskAssignment::clone(&self.assignments.tasks[id]);
        edit(&mut task);
        self.assignments.put(task);
    }

    /// Plans one round, and returns the containers that it starts. Those starts stay in flight.
    fn starts(&mut self) -> Vec<String> {
        let desired = DesiredState {
            node_id: "n1".into(),
            assignments: Arc::new(self.assignments.clone()),
            index: 1,
            complete: true,
        };
        let mut started = Vec::new();
        for action in plan(&desired, &self.observed, 0, 0).actions {
            match action {
                Action::Report { task_id, status } => drop(self.observed.statuses.insert(task_id, status)),
                Action::Start {
                    task_id,
                    container_id,
                } => {
                    self.observed.busy.insert(task_id);
                    started.push(container_id);
                }
                _ => {}
            }
        }
        started
    }

    /// Returns why the task `new` waits.
    fn reason(&mut self) -> ErrorReason {
        assert_eq!(self.starts(), [""; 0]);
        self.observed.statuses["new"].reason()
    }

    fn conflicts(&self) -> Vec<String> {
        let running = Vec::from_iter(self.observed.containers.values());
        conflicts(
            &self.assignments,
            &running,
            self.observed.plain_databases.as_ref().unwrap(),
        )
    }
}

fn plain(labels: Labels) -> Option<Vec<PlainContainer>> {
    Some(vec![PlainContainer {
        name: "cache".into(),
        labels,
        databases: vec![redis("/data", "dump.rdb")],
    }])
}

#[test]
fn of_several_first_starts_only_one_happens() {
    let mut node = Node::new(&[
        ("db.1.a", Phase::Created),
        ("db.2.b", Phase::Created),
        ("other.1.c", Phase::Created),
    ]);
    assert_eq!(node.starts(), ["a"]);
    assert_eq!(node.starts(), [""; 0]);
    // The Engine may still carry out a start that has timed out.
    node.observed.busy.clear();
    node.observed.retry_at.insert("a".into(), 10);
    assert_eq!(node.starts(), [""; 0]);
    node.container("a").phase = Phase::Exited { code: 1 };
    assert_eq!(node.starts(), ["b"]);
}

#[test]
fn the_old_task_is_stopped_only_if_that_lets_the_new_one_start() {
    let mut node = Node::new(&[("db.1.old", RUNNING), ("db.1.new", Phase::Created)]);
    node.observed.plain_databases = plain(Labels::new());
    assert_eq!(node.reason(), ErrorReason::DatabaseInUse);
    node.observed.plain_databases = Some(Vec::new());
    assert_eq!(node.reason(), ErrorReason::DatabaseInSlot);
    node.edit_task("old", |task| task.set_desired_state(TaskState::Shutdown));
    assert_eq!(node.reason(), ErrorReason::Other);
    assert_eq!(
        node.observed.statuses["new"].err,
        "waiting for container db.1.old to stop, because it runs Redis on the same directory in data"
    );
    node.container("old").phase = Phase::Exited { code: 0 };
    assert_eq!(node.starts(), ["new"]);
}

#[test]
fn a_task_waits_until_the_other_containers_are_known() {
    let changes: [fn(&mut Node); 3] = [
        |node| node.observed.plain_databases = None,
        |node| node.container("old").is_inspected = false,
        |node| {
            node.container("old").databases = std::mem::take(&mut node.container("new").databases);
            node.container("new").is_inspected = false;
        },
    ];
    for change in changes {
        let mut node = Node::new(&[("db.1.old", RUNNING), ("db.2.new", Phase::Created)]);
        node.container("old").databases.clear();
        change(&mut node);
        assert_eq!(node.reason(), ErrorReason::Other);
    }
}

#[test]
fn containers_that_share_no_database_run_together() {
    let changes: [fn(&mut Node); 8] = [
        |node| node.container("new").databases.clear(),
        |node| node.container("old").databases.clear(),
        |node| node.container("new").databases = vec![redis("/data/two", "dump.rdb")],
        |node| node.container("new").databases = vec![redis("/data", "two.rdb")],
        |node| node.container("new").databases[0].server = Server::MongoDb,
        |node| node.edit_task("new", |task| task.is_volume_shared = true),
        |node| node.edit_task("old", |task| task.is_volume_shared = true),
        |node| {
            node.container("old").databases.clear();
            node.observed.plain_databases = plain(Labels::from([(SHARED_LABEL.into(), "true".into())]));
        },
    ];
    for change in changes {
        let mut node = Node::new(&[("db.1.old", RUNNING), ("db.1.new", Phase::Created)]);
        change(&mut node);
        assert_eq!(node.starts(), ["new"]);
        assert_eq!(node.conflicts(), [""; 0]);
    }
}

#[test]
fn servers_that_already_run_stay_and_are_named() {
    let mut node = Node::new(&[("db.1.a", RUNNING), ("db.2.b", RUNNING)]);
    assert_eq!(node.starts(), [""; 0]);
    assert!(
        node.observed
            .statuses
            .values()
            .all(|status| status.state() == TaskState::Running)
    );
    assert_eq!(
        node.conflicts(),
        [
            "containers db.1.a and db.2.b both run Redis on the same directory in data, which destroys its data"
        ]
    );
}

#[test]
fn an_old_task_on_another_node_counts_unless_the_volume_is_local() {
    let mut node = Node::new(&[("db.1.new", Phase::Created)]);
    node.edit_task("new", |task| task.is_slot_running_elsewhere = true);
    node.container("new").databases[0].storage = Storage::HostDirectory;
    assert_eq!(node.reason(), ErrorReason::DatabaseInSlot);
    node.container("new").databases[0].storage = Storage::LocalVolume;
    assert_eq!(node.starts(), ["new"]);
}
