//! Tests that a crash loop is reported although the task history keeps no failed task.

use skep_model::*;

use super::script::run_line;
use super::world::World;
use crate::conditions::{Evidence, evaluate, issues};

/// A service without a restart delay, in a swarm with a task history limit of 1.
fn without_history() -> World {
    let mut world = World::new();
    let mut spec = ClusterSpec::default();
    spec.orchestration.task_history_limit = Some(1);
    let update = UpdateCluster {
        spec: Some(spec),
        ..UpdateCluster::default()
    };
    assert_eq!(world.apply(Change::UpdateCluster(update)).rejection, None);
    run(
        &mut world,
        "node add n1;service create web --replicas 1 --delay 0;settle",
    );
    world
}

/// Runs the commands of `script.rs`, and returns the findings about services.
fn run(world: &mut World, script: &str) -> Vec<String> {
    for line in script.split(';') {
        run_line(world, line);
    }
    let evidence = Evidence {
        now: world.now / SECOND,
        ..Evidence::default()
    };
    let all = issues(&evaluate(&world.state, &evidence)).into_iter();
    let of_services =
        all.filter(|issue| ["service", "crash-loop", "early-crash"].contains(&issue.finding.id.as_str()));
    of_services.map(|issue| issue.finding.text).collect()
}

const CRASH: &str = "advance 1;task web.1 failed;settle";

#[test]
fn a_loop_is_reported_until_a_task_keeps_running() {
    let mut world = without_history();
    for _ in 0..2 {
        assert_eq!(run(&mut world, CRASH), [""; 0]);
    }
    for _ in 0..3 {
        let found = run(&mut world, CRASH);
        assert_eq!(found, ["service web keeps crashing: its last task failed"]);
        let kept = world.state.tasks.values().map(|task| task.earlier_crashes.len());
        assert_eq!(Vec::from_iter(kept), [3]);
    }
    assert_eq!(run(&mut world, "advance 30"), [""; 0]);
    assert_eq!(run(&mut world, &format!("advance 300;{CRASH}")), [""; 0]);
}

#[test]
fn a_slow_loop_is_reported_between_its_crashes() {
    for interval_s in [50, 140] {
        let mut world = without_history();
        let (wait, crash) = (format!("advance {interval_s}"), "task web.1 failed;settle");
        run(&mut world, &[crash, &wait, crash, &wait].join(";"));
        for step in [crash, &wait].repeat(5) {
            assert_eq!(run(&mut world, step).len(), 1, "{interval_s} s: {step}");
        }
        assert_eq!(run(&mut world, &format!("{wait};advance 5")), [""; 0]);
    }
}

#[test]
fn a_task_that_follows_a_crash_is_not_just_starting() {
    let mut world = without_history();
    let found = run(&mut world, "advance 1;task web.1 failed;plan");
    assert_eq!(world.state.tasks.values().count(), 1);
    assert_eq!(found, ["service web runs 0 of 1 tasks: its last task failed"]);
}

#[test]
fn a_new_spec_has_no_crashes() {
    let mut world = without_history();
    run(&mut world, &[CRASH; 3].join(";"));
    let found = run(
        &mut world,
        "advance 1;task web.1 failed;service update web --env A=1;settle",
    );
    assert_eq!(found, [""; 0]);
}
