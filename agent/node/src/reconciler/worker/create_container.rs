//! Creates a task's container: prepares its volumes, writes its secrets and configs, and chooses its dynamic
//! host ports. Adopts a container that an interrupted attempt has left behind.

use std::time::Duration;

use skep_common::blocking::in_place;
use skep_docker::core::secret_files::{self, SecretFileError};
use skep_docker::engine::create::{self, NodeContext, create_params, template_values};
use skep_docker::engine::{EngineError, builtin_images};
use skep_docker::task_files::FileMount;
use skep_host::error_format::chain;
use skep_model::desired_state::DesiredState;
use skep_model::{TaskAssignment, TaskId};
use skep_template::spec::expand_spec;

use super::{Outcome, Worker, reject_or_retry, rejected, retry, wait_or_reject};
use crate::io::dynamic_ports;

/// A create that takes longer than this is reported as slow, and is abandoned if its task should stop. The
/// Engine may finish an abandoned create, but that container never starts.
const SLOW_CREATE: Duration = Duration::from_secs(60);

impl Worker {
    /// Creates the task's container.
    pub(super) async fn create(&self, task_id: &TaskId, desired: &DesiredState) -> Result<Outcome, Outcome> {
        let Some(mut task) = desired.task(task_id).cloned() else {
            return Err(Outcome::Retry {
                reason: "the task is gone".into(),
            });
        };
        create::check(&task, &self.base_context(desired)).map_err(|error| rejected(error.to_string()))?;
        let warning = self.fetch_image(&task).await?;
        // Prepare the volumes first, because Docker copies the image's files into an empty volume when it
        // creates the container.
        self.prepare_volumes(task_id).await?;
        // The permit is taken after the pull, so that a slow registry does not delay tasks whose image is
        // present.
        let _permit = self.limiter.acquire_for_create().await;
        let _call = self.track_call()?;
        let mut context = self.base_context(desired);
        if desired
            .assignments
            .swarm
            .as_ref()
            .is_some_and(|swarm| swarm.rotates_logs)
            && self.channels.has_data_plane
        {
            context.log_defaults = in_place(|| self.engine.log_defaults());
        }
        self.add_networks(&mut context, &task, desired).await?;
        context.files = self.write_secrets_and_configs(&task, desired, &context)?;
        let chosen = dynamic_ports::allocate(&mut task.ports)
            .map_err(|error| rejected(format!("choose a free host port: {error}")))?
            .map(|ports| (create::label::DYNAMIC_PORTS.to_string(), ports));
        let mut creation = create_params(&task, &context).map_err(|error| rejected(error.to_string()))?;
        creation.body.labels.get_or_insert_default().extend(chosen);
        if builtin_images::is_builtin(&task.spec.container.image)
            && let Err(error) = builtin_images::add_mounts(&mut creation, &self.gateway)
        {
            return Err(rejected(format!("mount the task's program: {error:#}")));
        }
        let mounts = &task.spec.container.mounts;
        self.engine
            .mark_data_elsewhere(mounts, &mut creation)
            .await
            .map_err(reject_or_retry)?;
        let mut mounts = task.spec.container.mounts.iter();
        if mounts.any(|mount| mount.is_local_volume() && !mount.read_only) {
            let assignments = self.channels.desired.borrow().assignments.clone();
            self.nested
                .add_mounts(&assignments, &mut creation, &self.files.mounts_directory(task_id))
                .await
                .map_err(wait_or_reject)?;
        }
        let cancelled = async {
            tokio::time::sleep(SLOW_CREATE).await;
            self.slow_creates.lock().insert(task_id.clone());
            self.wait_until_cancelled(task_id).await;
        };
        let created = tokio::select! {
            created = self.engine.create(creation) => Some(created),
            () = cancelled => None,
        };
        self.slow_creates.lock().remove(task_id);
        let container_id = match created {
            None => Err(Outcome::Inspect(task.name(&desired.node_id))),
            Some(Err(error)) if error.status() == Some(409) => {
                self.handle_name_conflict(&task, desired, error).await
            }
            Some(created) => created.map_err(reject_or_retry),
        }?;
        Ok(Outcome::Created {
            container_id,
            warning,
        })
    }

    /// Makes sure that the task's volumes have the data that the managers expect.
    pub(super) async fn prepare_volumes(&self, task_id: &TaskId) -> Result<(), Outcome> {
        let desired = self.channels.desired.borrow().clone();
        let Some(task) = desired
            .task(task_id)
            .filter(|task| !task.spec.container.mounts.is_empty())
        else {
            return Ok(());
        };
        let context = self.base_context(&desired);
        let name = task.name(&desired.node_id);
        let spec = expand_spec(&task.spec.container, &template_values(task, &context, &name));
        let mounts = spec.map_err(|error| rejected(error.to_string()))?.mounts;
        tokio::select! {
            biased;
            prepared = self.volumes.prepare(&desired.assignments, task_id, &mounts) => {
                prepared.map_err(|error| Outcome::Retry { reason: error.text })
            }
            () = self.wait_until_cancelled(task_id) => Err(Outcome::Inspect(name)),
        }
    }

    /// Handles a name conflict. A container from an earlier, interrupted create of this task is adopted.
    async fn handle_name_conflict(
        &self,
        task: &TaskAssignment,
        desired: &DesiredState,
        error: EngineError,
    ) -> Result<String, Outcome> {
        match self.engine.container(&task.name(&desired.node_id)).await {
            Ok(Some(container)) if container.task_id == task.id => Ok(container.id),
            Ok(Some(_)) => Err(rejected(error.to_string())),
            // The Engine reserves the name first, and may still be carrying out a create that has timed out.
            Ok(None) => Err(retry(&error)),
            Err(second) => Err(retry(&second)),
        }
    }

    /// The node's settings that apply to every task.
    fn base_context(&self, desired: &DesiredState) -> NodeContext {
        let description = self.channels.description.borrow().clone().unwrap_or_default();
        let platform = description.platform.unwrap_or_default();
        NodeContext {
            node_id: desired.node_id.clone(),
            os: platform.os,
            architecture: platform.architecture,
            api_minor: self.engine.api_minor(),
            sockets: self.sockets.clone(),
            ..NodeContext::default()
        }
    }

    /// Writes the task's secrets and configs where the container can read them.
    fn write_secrets_and_configs(
        &self,
        task: &TaskAssignment,
        desired: &DesiredState,
        context: &NodeContext,
    ) -> Result<Vec<FileMount>, Outcome> {
        let name = task.name(&context.node_id);
        let written = match secret_files::files(task, desired, &template_values(task, context, &name)) {
            Ok(written) => written,
            Err(SecretFileError::Missing { .. }) if !desired.complete => {
                return Err(Outcome::Retry {
                    reason:
                        "only managers know the task's secrets and configs, and none has been reached yet"
                            .into(),
                });
            }
            Err(error) => return Err(rejected(error.to_string())),
        };
        let placed = in_place(|| self.files.write(&task.id, &written, self.engine.remap()));
        placed.map_err(|error| rejected(chain(&error)))
    }
}
