//! Tests how updates and conditions treat a task that waits for another database server on its directory.

use skep_model::*;

use super::script::run_line;
use super::world::*;
use crate::conditions::{Evidence, evaluate, issues};
use crate::state::{has_ended, should_run};

/// Runs the script on one node that starts a task only while no other runs.
fn run(world: &mut World, script: &str) {
    for line in script.split(';') {
        run_line(world, line);
        while plan_and_report(world) {}
    }
}

/// Reports one change of a task. Returns false if there is none.
fn plan_and_report(world: &mut World) -> bool {
    world.plan();
    let released = world.state.tasks.keys().cloned().collect();
    let items = world.items("n1", &released);
    let server = running(world).pop();
    let next = items.tasks.values().find_map(|task| {
        let mut report = world.next_report(task)?;
        let Some(server) = server
            .as_ref()
            .filter(|_| report.status.state == TaskState::Running)
        else {
            return Some(report);
        };
        let reason = match (should_run(server), server.slot == task.slot) {
            (false, _) => ErrorReason::Other,
            (true, true) => ErrorReason::DatabaseInSlot,
            (true, false) => ErrorReason::DatabaseInUse,
        };
        let stored = &world.state.tasks[&task.id].status;
        report.status.set_state(TaskState::Ready);
        report.status.set_reason(reason);
        report.status.err = "waiting for a container".into();
        report.status.timestamp = stored.timestamp + 1;
        (stored.reason != reason).then_some(report)
    });
    let Some(report) = next else { return false };
    world.apply(Change::ReportTasks(ReportTasks {
        node_id: "n1".into(),
        reports: vec![report],
    }));
    true
}

fn running(world: &World) -> Vec<Task> {
    let tasks = world
        .state
        .tasks
        .values()
        .filter(|task| task.status.state == TaskState::Running);
    Vec::from_iter(tasks.map(|task| Task::clone(task)))
}

fn service(world: &World) -> &Service {
    world.state.services.values().next().unwrap()
}

#[test]
fn updates_and_rollbacks_reach_the_running_server() {
    for mode in [
        "--replicas 1",
        "--replicas 2",
        "--replicas 3 --parallelism 2",
        "--global",
    ] {
        for order in ["", "--order start-first"] {
            let mut world = World::new();
            run(
                &mut world,
                &format!("node add n1;service create db {mode} {order}"),
            );
            for (change, variables) in [("update db --env A=1", 1), ("rollback db", 0)] {
                run(&mut world, &format!("service {change};advance 6"));
                assert!(
                    service(&world).update_state().is_completed(),
                    "{mode} {order}: {change}"
                );
                assert_eq!(running(&world).len(), 1);
                let mut live = world.state.tasks.values().filter(|task| !has_ended(task));
                assert!(live.all(|task| task.spec.container.env.len() == variables));
            }
        }
    }
}

#[test]
fn a_waiting_replica_is_reported_at_once() {
    let mut world = World::new();
    run(&mut world, "node add n1;service create db --replicas 2");
    let evidence = Evidence {
        now: world.now / SECOND,
        ..Evidence::default()
    };
    let mut findings = issues(&evaluate(&world.state, &evidence))
        .into_iter()
        .map(|issue| issue.finding);
    let finding = findings
        .find(|finding| finding.text.starts_with("service"))
        .unwrap();
    assert_eq!(
        finding.text,
        "service db runs 1 of 2 tasks: waiting for a container"
    );
    assert!(finding.advice.explanation.contains("its own volume"));
}
