//! Migrates the task history that the planners need. The history shows which node has each slot's data, and
//! which tasks have ended permanently. Without it, a database could start on an empty volume, and a finished
//! job would run again.

use anyhow::bail;
use ring::digest::{SHA256, digest};
use skep_migrate_common::loss::Loss;
use skep_model::id::object_id;
use skep_model::*;
use skep_orchestrator::placement_labels::has_local_data;
use skep_orchestrator::state::{is_global, is_job, replicas_of};

use super::builder::Builder;
use crate::core::docker_tasks;
use crate::core::service_requirements::{has_host_data, restart_condition};
use crate::core::swarmkit::{OldService, OldSwarm, OldTask};

impl Builder<'_> {
    /// Imports the service's task history. Adds the tasks that must start on their old nodes to `pins`, even
    /// if an error is returned.
    pub(super) fn import_history(
        &mut self,
        service: &OldService,
        pins: &mut Vec<ImportPin>,
    ) -> anyhow::Result<()> {
        let spec = &service.spec;
        let mut ended = 0;
        let mut result = Ok(());
        for slot_tasks in tasks_by_slot(&self.old.tasks, service) {
            if let Some(task) = final_task(spec, &slot_tasks) {
                ended += 1;
                result = result.and(self.record(service, task, task.status.clone()).map(drop));
                continue;
            }
            if is_job(spec) {
                let text = format!(
                    "{}: a task of this job has not finished, and starts again",
                    self.title(&service.id)
                );
                self.notes.add_uncertainty(Loss::Jobs, text);
            }
            let Some(task) = task_with_latest_data(&slot_tasks) else {
                continue;
            };
            let is_pinned = self.pinned_tasks.contains(&task.id);
            if is_pinned {
                pins.push(ImportPin {
                    slot: task.slot,
                    node_id: task.node_id.clone(),
                    is_optional: !has_host_data(spec) || self.options.no_affinity.contains(&spec.name),
                });
            }
            if (is_pinned || has_local_data(&spec.task)) && !is_job(spec) && !is_global(spec) {
                result = result.and(self.record_stopped(service, task));
            }
        }
        if ended > 0 && !is_job(spec) {
            self.notes.differences.push(format!(
                "{}: {ended} of its tasks had ended, and by its restart policy they do not start again",
                self.title(&service.id)
            ));
        }
        result
    }

    /// Records that the task ran and was stopped, and creates its successor. The successor inherits the node
    /// with the data. The planner cannot be left to create the successor, because it creates none if the
    /// restart policy is `none`.
    fn record_stopped(&mut self, service: &OldService, task: &OldTask) -> anyhow::Result<()> {
        if !self.state.nodes.contains_key(&task.node_id) {
            bail!(
                "the node {} with their data was removed from the swarm",
                task.node_id
            );
        }
        let stopped = TaskStatus {
            state: TaskState::Shutdown.into(),
            timestamp: self.now,
            message: "ran in Docker Swarm".to_string(),
            ..TaskStatus::default()
        };
        let id = self.record(service, task, stopped)?;
        self.plan(vec![TaskAction::Create(create_task(
            service,
            task,
            derive_id(&id),
        ))])
    }

    /// Records that the task ran on its node, and ended with `status`. Returns the task's new id.
    fn record(
        &mut self,
        service: &OldService,
        task: &OldTask,
        mut status: TaskStatus,
    ) -> anyhow::Result<TaskId> {
        // Use a new task id, because the old container still has the old id in its name and labels.
        let id = derive_id(&task.id);
        let create = create_task(service, task, id.clone());
        let node_id = match self.state.nodes.contains_key(&task.node_id) {
            true => task.node_id.clone(),
            false if create.node_id.is_empty() => self.options.node_id.clone(),
            false => return Ok(id),
        };
        let assign = AssignTask {
            id: id.clone(),
            node_id: node_id.clone(),
            generic: Vec::new(),
        };
        self.pin_for_history(&service.id, task.slot, &node_id);
        self.plan(vec![TaskAction::Create(create), TaskAction::Assign(assign)])?;
        // Only the tasks that Skep starts have a start-up period.
        if let Some(mut recorded) = self.state.tasks.edit(&id) {
            recorded.startup_until = None;
        }
        let running = TaskStatus {
            state: TaskState::Running.into(),
            ..TaskStatus::default()
        };
        self.report(&node_id, &id, running)?;
        if status.state() == TaskState::Shutdown {
            self.plan(vec![TaskAction::SetDesiredState(SetDesiredState {
                id: id.clone(),
                desired_state: TaskState::Shutdown.into(),
            })])?;
        }
        if let Some(container) = &mut status.container {
            container.container_id.clear();
        }
        self.report(&node_id, &id, status)?;
        // Check that the task is now recorded as having run. The commands above return no error if a change
        // cannot be applied: they skip it.
        match self.state.tasks.get(&id) {
            Some(task) if task.ran_at.is_some() => Ok(id),
            Some(task) => bail!("{}", task.status.err),
            None => bail!("slot {} is taken", task.slot),
        }
    }

    /// Pins the slot while its history is recorded. Otherwise its tasks would follow a volume of the same name
    /// that another service has on another node, and leave their own data.
    fn pin_for_history(&mut self, service_id: &ServiceId, slot: u64, node_id: &NodeId) {
        if let Some(mut service) = self.state.services.edit(service_id) {
            service.import.get_or_insert_default().pins = vec![ImportPin {
                slot,
                node_id: node_id.clone(),
                is_optional: false,
            }];
        }
    }

    fn plan(&mut self, actions: Vec<TaskAction>) -> anyhow::Result<()> {
        let steps = actions
            .into_iter()
            .map(|action| TaskStep { action: Some(action) });
        self.apply(Change::PlanTasks(PlanTasks {
            steps: steps.collect(),
        }))
    }

    fn report(&mut self, node_id: &NodeId, task_id: &TaskId, status: TaskStatus) -> anyhow::Result<()> {
        let task_id = task_id.clone();
        self.apply(Change::ReportTasks(ReportTasks {
            node_id: node_id.clone(),
            reports: vec![TaskReport { task_id, status }],
        }))
    }
}

/// Returns the task that ran last in each slot that gets a new task.
pub(super) fn latest_tasks<'a>(
    old: &'a OldSwarm,
    service: &'a OldService,
) -> impl Iterator<Item = &'a OldTask> {
    let slots = tasks_by_slot(&old.tasks, service).into_iter();
    let unfinished = slots.filter(|slot_tasks| final_task(&service.spec, slot_tasks).is_none());
    unfinished.filter_map(|slot_tasks| task_with_latest_data(&slot_tasks))
}

/// Returns the tasks of each slot that the service keeps, from oldest to newest.
fn tasks_by_slot<'a>(tasks: &'a [OldTask], service: &OldService) -> Vec<Vec<&'a OldTask>> {
    let mut slots = docker_tasks::slots(tasks, service);
    if let Some(ServiceMode::Replicated(_)) = service.spec.mode {
        // Swarm also keeps the history of slots that it no longer uses. Keep only one slot per replica, and
        // prefer the slots that are still in use.
        slots.sort_by_key(|slot_tasks| !slot_tasks.iter().any(|task| task.is_desired()));
        slots.truncate(usize::try_from(replicas_of(&service.spec)).unwrap_or(usize::MAX));
    }
    slots
}

/// Returns the slot's newest task if it has ended and will not be replaced. After a failed update with
/// `start-first`, an older task may still run.
fn final_task<'a>(spec: &ServiceSpec, slot_tasks: &[&'a OldTask]) -> Option<&'a OldTask> {
    let newest = *slot_tasks.last()?;
    let is_final = match (newest.status.state(), restart_condition(spec)) {
        (TaskState::Complete, condition) => is_job(spec) || condition != RestartCondition::Any,
        (TaskState::Failed, condition) => condition == RestartCondition::None,
        _ => false,
    };
    (is_final && !slot_tasks.iter().any(|task| task.is_running())).then_some(newest)
}

/// Returns the slot's task whose node has the newest data: the running task, or else the last one that ran.
fn task_with_latest_data<'a>(slot_tasks: &[&'a OldTask]) -> Option<&'a OldTask> {
    let ran = slot_tasks.iter().copied().filter(|task| task.has_run());
    ran.max_by_key(|task| (task.is_running(), task.is_desired(), task.created_at))
}

fn create_task(service: &OldService, task: &OldTask, id: TaskId) -> CreateTask {
    let node_id = is_global(&service.spec).then(|| task.node_id.clone());
    CreateTask {
        id,
        service_id: service.id.clone(),
        slot: task.slot,
        node_id: node_id.unwrap_or_default(),
        desired_state: TaskState::Running.into(),
        ..CreateTask::default()
    }
}

/// Derives a new task id deterministically from `id`.
fn derive_id(id: &TaskId) -> TaskId {
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&digest(&SHA256, id.as_bytes()).as_ref()[..16]);
    object_id(bytes).into()
}
