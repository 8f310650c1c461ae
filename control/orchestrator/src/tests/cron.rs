//! Tests scheduled services during leader failures. Each scheduled time must get exactly one run, even if
//! several leaders plan it.

use proptest::prelude::*;
use skep_model::*;

use super::world::*;
use crate::cron::{SCHEDULE_LABEL, SWARM_CRONJOB_LABEL};
use crate::plan::{Plan, SkipCache};

const LEADER_FAILURES: usize = 100;

/// A leader dies just as a run is due. This says what happens to the leader's last plan.
#[derive(Clone, Copy, Debug)]
enum PlanOutcome {
    Lost,
    /// The plan is committed before the next leader plans.
    Committed,
    /// The plan is committed after the next leader has made its own plan.
    Late,
    /// Only the plan's first entry is committed.
    Torn,
}

fn plan_outcomes() -> impl Strategy<Value = Vec<(PlanOutcome, i64)>> {
    let fate = prop::sample::select(vec![
        PlanOutcome::Lost,
        PlanOutcome::Committed,
        PlanOutcome::Late,
        PlanOutcome::Torn,
    ]);
    // The managers' clocks differ by a few seconds.
    prop::collection::vec((fate, -3i64..=3), LEADER_FAILURES)
}

fn commit(world: &mut World, plan: &Plan, entries: usize) {
    for change in plan.changes().into_iter().take(entries) {
        world.apply(change);
    }
}

/// Kills the leader. `ahead` is the offset of the next leader's clock, in seconds.
fn kill_leader(world: &mut World, fate: PlanOutcome, ahead: i64) {
    let old = world.next_plan();
    match fate {
        PlanOutcome::Committed => commit(world, &old, usize::MAX),
        PlanOutcome::Torn => commit(world, &old, 1),
        PlanOutcome::Lost | PlanOutcome::Late => {}
    }
    world.rest = SkipCache::default();
    world.now += ahead * SECOND;
    let new = world.next_plan();
    if matches!(fate, PlanOutcome::Late) {
        commit(world, &old, usize::MAX);
    }
    commit(world, &new, usize::MAX);
    world.now += 3 * SECOND;
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 8, ..ProptestConfig::default() })]

    #[test]
    fn each_tick_runs_once_across_leader_failures(fates in plan_outcomes()) {
        let mut world = World::new();
        world.apply(Change::CreateNode(CreateNode { node: node("n1") }));
        let mut spec = service_spec("job", 0);
        spec.labels.insert(SCHEDULE_LABEL.to_string(), "* * * * *".to_string());
        spec.labels.insert("skep.cron.history".to_string(), "200".to_string());
        world.apply(Change::CreateService(CreateService { id: "job".into(), spec }));
        let first = world.settle().expect("it has a next run");
        let mut started = 0;
        for (number, (fate, ahead)) in fates.into_iter().enumerate() {
            world.now = first + i64::try_from(number).unwrap() * 60 * SECOND;
            kill_leader(&mut world, fate, ahead);
            world.settle();
            started += world.state.tasks.values().filter(|task| task.status.state == TaskState::Running).count();
            world.report("job.1", TaskState::Complete);
            world.settle();
        }
        prop_assert_eq!(started, LEADER_FAILURES);
        let runs = &world.state.services["job"].cron.as_ref().unwrap().runs;
        let ticks: Vec<Timestamp> = runs.iter().map(|run| run.tick).collect();
        let expected: Vec<Timestamp> = (0..LEADER_FAILURES).map(|n| first + i64::try_from(n).unwrap() * 60 * SECOND).collect();
        prop_assert_eq!(ticks, expected);
        prop_assert!(runs.iter().all(|run| run.state() == RunState::Complete));
    }
}

#[test]
fn jobs_are_started_by_the_swarm_or_by_swarm_cronjob() {
    let mut world = World::new();
    let create = || {
        let mut spec = service_spec("cronjob", 1);
        spec.task.container.image = "crazymax/swarm-cronjob".to_string();
        Change::CreateService(CreateService {
            id: "cronjob".into(),
            spec,
        })
    };
    let mut spec = ClusterSpec::default();
    spec.labels
        .insert(SWARM_CRONJOB_LABEL.to_string(), "true".to_string());
    let switch = Change::UpdateCluster(UpdateCluster {
        spec: Some(spec),
        ..Default::default()
    });
    assert_eq!(world.apply(create()).rejection, None);
    let refused = world.apply(switch.clone()).rejection.unwrap();
    assert!(
        refused.message.contains("docker service rm cronjob"),
        "{refused:?}"
    );
    world.apply(Change::RemoveService(RemoveService { id: "cronjob".into() }));
    assert_eq!(world.apply(switch).rejection, None);
    let refused = world.apply(create()).rejection.unwrap();
    assert!(
        refused.message.contains("skep cron swarm-cronjob off"),
        "{refused:?}"
    );
}

/// Starts a run of a global job on `n1` and `n2`, and then runs the script. Returns the run's history entry.
fn global_run_after(restart: &str, script: &str) -> String {
    let create = format!("service create each --global-job --cron 0_0_1_1_* --restart {restart}");
    let script =
        format!("node add n1;node add n2;{create};service run each;settle;{script};settle;show runs");
    let transcript = super::script::run(&script.replace(';', "\n"));
    transcript.lines().last().unwrap().to_string()
}

#[test]
fn global_run_fails_if_a_task_is_lost_with_its_node() {
    for (restart, script) in [
        ("none", "task each.n1 complete;node down n2"),
        ("on-failure", "node down n2;settle;task each.n1 complete"),
        ("none", "node down n1;node down n2"),
    ] {
        let run = global_run_after(restart, script);
        assert!(run.ends_with("its node was lost"), "{script}: {run}");
    }
}

#[test]
fn global_run_completes_if_no_work_is_lost() {
    for script in [
        "task each.n1 complete;task each.n2 complete;node down n1;node down n2",
        "node down n1;node down n2;settle;node up n1;node up n2;settle;\
         task each.n1 complete;task each.n2 complete",
    ] {
        let run = global_run_after("on-failure", script);
        assert!(run.ends_with(RunState::Complete.as_str()), "{script}: {run}");
    }
}

/// Starts a run by hand, and lets its task fail `failures` times. Returns the run's history entry.
fn run_after_failures(options: &str, task: &str, failures: usize) -> String {
    let create = format!("service create dump --cron 0_0_1_1_* {options}");
    let fail = format!("task {task} failed;settle;advance 5;settle;").repeat(failures);
    let script = format!("node add n1;{create};service run dump;settle;{fail}show runs");
    let transcript = super::script::run(&script.replace(';', "\n"));
    transcript.lines().last().unwrap().to_string()
}

#[test]
fn a_run_that_keeps_failing_ends() {
    for (options, task, failures) in [
        ("--replicas 0", "dump.1", 4),
        ("--job 1 --restart on-failure", "dump.0", 4),
        ("--global-job", "dump.n1", 4),
        ("--job 1 --restart on-failure --attempts 6", "dump.0", 7),
    ] {
        let before = run_after_failures(options, task, failures - 1);
        assert!(before.ends_with("#1 running"), "{options}: {before}");
        let after = run_after_failures(options, task, failures);
        assert!(after.contains("#1 failed task: non-zero"), "{options}: {after}");
    }
}

#[test]
fn a_service_runs_again_after_its_schedule_is_removed() {
    let mut world = World::new();
    world.apply(Change::CreateNode(CreateNode { node: node("n1") }));
    let mut spec = service_spec("job", 1);
    spec.labels
        .insert(SCHEDULE_LABEL.to_string(), "* * * * *".to_string());
    world.apply(Change::CreateService(CreateService {
        id: "job".into(),
        spec,
    }));
    world.now = world.settle().expect("it has a next run");
    world.settle();
    world.report("job.1", TaskState::Complete);
    world.settle();
    world.now += SECOND;
    world.apply(Change::UpdateService(UpdateService {
        id: "job".into(),
        version: world.state.services["job"].meta.version,
        spec: service_spec("job", 1),
        ..Default::default()
    }));
    world.settle();
    world.now += 10 * SECOND;
    world.settle();
    let task = world.task("job.1").unwrap();
    assert_eq!(
        (task.status.state(), task.job_iteration),
        (TaskState::Running, None)
    );
}
