//! Tests services, ports, routes and runs that have no task, although no task has failed.

use super::Swarm;
use crate::conditions::issues;

impl Swarm {
    pub(super) fn commands(&self) -> Vec<String> {
        let all = issues(&self.conditions()).into_iter();
        all.map(|issue| issue.finding.advice.command).collect()
    }
}

#[test]
fn a_server_that_exits_with_code_0_is_reported_until_it_is_restarted() {
    for (mode, task) in [("--replicas 1", "web.1"), ("--global", "web.n1")] {
        for (exposure, kind) in [
            ("--publish 8080:80", "published-port"),
            ("--label traefik.enable=true", "route"),
        ] {
            let mut swarm = Swarm::new();
            swarm.evidence.routes = [("web".to_string(), Vec::new())].into();
            swarm.run(&format!(
                "service create web {mode} {exposure} --restart on-failure;settle"
            ));
            assert_eq!(swarm.states(kind), ["working"], "{mode} {exposure}");
            swarm.run(&format!("task {task} complete;settle"));
            assert_eq!(swarm.states(kind), ["failing"], "{mode} {exposure}");
            // A restart would loop if the server moves to the background.
            assert_eq!(swarm.commands(), ["docker service ps --no-trunc web"]);
            let advice = issues(&swarm.conditions()).remove(0).finding.advice;
            assert!(
                advice
                    .last_resort
                    .unwrap()
                    .command
                    .contains("--restart-condition any")
            );
            swarm.run("service update web --restart any;settle;advance 10;settle");
            assert_eq!(swarm.states(kind), ["working"], "{mode} {exposure}");
        }
    }
}

#[test]
fn what_has_completed_is_reported_only_if_it_publishes_a_port() {
    for (mode, task) in [
        ("--replicas 1", "once.1"),
        ("--global", "once.n1"),
        ("--job 1", "once.0"),
        ("--global-job", "once.n1"),
    ] {
        for (port, count) in [("", 0), ("--publish 8080:80", 1)] {
            let mut swarm = Swarm::new();
            swarm.run(&format!(
                "service create once {mode} {port} --restart none;settle"
            ));
            swarm.run(&format!("task {task} complete;settle"));
            assert_eq!(swarm.texts().len(), count, "{mode} {port}");
            assert_eq!(
                swarm.states("published-port"),
                ["failing"].repeat(count),
                "{mode}"
            );
        }
    }
}

#[test]
fn a_server_with_zero_replicas_is_quiet() {
    let mut swarm = Swarm::new();
    swarm.run("service create web --replicas 0 --publish 8080:80;settle;advance 1000");
    assert_eq!(swarm.states("published-port"), ["working"]);
    assert_eq!(swarm.texts(), [""; 0]);
}

#[test]
fn a_global_service_without_a_node_is_reported_only_if_it_is_a_server_or_a_job() {
    for (options, expected) in [
        ("--global", ""),
        (
            "--global --publish 8080:80",
            "service gpu has no task for its ports or routes: no node meets its constraints",
        ),
        ("--global-job", "job gpu waits: no node meets its constraints"),
    ] {
        let mut swarm = Swarm::new();
        swarm.run(&format!(
            "service create gpu {options} --constraint node.labels.gpu==yes;settle"
        ));
        assert_eq!(swarm.texts().concat(), expected);
        assert!(!swarm.states("published-port").contains(&"working"));
        swarm.run("node label n1 gpu=yes");
        assert_eq!(swarm.texts(), [""; 0], "{options}");
        swarm.run("settle");
        assert_eq!(swarm.states("service"), ["working"], "{options}");
    }
}

#[test]
fn a_global_server_is_reported_when_its_last_node_is_drained() {
    let mut swarm = Swarm::new();
    swarm.run("node add n2;service create web --global --publish 8080:80;settle;node drain n1;settle");
    assert_eq!(swarm.texts(), [""; 0]);
    swarm.run("node drain n2;settle");
    assert_eq!(swarm.states("published-port"), ["failing"]);
    assert_eq!(swarm.commands(), ["skep explain web"]);
}

#[test]
fn a_run_that_no_node_matches_fails_and_the_next_one_starts() {
    let mut swarm = Swarm::new();
    swarm.run("service create each --global-job --cron *_*_*_*_* --constraint node.labels.x==y");
    swarm.run("settle;advance 60;settle");
    assert_eq!(
        swarm.texts(),
        ["the last run of service each failed: no node meets its constraints"]
    );
    assert_eq!(swarm.commands(), ["skep explain each"]);
    swarm.run("node label n1 x=y;settle;advance 60;settle;task each.n1 complete;settle");
    assert_eq!(swarm.states("cron-job"), ["working"]);
}

#[test]
fn a_run_is_reported_while_it_waits_for_a_drained_node() {
    let mut swarm = Swarm::new();
    swarm.run("node drain n1;service create each --global-job --cron 0_0_1_1_*;settle");
    assert_eq!(swarm.texts(), [""; 0]);
    swarm.run("service run each;settle");
    assert_eq!(swarm.states("cron-job"), ["failing"]);
    swarm.run("node active n1;settle;task each.n1 complete;settle");
    assert_eq!(swarm.states("cron-job"), ["working"]);
}

#[test]
fn a_route_needs_a_gateway_with_a_task() {
    let mut swarm = Swarm::new();
    // Traefik's labels may be meant for the user's own Traefik.
    swarm.run("service create other --replicas 1 --label traefik.enable=true;settle");
    assert_eq!(swarm.states("route"), [""; 0]);
    swarm.run("service create web --replicas 1 --label skep.http.port=80;settle");
    assert_eq!(swarm.commands(), ["skep gateway ls"]);
    swarm.evidence.routes = [("web".to_string(), Vec::new())].into();
    swarm.run(
        "service create gateway --gateway --global --publish 80:80 --constraint node.labels.x==y;settle",
    );
    assert_eq!(swarm.states("route"), ["failing"]);
    assert_eq!(swarm.commands(), ["skep explain gateway"]);
    swarm.run("node label n1 x=y;settle");
    assert_eq!(swarm.states("route"), ["working"]);
}

#[test]
fn a_global_task_that_fails_on_a_paused_node_is_reported() {
    let mut swarm = Swarm::new();
    swarm.run("service create agent --global;settle;node pause n1;task agent.n1 failed;settle");
    assert_eq!(
        swarm.texts(),
        ["service agent has no task on n1: task: non-zero exit (1)"]
    );
}

#[test]
fn a_paused_task_does_not_serve() {
    let mut swarm = Swarm::new();
    swarm.run("service create web --replicas 1 --publish 8080:80;settle");
    let id = swarm.world.task("web.1").unwrap().id.to_string();
    swarm.node("n1").description.as_mut().unwrap().paused_tasks = vec![id.clone()];
    assert_eq!(swarm.states("published-port"), ["failing"]);
    let advice = issues(&swarm.conditions()).remove(0).finding.advice;
    assert_eq!(
        advice.last_resort.unwrap().command,
        format!("docker unpause web.1.{id}")
    );
}

#[test]
fn a_route_fails_while_a_gateway_cannot_connect_to_a_running_task() {
    let mut swarm = Swarm::new();
    swarm.run("service create gateway --gateway --global --publish 80:80;settle");
    swarm.run("service create web --replicas 1 --label skep.http.port=81;settle");
    let reported = [("web".to_string(), 81), ("removed".to_string(), 80)];
    swarm
        .node("n1")
        .description
        .as_mut()
        .unwrap()
        .unreachable_services = reported.into();
    assert_eq!(
        swarm.texts(),
        ["requests to service web fail: no task accepts requests from the gateway on n1 on port 81"]
    );
    swarm.run("service update web --replicas 0;settle");
    assert_eq!(swarm.texts(), [""; 0]);
}
