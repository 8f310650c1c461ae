//! Tests that a task that exits with code 0 is reported only if it was not meant to.

use super::*;

#[test]
fn a_worker_that_exits_after_its_work_is_quiet() {
    for (mode, task) in [("--replicas 1", "worker.1"), ("--global", "worker.n1")] {
        let mut swarm = Swarm::new();
        swarm.run(&format!("service create worker {mode};settle"));
        let exit = format!("task {task} complete");
        for step in ["advance 40", &exit, "plan", "settle", "advance 5", "settle"].repeat(5) {
            swarm.run(step);
            assert_eq!(swarm.texts(), [""; 0], "{mode}: {step}");
        }
        assert_eq!(swarm.states("service"), ["working"]);
    }
}

#[test]
fn a_worker_may_wait_for_a_long_restart_delay() {
    let mut swarm = Swarm::new();
    swarm.run("service create worker --replicas 1 --delay 3600;settle");
    swarm.run("advance 40;task worker.1 complete;settle;advance 3601;plan");
    assert_eq!(swarm.states("service"), ["starting"]);
    swarm.run("advance 300");
    assert_eq!(
        swarm.texts(),
        ["service worker runs 0 of 1 tasks: still starting"]
    );
}

#[test]
fn an_early_exit_and_the_exit_of_a_server_are_crashes() {
    for (options, uptime_s) in [
        ("--replicas 1", 9),
        ("--replicas 1 --publish 8080:80", 40),
        ("--replicas 1 --label traefik.enable=true", 40),
    ] {
        let mut swarm = Swarm::new();
        swarm.run(&format!("service create web {options};settle"));
        for _ in 0..3 {
            swarm.run(&format!(
                "advance {uptime_s};task web.1 complete;settle;advance 5;settle"
            ));
        }
        assert_eq!(
            swarm.texts(),
            ["service web keeps crashing: its last task exited with code 0"],
            "{options}"
        );
    }
}

/// Updates a service, and lets its first new task end in this state. That pauses the update.
fn findings_after_update(options: &str, end: &str) -> String {
    let mut swarm = Swarm::new();
    swarm.run(&format!("service create init {options};settle;advance 1"));
    swarm.run(&format!(
        "service update init --env A=1;settle;advance 1;task init.1 {end};settle"
    ));
    assert_eq!(
        swarm.world.state.services["init"].update_state(),
        UpdateState::Paused
    );
    swarm.texts().concat()
}

#[test]
fn an_init_service_is_quiet_after_its_update() {
    for options in ["--replicas 1 --restart none", "--replicas 1 --restart on-failure"] {
        assert_eq!(findings_after_update(options, "complete"), "", "{options}");
    }
}

#[test]
fn a_paused_update_is_reported_if_it_has_failed_or_is_unfinished() {
    for (options, end) in [
        ("--replicas 1 --restart none", "failed"),
        ("--replicas 1 --restart any", "complete"),
        ("--replicas 1 --restart none --publish 8080:80", "complete"),
        ("--replicas 2 --restart none --every 60", "complete"),
    ] {
        let texts = findings_after_update(options, end);
        assert!(
            texts.contains("the update of service init is paused"),
            "{options}: {texts}"
        );
    }
}

#[test]
fn only_a_worker_may_complete_with_its_last_restart_attempt() {
    for (options, end, state) in [
        ("--replicas 1", "complete", "working"),
        ("--replicas 1", "failed", "failing"),
        ("--replicas 1 --publish 8080:80", "complete", "failing"),
    ] {
        let mut swarm = Swarm::new();
        swarm.run(&format!(
            "service create web {options} --restart any --attempts 1;settle"
        ));
        swarm.run("advance 12;task web.1 complete;settle");
        assert_ne!(swarm.states("service"), ["working"], "one attempt is left");
        swarm.run(&format!("advance 5;settle;advance 12;task web.1 {end};settle"));
        assert_eq!(swarm.states("service"), [state], "{options}: {end}");
    }
}

#[test]
fn an_update_that_a_successful_task_has_paused_names_the_failure_action() {
    for (end, is_named) in [("complete", true), ("failed", false)] {
        let mut swarm = Swarm::new();
        swarm.run("service create init --replicas 2 --restart none --every 60;settle;advance 1");
        swarm.run(&format!(
            "service update init --env A=1;settle;advance 1;task init.1 {end};settle"
        ));
        let mut all = issues(&swarm.conditions()).into_iter();
        let update = all.find(|issue| issue.finding.id.as_str() == "update").unwrap();
        let advice = update.finding.advice.to_string();
        assert_eq!(
            advice.contains("--update-failure-action continue"),
            is_named,
            "{advice}"
        );
    }
}

#[test]
fn a_drained_task_that_nothing_replaces_is_reported_at_once() {
    let stopped = "its last task was stopped, and its restart condition is none";
    for (mode, text) in [
        ("--replicas 1", "service once runs 0 of 1 tasks"),
        ("--job 1/1", "job once failed"),
    ] {
        let mut swarm = Swarm::new();
        swarm.run(&format!("service create once {mode} --restart none;settle"));
        swarm.run("node drain m1;node drain n1;settle;node active n1;settle");
        assert_eq!(swarm.texts(), [format!("{text}: {stopped}")]);
        swarm.run("service update once --env A=1;settle");
        assert_eq!(swarm.texts(), [""; 0], "{mode}");
    }
}

#[test]
fn routine_stops_of_tasks_without_restarts_are_quiet() {
    for (mode, change) in [
        ("--replicas 2", "service update once --env A=1"),
        (
            "--replicas 2 --order start-first",
            "service update once --env A=1",
        ),
        ("--replicas 2", "service update once --replicas 1"),
        ("--replicas 2", "service update once --replicas 0"),
        ("--global", "service update once --env A=1"),
        ("--global", "node drain n1"),
        ("--job 2/2", "service update once --env A=1"),
        ("--replicas 1 --cron 0_0_1_1_*", "service run once replace"),
    ] {
        let mut swarm = Swarm::new();
        swarm.run(&format!("service create once {mode} --restart none;settle"));
        if mode.contains("--cron") {
            swarm.run("service run once;settle");
        }
        swarm.run(change);
        for step in ["step", "obey"].repeat(12) {
            swarm.run(step);
            assert_eq!(swarm.texts(), [""; 0], "{mode}: {change}");
        }
    }
}
