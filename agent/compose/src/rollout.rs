//! Creates and updates each service as soon as its dependencies allow it, and shows the progress of all
//! services.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use skep_client::docker_api::{Service, Task};
use skep_host::say_error;
use skep_model::{NodeState, ServiceSpec, TaskState, UpdateState};
use skep_orchestrator::state::{is_job, node_name};
use skep_orchestrator::{deployment_label, labels, local_image};
use tokio::time::{Instant, sleep};

use crate::core::plan::{Action, Step};
use crate::core::progress::{Failure, Phase, Progress, lost_runs, task_error};
use crate::io::{manager, nodes};

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// A service whose deployment has started, and whose progress is being tracked.
struct Tracked {
    progress: Progress,
    phase: Phase,
    /// The last text that was printed.
    text: String,
}

impl Tracked {
    fn new(progress: Progress) -> Self {
        Self {
            progress,
            phase: Phase::Pending,
            text: String::new(),
        }
    }
}

/// The tasks and services of a stack.
pub struct Snapshot {
    pub tasks: Vec<Task>,
    pub services: Vec<Service>,
}

impl Snapshot {
    /// Reads the tasks before the services. In the other order, a rollback between the two reads would go
    /// unnoticed, and the old tasks would look like the new ones.
    pub async fn read(stack: &str) -> anyhow::Result<Self> {
        Ok(Self {
            tasks: manager::tasks(stack).await?,
            services: manager::services(stack).await?,
        })
    }

    pub fn find(&self, name: &str) -> (Option<&Service>, Vec<&Task>) {
        let service = self.services.iter().find(|service| service.spec.name == name);
        let is_of_service = |task: &&Task| service.is_some_and(|service| service.id == task.service_id);
        (service, self.tasks.iter().filter(is_of_service).collect())
    }
}

/// Runs the steps, and returns when all services are done or one has failed. `would_restore` says whether a
/// failure would now be followed by a rollback of the service with that name.
pub async fn run(
    stack: &str,
    steps: &[Step],
    timeout: Duration,
    would_restore: impl Fn(&Snapshot, &str) -> bool,
) -> anyhow::Result<()> {
    let mut tracked = BTreeMap::new();
    let result = track(stack, steps, timeout, would_restore, &mut tracked).await;
    let skipped = steps.iter().filter(|step| step.action != Action::Keep);
    let skipped = skipped.map(|step| step.service.spec.name.as_str());
    let skipped: Vec<&str> = skipped.filter(|name| !tracked.contains_key(name)).collect();
    if !skipped.is_empty() {
        say_error!("Not deployed: {}", skipped.join(", "));
    }
    result
}

async fn track<'a>(
    stack: &str,
    steps: &'a [Step],
    timeout: Duration,
    would_restore: impl Fn(&Snapshot, &str) -> bool,
    tracked: &mut BTreeMap<&'a str, Tracked>,
) -> anyhow::Result<()> {
    let start = Instant::now();
    let mut waiting = BTreeMap::new();
    loop {
        let snapshot = Snapshot::read(stack).await?;
        observe(tracked, &snapshot, start.elapsed()).await?;
        for (name, entry) in tracked.iter_mut() {
            if let (Some(service), tasks) = snapshot.find(name) {
                let rerun = rerun_lost_job(&mut entry.progress, service, &tasks);
                rerun.await.with_context(|| format!("run {name} again"))?;
            }
            if let (Some(service), tasks) = snapshot.find(name)
                && let Some(failure) = entry.progress.outage(service, &tasks, start.elapsed())
                && would_restore(&snapshot, name)
            {
                return Err(explain(&service.spec, failure).await);
            }
        }
        if tracked.len() == steps.len() && tracked.values().all(|entry| entry.phase == Phase::Done) {
            return Ok(());
        }
        let mut started = Vec::new();
        for step in steps {
            let name = step.service.spec.name.as_str();
            let mut dependencies = step.service.depends_on.iter();
            let is_due = dependencies.all(|(other, condition)| {
                tracked
                    .get(other.as_str())
                    .is_some_and(|other| other.phase.meets(*condition))
            });
            if is_due && !tracked.contains_key(name) {
                let (service, tasks) = snapshot.find(name);
                if step.must_wait(&tasks) {
                    record_wait(&mut waiting, name, start.elapsed(), timeout)?;
                    continue;
                }
                send(step).await.with_context(|| format!("deploy {name}"))?;
                let progress = Progress::new(service, &tasks, step.action != Action::Keep, timeout);
                tracked.insert(name, Tracked::new(progress));
                started.push(&step.action);
            }
        }
        // An unchanged service may be done already.
        if started.is_empty() || started.iter().any(|action| **action != Action::Keep) {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Waits until the rollbacks of the stack's services have completed, including those that the swarm began.
/// Also waits for the services that a rollback has `created`.
pub async fn wait_for_rollbacks(stack: &str, created: &[&str], timeout: Duration) -> anyhow::Result<()> {
    let start = Instant::now();
    let first = Snapshot::read(stack).await?;
    let mut tracked = BTreeMap::new();
    for service in &first.services {
        let name = service.spec.name.as_str();
        let is_rolling_back = matches!(
            service.update_status.state,
            UpdateState::RollbackStarted | UpdateState::RollbackPaused
        );
        if is_rolling_back || created.contains(&name) {
            let progress = Progress::new(Some(service), &first.find(name).1, false, timeout);
            tracked.insert(name, Tracked::new(progress));
        }
    }
    while tracked.values().any(|entry| entry.phase != Phase::Done) {
        sleep(POLL_INTERVAL).await;
        observe(&mut tracked, &Snapshot::read(stack).await?, start.elapsed()).await?;
    }
    Ok(())
}

/// Updates and prints the progress of the tracked services. Fails if one of them has failed.
async fn observe(
    tracked: &mut BTreeMap<&str, Tracked>,
    snapshot: &Snapshot,
    now: Duration,
) -> anyhow::Result<()> {
    for (name, entry) in tracked.iter_mut().filter(|(_, entry)| entry.phase != Phase::Done) {
        let (service, tasks) = snapshot.find(name);
        let service = service.with_context(|| format!("service {name} was removed"))?;
        let (phase, text) = match entry.progress.observe(service, &tasks, now) {
            Ok(status) => status,
            Err(failure) => return Err(explain(&service.spec, failure).await),
        };
        if text != entry.text {
            say_error!("{name}: {text}");
        }
        entry.phase = phase;
        entry.text = text;
    }
    Ok(())
}

/// Runs a job again if it has lost its node. The swarm does not, because the job's restart condition is `none`.
async fn rerun_lost_job(progress: &mut Progress, service: &Service, tasks: &[&Task]) -> anyhow::Result<()> {
    if lost_runs(service, tasks).next().is_none() {
        return Ok(());
    }
    let nodes = nodes::read().await?;
    let live = nodes.iter().filter(|node| node.state() != NodeState::Down);
    let Some(task) = progress.due_rerun(service, tasks, &live.map(|node| node.id.clone()).collect()) else {
        return Ok(());
    };
    let node = nodes.iter().find(|node| node.id == task.node_id);
    let node = node.map_or(task.node_id.as_str(), node_name);
    say_error!(
        "{}: its node {node} is down or drained, so the job runs again",
        service.spec.name
    );
    progress.note_rerun();
    update_in_deployment(service, service.spec.clone()).await
}

/// Updates the service as a further step of its deployment, so that a rollback still undoes all of it.
async fn update_in_deployment(service: &Service, mut spec: ServiceSpec) -> anyhow::Result<()> {
    if let Some(number) = deployment_label::number(&spec) {
        deployment_label::set(&mut spec, number, service.version.index);
    }
    manager::put_service(&spec, Some((&service.id, service.version.index)), None)
        .await
        .map(drop)
}

/// Records when a job's update began to wait for an earlier run. Fails if the wait reaches `timeout`.
fn record_wait<'a>(
    waiting: &mut BTreeMap<&'a str, Duration>,
    name: &'a str,
    now: Duration,
    timeout: Duration,
) -> anyhow::Result<()> {
    let since = *waiting.entry(name).or_insert_with(|| {
        say_error!("{name}: waiting for its earlier run to end");
        now
    });
    ensure!(
        now.saturating_sub(since) < timeout,
        "{name}: its earlier run has not ended after {} s (--timeout). \
        Deploy again later, or stop it with 'docker service rm {name}'",
        timeout.as_secs()
    );
    Ok(())
}

async fn send(step: &Step) -> anyhow::Result<()> {
    let spec = &step.service.spec;
    let (verb, existing) = match &step.action {
        Action::Create => ("creating", None),
        Action::Update { id, version, .. } => ("updating", Some((id, *version))),
        Action::Keep => return Ok(()),
    };
    match labels::flag(&spec.labels, local_image::LABEL) {
        Some(true) => say_error!("{}: copying the image, and {verb}", spec.name),
        _ => say_error!("{}: {verb}", spec.name),
    }
    for warning in manager::put_service(spec, existing, spec.task.container.registry_auth.as_deref()).await? {
        say_error!("warning: {}: {warning}", spec.name);
    }
    Ok(())
}

/// Builds the error for a failed service, with the failing task's error and the end of its log.
async fn explain(spec: &ServiceSpec, failure: Failure) -> anyhow::Error {
    let mut text = format!("{}: {}", spec.name, failure.reason);
    if let Some(task) = &failure.task {
        text += &format!("\ntask {}: {}", task.id, describe_task_error(task).await);
        match nodes::read().await {
            Ok(nodes) => {
                let node = nodes.iter().find(|node| node.id == task.node_id);
                text.extend(node.map(|node| format!("\nnode: {}", node_name(node))));
            }
            Err(error) => text += &format!("\ncannot read its node: {error:#}"),
        }
    }
    // A rejected or unscheduled task has no container, and so no log.
    if let Some(task) = failure
        .task
        .filter(|task| task.status.state != TaskState::Rejected && !task.node_id.is_empty())
    {
        match manager::log_tail(&task, spec.task.container.tty).await {
            Ok(log) => text.extend(log.lines().map(|line| format!("\n  | {line}"))),
            Err(error) => text += &format!("\ncannot read its log: {error:#}"),
        }
    }
    anyhow!("{text}\nSee 'skep explain {}'.", spec.name)
}

/// Returns the task's error. A task without one is read again, because [`Snapshot::read`] reads the tasks
/// first, and the task may have failed just afterwards.
async fn describe_task_error(task: &Task) -> String {
    if !task.status.err.is_empty() {
        return task.status.err.clone();
    }
    match manager::task(&task.id).await {
        Ok(current) => task_error(&current).to_string(),
        Err(error) => format!("{}\ncannot read its current state: {error:#}", task_error(task)),
    }
}

/// Removes the constraints that pinned services to their existing volumes, because they would block a later
/// volume move. The update restarts no task. A job keeps its constraint until its next run.
pub async fn remove_volume_pins(stack: &str, steps: &[Step]) -> anyhow::Result<()> {
    for step in steps.iter().filter(|step| !is_job(&step.service.spec)) {
        let Some(pin) = &step.service.volume_pin else {
            continue;
        };
        let name = &step.service.spec.name;
        let unrecorded = manager::unrecorded_volumes().await?.volumes;
        let mut mounts = step.service.spec.task.container.mounts.iter();
        if mounts.any(|mount| unrecorded.iter().any(|volume| volume.name == mount.source)) {
            continue;
        }
        let services = manager::services(stack).await?;
        let service = services.iter().find(|service| service.spec.name == *name);
        let service = service.with_context(|| format!("service {name} was removed"))?;
        // Edit the spec that was just fetched, not the one that this command deployed. Somebody may have
        // changed the service during the rollout.
        if let Some(spec) = without_constraint(&service.spec, pin) {
            update_in_deployment(service, spec).await?;
        }
    }
    Ok(())
}

/// Returns the spec without the constraint, or `None` if the spec does not have it.
fn without_constraint(spec: &ServiceSpec, constraint: &str) -> Option<ServiceSpec> {
    let mut spec = spec.clone();
    let constraints = &mut spec.task.placement.as_mut()?.constraints;
    let index = constraints.iter().position(|other| other == constraint)?;
    constraints.remove(index);
    Some(spec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_pin_is_removed() {
        let pin = "node.hostname==a";
        let mut edited = ServiceSpec::default();
        edited.task.placement.get_or_insert_default().constraints = vec!["node.role==worker".to_string()];
        let mut pinned = edited.clone();
        pinned
            .task
            .placement
            .get_or_insert_default()
            .constraints
            .insert(0, pin.to_string());
        assert_eq!(without_constraint(&edited, pin), None);
        assert_eq!(without_constraint(&pinned, pin), Some(edited));
    }

    #[test]
    fn the_wait_for_an_earlier_run_times_out() {
        let mut waiting = BTreeMap::new();
        let timeout = Duration::from_secs(600);
        for (seconds, is_ok) in [(100, true), (699, true), (700, false)] {
            let result = record_wait(&mut waiting, "job", Duration::from_secs(seconds), timeout);
            assert_eq!(result.is_ok(), is_ok, "{seconds}");
        }
    }
}
