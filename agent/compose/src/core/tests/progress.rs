//! Tests when a service's deployment is done, and when it has failed.

use std::time::Duration;

use serde_json::{Value, json};
use skep_client::docker_api::{Service, Task, TaskStatus, Version};
use skep_model::{TaskState, UpdateState};

use super::{deployed, spec};
use crate::core::progress::{Failure, Phase, Progress};

const TIMEOUT: Duration = Duration::from_secs(600);

fn service(web: Value) -> Service {
    let mut service = deployed(spec(web));
    service.service_status.desired_tasks = 1;
    service
}

fn task(number: u64, state: TaskState) -> Task {
    Task {
        id: format!("task{number}").into(),
        version: Version { index: number },
        slot: 1,
        desired_state: TaskState::Running,
        status: TaskStatus {
            state,
            ..TaskStatus::default()
        },
        is_up_to_date: true,
        ..Task::default()
    }
}

fn observe(progress: &mut Progress, service: &Service, task: &Task, seconds: u64) -> Result<Phase, Failure> {
    let status = progress.observe(service, &[task], Duration::from_secs(seconds));
    status.map(|(phase, _)| phase)
}

#[test]
fn a_new_service_must_keep_running() {
    let web = service(json!({}));
    let mut progress = Progress::new(None, &[], true, TIMEOUT);
    for (task, seconds, expected) in [
        (task(1, TaskState::Preparing), 0, Phase::Pending),
        (task(1, TaskState::Starting), 1, Phase::Started),
        (task(1, TaskState::Running), 2, Phase::Running),
        (task(1, TaskState::Failed), 3, Phase::Pending),
        (task(2, TaskState::Running), 8, Phase::Running),
        (task(2, TaskState::Running), 13, Phase::Done),
    ] {
        assert_eq!(observe(&mut progress, &web, &task, seconds).unwrap(), expected);
    }
}

#[test]
fn repeated_failures_end_the_deployment() {
    for (web, state, limit) in [
        (json!({}), TaskState::Failed, 5),
        (json!({"restart": "always"}), TaskState::Complete, 5),
        (json!({}), TaskState::Rejected, 2),
        (json!({"restart": "no"}), TaskState::Failed, 1),
        (json!({"restart": "on-failure:2"}), TaskState::Failed, 3),
    ] {
        let web = service(web);
        let mut progress = Progress::new(Some(&web), &[&task(0, state)], true, TIMEOUT);
        let failure =
            (0..10).find_map(|number| observe(&mut progress, &web, &task(number, state), number).err());
        assert_eq!(failure.unwrap().task.unwrap().version.index, limit, "{state:?}");
    }
}

#[test]
fn a_rollback_is_a_failure_unless_it_restored_the_projects_spec() {
    let mut web = service(json!({}));
    web.update_status.state = UpdateState::RollbackCompleted;
    let old = task(1, TaskState::Running);
    let new = Task {
        is_up_to_date: false,
        ..task(2, TaskState::Failed)
    };
    let result = Progress::new(None, &[], true, TIMEOUT).observe(&web, &[&old, &new], Duration::ZERO);
    assert_eq!(result.unwrap_err().task.unwrap().id, "task2");
    let mut unchanged = Progress::new(Some(&web), &[], false, TIMEOUT);
    assert_eq!(observe(&mut unchanged, &web, &old, 0).unwrap(), Phase::Done);
}

#[test]
fn a_paused_update_names_its_task_whatever_its_message() {
    let mut web = service(json!({}));
    let status = json!({"State": "paused", "Message": "after task1", "SkepTaskID": "task2"});
    web.update_status = serde_json::from_value(status).unwrap();
    let tasks = [&task(1, TaskState::Running), &task(2, TaskState::Pending)];
    let result = Progress::new(None, &[], true, TIMEOUT).observe(&web, &tasks, Duration::ZERO);
    assert_eq!(result.unwrap_err().task.unwrap().id, "task2");
}

#[test]
fn old_tasks_do_not_count_until_the_timeout() {
    let web = service(json!({}));
    let old = Task {
        is_up_to_date: false,
        ..task(1, TaskState::Running)
    };
    let mut progress = Progress::new(Some(&web), &[&old], true, TIMEOUT);
    assert_eq!(observe(&mut progress, &web, &old, 100).unwrap(), Phase::Pending);
    assert_eq!(observe(&mut progress, &web, &old, 699).unwrap(), Phase::Pending);
    assert!(
        observe(&mut progress, &web, &old, 700)
            .unwrap_err()
            .reason
            .contains("no progress")
    );
}

#[test]
fn only_the_current_run_completes_a_job() {
    let mut job = service(json!({"deploy": {"mode": "replicated-job"}}));
    job.job_status.job_iteration = Some(Version { index: 1 });
    let mut progress = Progress::new(None, &[], true, TIMEOUT);
    for (index, state, expected) in [
        (0, TaskState::Complete, Phase::Pending),
        (1, TaskState::Running, Phase::Running),
        (1, TaskState::Complete, Phase::Done),
    ] {
        let task = Task {
            job_iteration: Some(Version { index }),
            ..task(index, state)
        };
        assert_eq!(observe(&mut progress, &job, &task, 0).unwrap(), expected);
    }
}

#[test]
fn an_unhealthy_version_may_keep_a_service_down_for_a_minute() {
    let old = Task {
        is_up_to_date: false,
        ..task(1, TaskState::Running)
    };
    let starting = task(2, TaskState::Starting);
    let mut unhealthy = starting.clone();
    let status = json!({"State": "starting", "SkepStillUnhealthy": true});
    unhealthy.status = serde_json::from_value(status).unwrap();
    let failed_at = |web: Value, others: &[&Task]| {
        let web = service(web);
        let mut progress = Progress::new(None, &[], true, TIMEOUT);
        (0..600).find(|seconds| {
            let new = if *seconds < 100 { &starting } else { &unhealthy };
            let tasks = [others, &[new]].concat();
            progress
                .outage(&web, &tasks, Duration::from_secs(*seconds))
                .is_some()
        })
    };
    assert_eq!(failed_at(json!({}), &[]), Some(160));
    assert_eq!(failed_at(json!({}), &[&old]), None);
    assert_eq!(
        failed_at(json!({"labels": {"skep.update.deadline": "5m"}}), &[]),
        None
    );
}

#[test]
fn a_job_that_loses_its_node_runs_again_once_it_has_stopped_but_only_once() {
    let job = |restart| service(json!({"restart": restart, "deploy": {"mode": "replicated-job"}}));
    let lost = |state| Task {
        desired_state: TaskState::Shutdown,
        node_id: "n1".into(),
        ..task(1, state)
    };
    let is_due = |progress: &Progress, restart, state, live: &str| {
        progress
            .due_rerun(&job(restart), &[&lost(state)], &[live.into()].into())
            .is_some()
    };
    let mut progress = Progress::new(None, &[], true, TIMEOUT);
    observe(&mut progress, &job("no"), &lost(TaskState::Running), 0).unwrap();
    assert!(is_due(&progress, "no", TaskState::Running, "n2"));
    // A drained node first stops the task.
    assert!(!is_due(&progress, "no", TaskState::Running, "n1"));
    assert!(is_due(&progress, "no", TaskState::Shutdown, "n1"));
    assert!(!is_due(&progress, "no", TaskState::Failed, "n2"));
    // The swarm restarts this job.
    assert!(!is_due(&progress, "on-failure", TaskState::Running, "n2"));

    progress.note_rerun();
    assert!(!is_due(&progress, "no", TaskState::Running, "n2"));
    let failure = observe(&mut progress, &job("no"), &lost(TaskState::Running), 1).unwrap_err();
    assert!(failure.reason.contains("twice") && failure.task.is_some());
}
