//! The conditions of services and jobs that have no schedule.

use skep_model::api::advice::Advice;
use skep_model::api::condition::Condition;
use skep_model::api::finding::{Finding, FindingId};
use skep_model::*;

use super::evidence::Evidence;
use super::node_findings;
use super::nodes::is_down;
use super::slots::{START_PERIOD, Slot, advice, cause, exit_advice, has_open_move, slots, start_deadline};
use crate::constraint::{NO_NODE, allows_node};
use crate::crash_loop::{MIN_UPTIME, is_intended_exit, stays_complete};
use crate::public_errors::public_error;
use crate::spare_images;
use crate::state::{ClusterState, SlotKey, has_ended, node_name, serves, should_run, slot_key_of};
use crate::swarm_summary::{ServiceTasks, members};
use crate::task_diff::is_up_to_date;
use crate::volume::replication::failover::recovery_advice;
use crate::volume_data::records::duplicates;
use crate::volume_data::records::placement::DataPlacement;

pub fn conditions(state: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    let services = state.services.values().filter(|service| service.cron.is_none());
    let counted = services.map(|service| ServiceTasks::from_state(state, service));
    counted
        .map(|service_tasks| condition(state, &service_tasks, evidence.time()))
        .collect()
}

pub fn condition(state: &ClusterState, service_tasks: &ServiceTasks, now: Timestamp) -> Condition {
    let name = &service_tasks.service.spec.name;
    let slots = slots(service_tasks);
    let crash = keeps_crashing(service_tasks, &slots, now);
    let condition = if !service_tasks.is_long_running() {
        let problem = waits_for_duplicate(state, service_tasks)
            .or_else(|| job_waits_for_data(state, service_tasks))
            .or_else(|| job_is_stuck(state, name, &slots, now))
            .or_else(|| job_has_no_node(state, service_tasks))
            .or_else(|| job_no_longer_serves(service_tasks));
        confirm(state, name, &slots).with_findings(problem.or(crash))
    } else if service_tasks.status.running_tasks < service_tasks.expected_tasks() {
        let problem = waits_for_duplicate(state, service_tasks)
            .or_else(|| lacks_tasks(state, service_tasks, &slots, now));
        Condition::starting(name).with_findings(problem.or(crash))
    } else {
        let problem = is_not_restarted(state, service_tasks, &slots, now).or(crash);
        let update = update_waits_for_node(state, service_tasks).or_else(|| update_waits(name, &slots, now));
        confirm(state, name, &slots).with_findings(problem.into_iter().chain(update))
    };
    Condition {
        progress: service_tasks.replaced().map_or(0, |count| 1 + count),
        ..condition
            .with_findings(has_paused_task(state, service_tasks))
            .with_findings(update_failed(state, service_tasks, &slots))
            .with_findings(login_is_refused(state, service_tasks.service))
            .with_findings(node_findings::of_service(state, service_tasks.service))
    }
}

pub fn login_is_refused(state: &ClusterState, service: &Service) -> Option<Finding> {
    let node = node_name(spare_images::refused_on(state, service)?);
    let name = &service.spec.name;
    let text =
        format!("service {name} could start on no other node: the registry refuses its login on {node}");
    let send = format!(
        "docker service update --with-registry-auth {}",
        shell::quote(name)
    );
    let advice = Advice::from(format!(
        "renew the login with docker login, and send it with {}. No task restarts",
        shell::inline(&send)
    ));
    Some(Finding::warning(FindingId::RegistryLogin, text, advice))
}

/// Each stage of a loop has an id of its own, so that its silence does not hide a worse one.
fn keeps_crashing(service_tasks: &ServiceTasks, slots: &[Slot], now: Timestamp) -> Option<Finding> {
    let name = &service_tasks.service.spec.name;
    let loops = slots.iter().filter_map(|slot| slot.crash_loop(now));
    let worst = loops.min_by_key(|crashes| crashes.uptime)?;
    let text = format!("service {name} keeps crashing: {}", cause(worst.task));
    let advice = exit_advice(name, worst.task);
    // A service whose active slots all crash early serves nobody, even while a task runs.
    let is_active = |slot: &&Slot| slot.running().or(slot.last()).is_some_and(should_run);
    let mut active = slots.iter().filter(is_active).map(|slot| slot.crash_loop(now));
    let may_serve = active.any(|crashes| crashes.is_none_or(|one| one.uptime >= Some(MIN_UPTIME)));
    let id = match worst.uptime.filter(|_| service_tasks.is_long_running()) {
        Some(MIN_UPTIME..) => FindingId::CrashLoop,
        Some(_) if may_serve => FindingId::EarlyCrash,
        Some(_) => return Some(Finding::error(FindingId::Service, text, advice)),
        None => FindingId::Service,
    };
    Some(Finding::warning(id, text, advice))
}

/// Whether the task's node reports that a user has paused its container.
pub fn is_paused(state: &ClusterState, task: &Task) -> bool {
    let description = state
        .nodes
        .get(&task.node_id)
        .and_then(|node| node.description.as_ref());
    description.is_some_and(|one| one.paused_tasks.iter().any(|id| id == task.id.as_str()))
}

pub fn has_paused_task(state: &ClusterState, service_tasks: &ServiceTasks) -> Option<Finding> {
    let mut tasks = service_tasks.tasks.iter().copied();
    let task = tasks.find(|task| serves(state, task) && is_paused(state, task))?;
    let name = &service_tasks.service.spec.name;
    let node = state.name_of_node(&task.node_id);
    let container = match slot_key_of(task) {
        SlotKey::Slot(slot @ 1..) => format!("{name}.{slot}.{}", task.id),
        _ => format!("{name}.{}.{}", task.node_id, task.id),
    };
    let text = format!("service {name} has a paused task on {node}");
    let advice = Advice::new(format!("see it on {node}"), "docker ps --filter status=paused").or_last_resort(
        format!("if nobody needs it paused, resume it on {node}"),
        "the pause",
        format!("docker unpause {container}"),
    );
    Some(Finding::warning(FindingId::Service, text, advice))
}

/// A task is known to run only while its node is ready.
fn confirm(state: &ClusterState, name: &str, slots: &[Slot]) -> Condition {
    let mut nodes = slots
        .iter()
        .filter_map(|slot| state.nodes.get(&slot.running()?.node_id));
    match nodes.find(|node| node.state() != NodeState::Ready) {
        Some(node) => Condition::unknown_because(name, format!("node {} is not ready", node_name(node))),
        None => Condition::working(name),
    }
}

/// Returns `None` while the missing tasks are within their normal time to start.
fn lacks_tasks(
    state: &ClusterState,
    service_tasks: &ServiceTasks,
    slots: &[Slot],
    now: Timestamp,
) -> Option<Finding> {
    let service = service_tasks.service;
    let name = &service.spec.name;
    let is_global = service_tasks.is_global();
    if is_global && service_tasks.status.desired_tasks == 0 {
        if let Some(reason) = why_no_node(state, service) {
            let text = format!("service {name} has no task for its ports or routes: {reason}");
            return Some(Finding::error(FindingId::Service, text, node_advice(name)));
        }
        if let Some(finding) = is_not_restarted(state, service_tasks, slots, now) {
            return Some(finding);
        }
    }
    // The slot of a global service needs no task after its node has stopped qualifying.
    let is_open = |slot: &&Slot| !slot.is_satisfied() && (!is_global || slot.live().is_some());
    // `keeps_crashing` reports these slots, also during their restart delay.
    let is_restarting = |slot: &Slot| slot.crash_loop(now).is_some_and(|one| one.uptime.is_some());
    let open = || slots.iter().filter(is_open).filter(|slot| !is_restarting(slot));
    let obstacles = open().filter_map(|slot| slot.obstacle(state, now));
    let obstacle = obstacles.max_by_key(|task| (should_run(task), task.status.timestamp));
    let first_deadline = open().filter_map(Slot::live).map(start_deadline).min();
    let changes = service_tasks.tasks.iter().map(|task| task.meta.updated_at);
    let last_change = changes.fold(service.meta.updated_at, i64::max);
    let deadline = first_deadline.unwrap_or(last_change.saturating_add(START_PERIOD));
    let (reason, advice) = match (volume_on_down_node(state, service_tasks), obstacle) {
        (Some(record), _) => (
            format!("volume {} is on {}, which is down", record.name, record.hostname),
            recovery_advice(state, &record.node_id),
        ),
        (None, Some(task)) => (cause(task), advice(name, obstacle)),
        (None, None) if now < deadline => return None,
        (None, None) => ("still starting".to_string(), advice(name, None)),
    };
    let running = service_tasks.status.running_tasks;
    let expected = service_tasks.expected_tasks();
    let text = format!("service {name} runs {running} of {expected} tasks: {reason}");
    let has_failed = |task: &Task| !task.status.err.is_empty() || stays_complete(task);
    Some(match obstacle {
        Some(task) if running == 0 && has_failed(task) => Finding::error(FindingId::Service, text, advice),
        _ => Finding::warning(FindingId::Service, text, advice),
    })
}

/// Reports an ended task of a global service that its restart policy does not replace. The service's counts
/// do not show it, because the node no longer counts as needing a task.
fn is_not_restarted(
    state: &ClusterState,
    service_tasks: &ServiceTasks,
    slots: &[Slot],
    now: Timestamp,
) -> Option<Finding> {
    let service = service_tasks.service;
    if !service_tasks.is_global() {
        return None;
    }
    let vacant = slots.iter().filter(|slot| slot.live().is_none());
    let mut ended = vacant.filter_map(|slot| slot.obstacle(state, now));
    ended.find_map(|task| {
        let node = state.nodes.get(&task.node_id)?;
        let is_missing = task.failed_at.is_some()
            && (task.status.state() != TaskState::Complete || service_tasks.is_server())
            && node.state() == NodeState::Ready
            && node.spec.availability() != Availability::Drain
            && allows_node(&service.spec.task, node);
        is_missing.then(|| {
            let name = &service.spec.name;
            let text = format!(
                "service {name} has no task on {}: {}",
                node_name(node),
                cause(task)
            );
            Finding::warning(FindingId::Service, text, advice(name, Some(task)))
        })
    })
}

/// Reports a task of the job's newest run that has failed or cannot start.
pub fn job_is_stuck(state: &ClusterState, name: &str, slots: &[Slot], now: Timestamp) -> Option<Finding> {
    let mut open = slots.iter().filter(|slot| !slot.is_satisfied());
    let task = open.find_map(|slot| slot.obstacle(state, now))?;
    let what = if has_ended(task) { "failed" } else { "waits" };
    let text = format!("job {name} {what}: {}", cause(task));
    Some(Finding::warning(
        FindingId::Service,
        text,
        advice(name, Some(task)),
    ))
}

/// Says why no node can take a task of a global service or job. Returns `None` if one can.
fn why_no_node(state: &ClusterState, service: &Service) -> Option<&'static str> {
    let allowed = || members(state).filter(|node| allows_node(&service.spec.task, node));
    let is_available =
        |node: &Node| node.state() != NodeState::Down && node.spec.availability() == Availability::Active;
    match allowed().next() {
        None => Some(NO_NODE),
        Some(_) if allowed().any(is_available) => None,
        Some(_) => Some("all nodes that it may run on are down, drained or paused"),
    }
}

pub fn node_advice(service: &str) -> Advice {
    Advice::new(
        "change its constraints, or label, start or activate a node",
        format!("skep explain {service}"),
    )
}

/// Reports a global job whose newest run has neither completed on a node, nor can start on one.
pub fn job_has_no_node(state: &ClusterState, service_tasks: &ServiceTasks) -> Option<Finding> {
    let status = service_tasks.status;
    if !service_tasks.is_global() || status.desired_tasks + status.completed_tasks > 0 {
        return None;
    }
    let name = &service_tasks.service.spec.name;
    let text = format!("job {name} waits: {}", why_no_node(state, service_tasks.service)?);
    Some(Finding::warning(FindingId::Service, text, node_advice(name)))
}

/// Reports a job that has completed, although it publishes a port or has a route.
fn job_no_longer_serves(service_tasks: &ServiceTasks) -> Option<Finding> {
    let (spec, status) = (&service_tasks.service.spec, service_tasks.status);
    let is_complete = match &spec.mode {
        Some(ServiceMode::ReplicatedJob(job)) => status.completed_tasks >= job.total_completions,
        _ => status.desired_tasks == 0,
    };
    (is_complete && status.completed_tasks > 0 && service_tasks.is_server()).then(|| {
        let name = &spec.name;
        let text = format!("job {name} has completed, so no task serves its ports or routes");
        let advice = Advice::new(
            "remove its ports and routes, or deploy it as a service; see how it ended",
            format!("docker service ps {name}"),
        )
        .or_last_resort(
            "if you no longer need the job, remove it",
            "its logs",
            format!("docker service rm {name}"),
        );
        Finding::warning(FindingId::Service, text, advice)
    })
}

pub fn job_waits_for_data(state: &ClusterState, service_tasks: &ServiceTasks) -> Option<Finding> {
    let record = volume_on_down_node(state, service_tasks)?;
    let text = format!(
        "job {} waits: volume {} is on {}, which is down",
        service_tasks.service.spec.name, record.name, record.hostname
    );
    Some(Finding::warning(
        FindingId::Service,
        text,
        recovery_advice(state, &record.node_id),
    ))
}

/// Reports a task that the scheduler keeps off the volume of a duplicate of its service.
fn waits_for_duplicate(state: &ClusterState, service_tasks: &ServiceTasks) -> Option<Finding> {
    let conflict = (service_tasks.tasks.iter())
        .filter(|task| should_run(task) && task.status.state() == TaskState::Pending)
        .filter(|task| task.status.reason == ErrorReason::Duplicate)
        .find_map(|task| duplicates::conflicts(state, task).into_iter().next())?;
    Some(Finding::error(
        FindingId::VolumeDuplicate,
        conflict.problem(),
        conflict.advice(),
    ))
}

/// The volume that a waiting task is pinned to, if its node is down.
fn volume_on_down_node<'a>(
    state: &'a ClusterState,
    service_tasks: &ServiceTasks,
) -> Option<&'a VolumeRecord> {
    let waiting = service_tasks
        .tasks
        .iter()
        .filter(|task| should_run(task) && task.node_id.is_empty());
    let mut records = waiting.filter_map(|task| DataPlacement::for_task(state, task).record);
    records.find(|record| {
        let node = state.nodes.get(&record.node_id);
        node.is_some_and(|node| {
            is_down(node) && node.imported_role.is_none() && !has_open_move(state, &node.id)
        })
    })
}

/// Reports a `start-first` replacement that does not start. The service's counts do not show it, because the
/// old task still runs.
fn update_waits(name: &str, slots: &[Slot], now: Timestamp) -> Option<Finding> {
    let served = slots.iter().filter(|slot| slot.running().is_some());
    let is_stuck =
        |task: &Task| now >= start_deadline(task) || task.status.reason == ErrorReason::DatabaseInUse;
    let task = served
        .filter_map(Slot::live)
        .find(|task| task.status.state() < TaskState::Running && is_stuck(task))?;
    let error = public_error(task);
    let reason = match error.as_str() {
        "" => "a new task is still starting",
        error => error,
    };
    let text = format!("the update of service {name} waits: {reason}");
    Some(Finding::warning(
        FindingId::Update,
        text,
        advice(name, Some(task)),
    ))
}

fn update_waits_for_node(state: &ClusterState, service_tasks: &ServiceTasks) -> Option<Finding> {
    let service = Some(service_tasks.service).filter(|service| service.update_state().is_in_progress())?;
    let mut serving = service_tasks.tasks.iter().filter(|task| serves(state, task));
    let is_stuck = |task: &Task| state.outage(&task.node_id) >= Outage::Confirmed;
    let task = serving.find(|task| is_stuck(task) && !is_up_to_date(service, task, None))?;
    let node = state.name_of_node(&task.node_id);
    let part = if state.is_kept(task) {
        "agent"
    } else {
        "Docker Engine"
    };
    let text = format!(
        "the update of service {} waits for the {part} of {node}",
        service.spec.name
    );
    let advice = Advice::new(format!("get the cause and its fix on {node}"), "sudo skep doctor");
    Some(Finding::warning(FindingId::Update, text, advice))
}

fn update_failed(state: &ClusterState, service_tasks: &ServiceTasks, slots: &[Slot]) -> Option<Finding> {
    let service = service_tasks.service;
    let name = &service.spec.name;
    let status = service.update_status.as_ref()?;
    // Report only automatic rollbacks, because the user already knows about a manual one. Only an automatic
    // rollback drops the previous spec.
    let is_automatic = service.previous_spec.is_none();
    let (what, message) = match status.state() {
        _ if !service_tasks.is_long_running() => return None,
        UpdateState::Paused if is_update_done(state, service_tasks, slots) => return None,
        UpdateState::Paused => ("is paused", status.message.as_str()),
        UpdateState::RollbackPaused => ("failed, and the rollback is paused", status.message.as_str()),
        UpdateState::RollbackStarted | UpdateState::RollbackCompleted if is_automatic => {
            ("failed and was rolled back", "")
        }
        _ => return None,
    };
    let text = match last_task_error(service_tasks).as_deref().unwrap_or(message) {
        "" => format!("the update of service {name} {what}"),
        reason => format!("the update of service {name} {what}: {reason}"),
    };
    let end = state.tasks.get(&status.task_id).map(|task| task.status.state());
    let explanation = match status.state() == UpdateState::Paused && end == Some(TaskState::Complete) {
        true => "a task exited with code 0; if that is intended, use --update-failure-action continue",
        false => "fix the error of its tasks, and update it again",
    };
    let mut advice = Advice::new(explanation, format!("docker service ps --no-trunc {name}"));
    if status.state() == UpdateState::Paused && may_roll_back(state, service_tasks) {
        advice = advice.or_last_resort(
            "if the fix takes time, roll the service back",
            "the new settings",
            format!("docker service rollback --detach {name}"),
        );
    }
    Some(Finding::warning(FindingId::Update, text, advice))
}

/// Whether a paused update has reached every slot, and its tasks have ended only as intended. As in Swarm, the
/// exit of an init service pauses its update, although nothing is left to do.
fn is_update_done(state: &ClusterState, service_tasks: &ServiceTasks, slots: &[Slot]) -> bool {
    let is_new = |task: &Task| {
        let node = state.nodes.get(&task.node_id).map(|node| &**node);
        is_up_to_date(service_tasks.service, task, node)
    };
    let is_updated = |slot: &Slot| slot.running().or(slot.last()).is_some_and(is_new);
    let exits = Vec::from_iter(
        slots
            .iter()
            .filter_map(Slot::last_exit)
            .filter(|task| is_new(task)),
    );
    !service_tasks.is_server()
        && slots.iter().all(is_updated)
        && !exits.is_empty()
        && exits.into_iter().all(is_intended_exit)
}

/// Returns false if the service has no previous spec, or if its tasks show that this spec has not worked
/// either. That happens when a user updates a service whose update is paused.
fn may_roll_back(state: &ClusterState, service_tasks: &ServiceTasks) -> bool {
    let service = service_tasks.service;
    let Some(spec) = &service.previous_spec else {
        return false;
    };
    let previous = Service {
        spec: spec.clone(),
        // No task has this version, so the specs are compared.
        spec_version: u64::MAX,
        ..service.clone()
    };
    let has_spec_of = |service: &Service, task: &Task| {
        is_up_to_date(service, task, state.nodes.get(&task.node_id).map(|node| &**node))
    };
    let tasks = || service_tasks.tasks.iter().copied();
    let running = || tasks().filter(|task| serves(state, task));
    if running().any(|task| has_spec_of(&previous, task)) {
        return true;
    }
    // A task that is older than both specs shows that the previous update did not finish.
    let has_older_task = running().any(|task| !has_spec_of(service, task));
    let tried = tasks().filter(|task| task.ran_at.is_some() || task.failed_at.is_some());
    let last_try = tried
        .filter(|task| has_spec_of(&previous, task))
        .max_by_key(|task| task.meta.created_at);
    !has_older_task && last_try.is_none_or(|task| task.failed_at.is_none())
}

/// The error of the service's newest failed task, without hidden values.
fn last_task_error(service_tasks: &ServiceTasks) -> Option<String> {
    let tasks = service_tasks.tasks.iter().copied();
    let failed =
        tasks.filter(|task| !task.status.err.is_empty() && task.status.state() != TaskState::Running);
    // Prefer the error of a task that should still be running.
    let newest = failed.max_by_key(|task| (should_run(task), task.status.timestamp));
    newest.map(public_error)
}
