//! Decides what a deployment does with each service.
//!
//! An unchanged service is not updated, because an update would overwrite its previous spec, which a rollback
//! needs. A deployment is stateless, so it can be run again after an interruption.

use skep_client::docker_api::{Service, Task};
use skep_model::{MountKind, RestartCondition, ServiceId, ServiceSpec, TaskState, compose_names};
use skep_orchestrator::cron::SCHEDULE_LABEL;
use skep_orchestrator::lifecycle;
use skep_orchestrator::state::is_job;
use skep_orchestrator::volume_data::records::duplicates::is_shared;

use super::desired_stack::{Stack, StackService};
use super::progress::is_active;
use super::swarm_state::Swarm;
use super::{diff, kept_volumes};

#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    Create,
    Update {
        id: ServiceId,
        /// The version that the plan is based on. The update fails if somebody has changed the service since.
        version: u64,
        reasons: Vec<String>,
    },
    /// The service is up to date. The deployment only waits for it.
    Keep,
}

pub struct Step {
    pub service: StackService,
    pub action: Action,
    /// Whether the step only runs the deployed version again.
    pub is_rerun: bool,
}

impl Step {
    /// Plans one service. `reasons` has the changes that the spec does not show, such as a rebuilt image.
    pub fn new(mut service: StackService, existing: Option<&Service>, mut reasons: Vec<String>) -> Self {
        let Some(existing) = existing else {
            let action = Action::Create;
            return Self {
                service,
                action,
                is_rerun: false,
            };
        };
        let spec = &mut service.spec;
        reasons.splice(..0, diff::describe(&existing.spec, spec));
        let is_rerun = reasons.is_empty();
        let counts = &existing.service_status;
        let is_idle = reasons.is_empty() && !spec.labels.contains_key(SCHEDULE_LABEL);
        // Rerun an unchanged job, unless it is still running from an interrupted deployment. In that case, a
        // rerun would kill the job, possibly halfway through a database migration.
        if is_idle && is_job(spec) && counts.running_tasks == 0 {
            reasons.push("the job runs again".to_string());
        } else if is_idle && !is_job(spec) && may_give_up(spec) && counts.running_tasks < counts.desired_tasks
        {
            spec.task.force_update += 1;
            reasons.push("its stopped tasks start again".to_string());
        } else if is_idle && existing.update_status.state.is_paused() {
            reasons.push("its paused update continues".to_string());
        }
        let action = match reasons.is_empty() {
            true => Action::Keep,
            false => Action::Update {
                id: existing.id.clone(),
                version: existing.version.index,
                reasons,
            },
        };
        Self {
            service,
            action,
            is_rerun,
        }
    }

    /// Runs a script that has completed again, as `docker compose up` does.
    pub fn rerun_script(&mut self, existing: &Service, tasks: &[&Task]) {
        let has_completed = |task: &&Task| task.is_up_to_date && task.status.state == TaskState::Complete;
        let is_forced = self.service.spec.task.force_update != existing.spec.task.force_update;
        if is_forced || !lifecycle::may_complete(&existing.spec.labels) || !tasks.iter().any(has_completed) {
            return;
        }
        self.service.spec.task.force_update += 1;
        let reason = "it has exited with 0, and runs again".to_string();
        match &mut self.action {
            Action::Update { reasons, .. } => reasons.push(reason),
            action => {
                *action = Action::Update {
                    id: existing.id.clone(),
                    version: existing.version.index,
                    reasons: vec![reason],
                }
            }
        }
    }

    /// Whether this step updates a job that is still running. The step must then wait for the job to end,
    /// because any update would kill the job's current run and start a new one.
    pub fn must_wait(&self, tasks: &[&Task]) -> bool {
        let spec = &self.service.spec;
        matches!(self.action, Action::Update { .. })
            && is_job(spec)
            && !spec.labels.contains_key(SCHEDULE_LABEL)
            && tasks.iter().copied().any(is_active)
    }

    /// Returns the step's lines in the list of changes, or `None` if nothing changes.
    pub fn describe(&self) -> Option<String> {
        let spec = &self.service.spec;
        let kind = if is_job(spec) { "job" } else { "service" };
        match &self.action {
            Action::Create => Some(format!("+ {kind} {} ({})", spec.name, spec.task.container.image)),
            Action::Update { reasons, .. } => {
                Some(format!("~ {kind} {}\n    {}", spec.name, reasons.join("\n    ")))
            }
            Action::Keep => None,
        }
    }
}

/// Returns the deployed services that are neither in the stack nor in `keys`. `keys` has the project's
/// service names, without the stack's prefix.
pub fn obsolete_services<'a>(stack: &Stack, swarm: &'a Swarm, keys: &[String]) -> Vec<&'a Service> {
    let is_obsolete = |old: &&Service| {
        stack.services.iter().all(|new| new.spec.name != old.spec.name)
            && keys
                .iter()
                .all(|key| compose_names::service(&stack.name, key) != old.spec.name)
    };
    swarm.services.iter().filter(is_obsolete).collect()
}

/// Returns an error for each new service that writes to a volume of an `orphans` service, which the project no
/// longer has. The new service is probably the old one under a new name, so both would run on the same files.
pub fn orphan_conflicts(stack: &Stack, swarm: &Swarm, orphans: &[&Service]) -> Vec<String> {
    let specs = stack.services.iter().map(|service| &service.spec);
    let new = specs.filter(|spec| swarm.service(&spec.name).is_none() && !is_shared(spec));
    let conflict = |new: &ServiceSpec, old: &ServiceSpec| {
        let volume = written_volumes(new).find(|name| written_volumes(old).any(|other| other == *name))?;
        let left = kept_volumes::mounts(old).map(|mount| {
            let path = &mount.target;
            format!(
                ". The new service then starts with {path} empty: save that data first, or keep the old name"
            )
        });
        Some(format!(
            "the new service {} writes to volume {volume} of service {}, which the project no longer has. \
             Deploy with --prune, which removes that service and keeps the volume{}",
            new.name,
            old.name,
            String::from_iter(left)
        ))
    };
    let orphans = || orphans.iter().filter(|old| !is_shared(&old.spec));
    new.flat_map(|new| orphans().filter_map(move |old| conflict(new, &old.spec)))
        .collect()
}

/// The names of the volumes that the service writes to, except those that are named after the service or task.
fn written_volumes(spec: &ServiceSpec) -> impl Iterator<Item = &str> {
    let mounts = spec.task.container.mounts.iter();
    let written = mounts.filter(|mount| mount.kind() == MountKind::Volume && !mount.read_only);
    let is_own = |name: &str| {
        [".Service.", ".Task.ID", ".Task.Name"]
            .iter()
            .any(|field| name.contains(field))
    };
    written
        .map(|mount| mount.source.as_str())
        .filter(move |name| !name.is_empty() && !is_own(name))
}

/// Whether the restart policy can leave a slot without a task. [`Step::rerun_script`] handles the tasks that
/// are meant to complete.
fn may_give_up(spec: &ServiceSpec) -> bool {
    spec.task.restart.as_ref().is_some_and(|policy| {
        policy.max_attempts != 0
            || match policy.condition() {
                RestartCondition::Any => false,
                RestartCondition::OnFailure => !lifecycle::may_complete(&spec.labels),
                RestartCondition::None => true,
            }
    })
}
