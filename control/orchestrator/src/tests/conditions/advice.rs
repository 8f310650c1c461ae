//! Tests that advice is given only if its command can help.

use std::sync::Arc;

use skep_model::*;

use super::{Swarm, issues};

#[test]
fn a_missed_run_is_reported_only_while_it_can_be_started() {
    let mut swarm = Swarm::new();
    swarm.run("service create dump --replicas 0 --cron 0_*_*_*_* --label skep.cron.deadline=20s");
    swarm.run("settle;service run dump;settle;advance 3000;settle");
    assert_eq!(swarm.commands(), [""; 0], "a run is in progress");
    swarm.run("task dump.1 complete;settle");
    assert_eq!(swarm.commands(), ["skep cron ls dump"]);
    swarm.run("service run dump;settle");
    assert_eq!(swarm.commands(), [""; 0]);
}

#[test]
fn a_rollback_is_advised_only_to_a_spec_that_has_not_failed() {
    let advised = |script: &str, updates: &[&str]| {
        let mut swarm = Swarm::new();
        swarm.run("service create web --replicas 1 --restart none;settle");
        swarm.run(script);
        for env in updates {
            swarm.run(&format!("service update web --env {env}"));
        }
        let mut service = Service::clone(&swarm.world.state.services["web"]);
        service.update_status = Some(UpdateStatus {
            state: UpdateState::Paused.into(),
            ..UpdateStatus::default()
        });
        swarm.world.state.services.insert("web".into(), Arc::new(service));
        let mut all = issues(&swarm.conditions()).into_iter();
        all.any(|issue| issue.finding.advice.to_string().contains("rollback"))
    };
    assert!(advised("advance 1", &["A=1"]));
    assert!(!advised("advance 1", &["A=1", "A=2"]), "A=1 has never run");
    assert!(!advised("advance 1;task web.1 failed", &["A=1"]));
}

#[test]
fn a_replacement_that_finds_no_node_is_reported() {
    let mut swarm = Swarm::new();
    swarm.run("service create web --replicas 1 --order start-first;settle");
    swarm.run("service update web --constraint node.id==n9;plan;plan");
    assert_eq!(swarm.texts(), [""; 0]);
    swarm.run("advance 301");
    let texts = swarm.texts().concat();
    assert!(texts.contains("the update of service web waits"), "{texts}");
}

#[test]
fn the_log_is_advised_only_for_a_task_that_has_run() {
    for (options, start) in [
        ("--replicas 1", "plan"),
        ("--replicas 0 --cron 0_0_1_1_*", "service run web"),
    ] {
        let mut swarm = Swarm::new();
        swarm.run(&format!(
            "service create web {options} --restart none;{start};settle"
        ));
        swarm.run("advance 1;task web.1 failed;settle");
        assert_eq!(swarm.commands(), ["docker service logs --tail 20 web"]);
        let mut task = Task::clone(swarm.world.state.tasks.values().next().unwrap());
        task.status.set_reason(ErrorReason::StartFailed);
        swarm.world.state.tasks.insert(task.id.clone(), Arc::new(task));
        assert_eq!(swarm.commands(), ["docker service ps --no-trunc web"]);
    }
}

#[test]
fn a_task_without_a_node_leads_to_the_reason_of_each_node() {
    let mut swarm = Swarm::new();
    swarm.run("service create web --replicas 1 --constraint node.labels.x==y;settle");
    assert_eq!(swarm.commands(), ["skep explain web"]);
    let state = &swarm.world.state;
    let explained = crate::explain::service(state, state.service_named("web").unwrap(), swarm.world.now);
    assert!(
        explained
            .iter()
            .all(|entry| entry.advice.command != "skep explain web")
    );
    assert!(explained.iter().any(|entry| !entry.nodes.is_empty()));
}

#[test]
fn a_task_at_its_memory_limit_is_not_explained_by_its_log() {
    let mut swarm = Swarm::new();
    swarm.run("service create web --replicas 1 --restart none;settle;advance 1;task web.1 failed;settle");
    let mut task = Task::clone(swarm.world.state.tasks.values().next().unwrap());
    assert_eq!(
        crate::out_of_memory::cause(&task.spec, 137),
        None,
        "there is no limit"
    );
    let limits = &mut task.spec.resources.get_or_insert_default().limits;
    limits.get_or_insert_default().memory = 64 << 20;
    task.status.err = crate::out_of_memory::cause(&task.spec, 137).unwrap();
    task.status.set_reason(ErrorReason::OutOfMemory);
    swarm.world.state.tasks.insert(task.id.clone(), Arc::new(task));
    assert!(swarm.texts()[0].ends_with("memory limit of 64 MiB"));
    assert_eq!(swarm.commands(), ["skep stats"]);
}

#[test]
fn a_failed_run_does_not_keep_the_output_of_a_health_check() {
    let mut swarm = Swarm::new();
    swarm.run("service create web --replicas 0 --cron 0_0_1_1_* --restart none;service run web;settle");
    swarm.run("advance 1;task web.1 failed");
    let mut task = Task::clone(swarm.world.state.tasks.values().next().unwrap());
    task.status.err = "hunter2".to_string();
    task.status.set_reason(ErrorReason::Unhealthy);
    swarm.world.state.tasks.insert(task.id.clone(), Arc::new(task));
    swarm.run("settle");
    assert_eq!(
        swarm.texts(),
        ["the last run of service web failed: dockerexec: unhealthy container"]
    );
}

#[test]
fn a_failed_health_check_leads_to_its_output() {
    let mut swarm = Swarm::new();
    swarm.run("service create web --replicas 1 --restart none;settle;advance 1;task web.1 failed;settle");
    let mut task = Task::clone(swarm.world.state.tasks.values().next().unwrap());
    task.status.set_reason(ErrorReason::Unhealthy);
    swarm
        .world
        .state
        .tasks
        .insert(task.id.clone(), Arc::new(task.clone()));
    assert_eq!(swarm.commands(), ["docker service ps --no-trunc web"]);
    let explained = crate::explain::task(&swarm.world.state, &task, swarm.world.now);
    assert_eq!(explained.advice.command, "docker service ps --no-trunc web");
}
