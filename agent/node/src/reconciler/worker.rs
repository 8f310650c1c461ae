//! Carries out one step of a task: pull the image, create, start, wait for an open port, drain, stop or
//! remove. Decides which errors reject the task ("No such image") and which are retried. Also decides when to
//! pull an image again, and sets the default `--stop-grace-period`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_common::blocking::{blocking, in_place};
use skep_docker::core::autostart::NOT_UP;
use skep_docker::core::secret_files::{self, SecretFileError};
use skep_docker::engine::create::{self, NodeContext, create_params, template_values};
use skep_docker::engine::shared_pulls::Pulls;
use skep_docker::engine::{Engine, EngineError, builtin_images, image};
use skep_docker::gateway_files::GatewayFiles;
use skep_docker::task_files::{FileMount, TaskFiles};
use skep_host::error_format::chain;
use skep_model::desired_state::DesiredState;
use skep_model::{
    NetworkAttachment, NetworkId, NodeId, Protocol, TaskAssignment, TaskId, TaskState, predefined_name,
};
use skep_network::Network;
use skep_network::io::nft;
use skep_orchestrator::docker_socket::Sockets;
use skep_orchestrator::network::port_limit::is_dynamic;
use skep_orchestrator::template::spec::expand_spec;
use skep_volume::FetchImage;
use skep_volume::identity::prepare::{Preparer, blocking_restore};
use tokio::sync::Mutex;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::call_limiter::CallLimiter;
use super::channels::Channels;
use super::etc_files::{self, HostsError};
use crate::core::condition::Component;
use crate::core::plan::{Action, LISTEN_DEADLINE_MS, Millis};
use crate::images::ImageFetcher;
use crate::io::{dynamic_ports, sockets};

/// Swarm's default of `--stop-grace-period`.
const DEFAULT_STOP_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// How long a container's start waits for the data plane to apply the task's assignments. After this time the
/// container starts anyway, and the eBPF tables follow later.
const DATA_PLANE_TIMEOUT: Duration = Duration::from_secs(3);

/// Docker's error if another container on the node already has the IP address (moby
/// daemon/libnetwork/ipamapi). The managers reuse a task's address as soon as the task has ended, while the
/// Engine may still be tearing down its network. (The error for a port in use is lower case:
/// `address already in use`.)
pub(super) const ADDRESS_IN_USE: &str = "Address already in use";

/// How often a container's sockets are polled.
const LISTEN_POLL_INTERVAL: Duration = Duration::from_millis(20);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(40);

/// The result of an action.
#[derive(Debug)]
pub enum Outcome {
    /// The action is done or no longer needed. The container with this id or name must be inspected.
    Inspect(String),
    /// The task has ended with this status.
    Ended {
        state: TaskState,
        message: &'static str,
        err: String,
    },
    /// The task is listening, or the wait for its port has timed out.
    Listening,
    /// The task has no connections left, or its drain time is over.
    Drained,
    /// The gateway's container is on these networks.
    Connected(BTreeSet<NetworkId>),
    /// The Engine or the network did not respond. The action is retried after a backoff.
    Retry { reason: String },
}

pub struct Worker {
    pub engine: Engine,
    pub files: TaskFiles,
    pub sockets: Sockets,
    pub channels: Channels,
    pub limiter: CallLimiter,
    pub pulls: Pulls,
    pub images: ImageFetcher,
    pub volumes: Preparer,
    /// Whether the Engine may have built-in images: those of `skep test` and of the gateway.
    pub may_have_builtin_images: Mutex<bool>,
    pub gateway: GatewayFiles,
    /// The create and start calls in flight. A node that leaves its swarm waits for them, so that its cleanup
    /// misses no container.
    pub calls: TaskTracker,
}

impl Worker {
    /// This node's network, once it is up.
    pub fn network(&self) -> Option<Arc<Network>> {
        self.channels.network.borrow().clone()
    }

    pub async fn perform(&self, action: Action, desired: &DesiredState) -> Outcome {
        match action {
            Action::Report { task_id, .. } => Outcome::Inspect(task_id.into()),
            Action::Create { task_id } => self.create(&task_id, desired).await,
            Action::Start {
                task_id,
                container_id,
            } => self.start(&task_id, container_id).await,
            Action::Connect {
                task_id,
                container_id,
            } => self.connect(&task_id, &container_id, desired).await,
            Action::AwaitListening { task_id, pid } => self.await_listening(&task_id, pid).await,
            Action::Drain {
                task_id,
                pid,
                remaining: left,
            } => self.drain(&task_id, pid, left).await,
            Action::Stop {
                task_id,
                container_id,
            } => self.stop(&task_id, container_id, desired).await,
            Action::Remove { container_id, .. } => self.remove(container_id).await,
        }
    }

    async fn create(&self, task_id: &TaskId, desired: &DesiredState) -> Outcome {
        let Some(mut task) = desired.task(task_id).cloned() else {
            return Outcome::Retry {
                reason: "the task is gone".into(),
            };
        };
        if let Err(error) = create::check(&task, &self.base_context(desired)) {
            return rejected(error.to_string());
        }
        if let Err(outcome) = self.fetch_image(&task).await {
            return outcome;
        }
        // Prepare the volumes first, because Docker copies the image's files into an empty volume when it
        // creates the container.
        if let Err(outcome) = self.prepare_volumes(task_id).await {
            return outcome;
        }
        // The permit is taken after the pull, so that a slow registry does not delay tasks whose image is
        // present.
        let _permit = self.limiter.acquire_for_create().await;
        let _call = match self.track_call() {
            Ok(call) => call,
            Err(outcome) => return outcome,
        };
        let mut context = match self.context(&task, desired).await {
            Ok(context) => context,
            Err(outcome) => return outcome,
        };
        match self.write_secrets_and_configs(&task, desired, &context).await {
            Ok(files) => context.files = files,
            Err(outcome) => return outcome,
        }
        let chosen = match dynamic_ports::allocate(&mut task.ports) {
            Ok(chosen) => chosen.map(|ports| (create::label::DYNAMIC_PORTS.to_string(), ports)),
            Err(error) => return rejected(format!("choose a free host port: {error}")),
        };
        let mut creation = match create_params(&task, &context) {
            Ok(creation) => creation,
            Err(error) => return rejected(error.to_string()),
        };
        creation.body.labels.get_or_insert_default().extend(chosen);
        if builtin_images::is_builtin(&task.spec.container.image)
            && let Err(error) = builtin_images::add_mounts(&mut creation, &self.gateway)
        {
            return rejected(format!("find the program of this agent: {error}"));
        }
        let mounts = &task.spec.container.mounts;
        if let Err(error) = self.engine.mark_data_elsewhere(mounts, &mut creation).await {
            return engine_error_outcome(error, rejected);
        }
        match self.engine.create(creation).await {
            Ok(id) => Outcome::Inspect(id),
            Err(error) if error.status() == Some(409) => {
                self.handle_name_conflict(&task, desired, error).await
            }
            Err(error) => engine_error_outcome(error, rejected),
        }
    }

    /// Makes sure that the task's volumes have the data that the managers expect.
    async fn prepare_volumes(&self, task_id: &TaskId) -> Result<(), Outcome> {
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
                prepared.map_err(|reason| Outcome::Retry { reason })
            }
            () = self.wait_until_cancelled(task_id) => Err(Outcome::Inspect(name)),
        }
    }

    /// Returns a token to hold while the Engine creates or starts a container. Fails once the shutdown has
    /// begun.
    fn track_call(&self) -> Result<TaskTrackerToken, Outcome> {
        let call = self.calls.token();
        if self.channels.shutdown.is_cancelled() {
            let reason = "the agent stops, or its node leaves the swarm".into();
            return Err(Outcome::Retry { reason });
        }
        Ok(call)
    }

    /// Pulls the task's image. A failed pull is an error only if the image is missing. The pull is cancelled
    /// if the task is no longer desired.
    async fn fetch_image(&self, task: &TaskAssignment) -> Result<(), Outcome> {
        let spec = &task.spec.container;
        let present = self
            .engine
            .has_image(spec.engine_image())
            .await
            .map_err(|e| engine_error_outcome(e, rejected))?;
        if present && (spec.local_image.is_some() || image::is_pinned(&spec.image)) {
            return Ok(());
        }
        if let Some(local) = &spec.local_image {
            return tokio::select! {
                fetched = self.images.fetch(&spec.image, local) => fetched.map_err(rejected),
                () = self.wait_until_cancelled(&task.id) => Err(Outcome::Inspect(task.name(&self.node_id()))),
            };
        }
        if builtin_images::is_builtin(&spec.image) {
            return self.ensure_builtin_image(&spec.image).await;
        }
        let auth = spec.registry_auth.as_deref();
        let pulled = tokio::select! {
            pulled = self.pulls.pull(&self.engine, &spec.image, auth, present) => pulled,
            () = self.wait_until_cancelled(&task.id) => return Err(Outcome::Inspect(task.name(&self.node_id()))),
        };
        let reason = match pulled.as_ref().map_err(AsRef::as_ref) {
            Err(EngineError::Refused { message, .. }) if !present => message.clone(),
            Err(EngineError::Timeout { seconds, .. }) if !present => {
                format!("the pull made no progress for {seconds} s")
            }
            _ => return Ok(()),
        };
        let name = image::with_tag(&spec.image);
        Err(rejected(format!("No such image: {name} ({reason})")))
    }

    fn node_id(&self) -> NodeId {
        self.channels.desired.borrow().node_id.clone()
    }

    /// Waits until the task should stop or is gone.
    async fn wait_until_cancelled(&self, task_id: &TaskId) {
        let leaving = |task: Option<&TaskAssignment>| task.is_none_or(|t| t.should_stop());
        let mut desired = self.channels.desired.clone();
        if desired.wait_for(|d| leaving(d.task(task_id))).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Handles a name conflict. A container from an earlier, interrupted create of this task is adopted.
    async fn handle_name_conflict(
        &self,
        task: &TaskAssignment,
        desired: &DesiredState,
        error: EngineError,
    ) -> Outcome {
        match self.engine.container(&task.name(&desired.node_id)).await {
            Ok(Some(container)) if container.task_id == task.id => Outcome::Inspect(container.id),
            Ok(_) => rejected(error.to_string()),
            Err(second) => Outcome::Retry {
                reason: chain(&second),
            },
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

    async fn context(&self, task: &TaskAssignment, desired: &DesiredState) -> Result<NodeContext, Outcome> {
        let mut context = self.base_context(desired);
        if task.networks.is_empty() || !self.channels.has_data_plane {
            // The task uses the Engine's default bridge, as in Swarm.
            return Ok(context);
        }
        if let Some(text) = network_conflict(task, desired) {
            return Err(rejected(text));
        }
        let predefined = task.networks.iter().map(|n| predefined_name(&n.network_id));
        if let Some(predefined) = predefined.collect::<Option<Vec<_>>>() {
            context.networks = predefined
                .into_iter()
                .map(|name| (name.to_string(), None))
                .collect();
            return Ok(context);
        }
        let Some(network) = self.network() else {
            return Err(self.network_unavailable());
        };
        tokio::select! {
            () = wait_for_data_plane(&network, desired.index) => {}
            () = self.channels.shutdown.cancelled() => {}
        }
        for attachment in &task.networks {
            if let Some(name) = predefined_name(&attachment.network_id) {
                context.networks.push((name.to_string(), None));
                continue;
            }
            let engine_id = self.ensure_local_network(&network, attachment, desired).await?;
            context.networks.push((engine_id, Some(attachment.clone())));
        }
        if task.networks.iter().all(|network| network.addresses.is_empty()) {
            // The task is on no overlay network, so it cannot reach the node's DNS.
            return Ok(context);
        }
        let dir = self.files.directory(&task.id);
        let files = in_place(|| etc_files::create(&dir, task, &desired.assignments, self.engine.remap()));
        context.etc_files = files.map_err(|error| rejected(chain(&error)))?;
        // A container can query Docker's resolver directly. By default, that resolver may forward queries
        // from the host's namespace, which bypasses egress rules. Make it forward to Skep's resolver instead.
        if !task.needs_docker_resolver() && !task.routes_own_dns() {
            context.docker_upstream = Some(skep_network::core::constants::RESOLVER);
        }
        Ok(context)
    }

    /// Returns the Engine's id of one of the task's networks, and creates the local network if needed.
    async fn ensure_local_network(
        &self,
        network: &Network,
        attachment: &NetworkAttachment,
        desired: &DesiredState,
    ) -> Result<String, Outcome> {
        let Some(assignment) = desired.assignments.networks.get(&attachment.network_id) else {
            return Err(rejected(format!("network {} not found", attachment.network_id)));
        };
        match network.ensure_local_network(assignment).await {
            Ok(id) => Ok(id),
            Err(error) if error.is_transient() => Err(Outcome::Retry {
                reason: chain(&error),
            }),
            Err(error) => Err(self.local_network_failed(chain(&error)).await),
        }
    }

    /// Returns the outcome for a task while the node's network is not up. The task waits if the network is
    /// still starting. If the start has failed, the task is rejected so that it can run on another node.
    fn network_unavailable(&self) -> Outcome {
        match self.channels.reporter.problem(Component::NetworkStart) {
            None => Outcome::Retry {
                reason: format!("{NOT_UP} yet"),
            },
            Some(error) => rejected(format!("{NOT_UP}: {error}")),
        }
    }

    /// Writes the task's secrets and configs where the container can read them.
    async fn write_secrets_and_configs(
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
        let files = self.files.clone();
        let task_id = task.id.clone();
        let remap = self.engine.remap();
        let placed = blocking(move || files.write(&task_id, &written, remap)).await;
        placed.map_err(|error| rejected(chain(&error)))
    }

    /// Handles a failure to create a local network. Retries if the Engine is down, and otherwise rejects the
    /// task.
    async fn local_network_failed(&self, text: String) -> Outcome {
        match self.engine.negotiate().await {
            Ok(()) => rejected(text),
            Err(error) => retry(&error),
        }
    }

    async fn start(&self, task_id: &TaskId, container_id: String) -> Outcome {
        if tokio::time::timeout(DATA_PLANE_TIMEOUT, self.await_allow_list(task_id))
            .await
            .is_err()
        {
            let reason = "the allow list of the task's host ports is not in force yet".into();
            return Outcome::Retry { reason };
        }
        // Check the volumes again before the start. A new volume did not exist before the container was
        // created, and an existing one may have changed since.
        if let Err(outcome) = self.prepare_volumes(task_id).await {
            return outcome;
        }
        let permit = self.limiter.acquire_for_start().await;
        let swap = blocking_restore(&self.channels.desired.borrow().assignments, task_id);
        if let Some(reason) = swap {
            return Outcome::Retry { reason };
        }
        let call = match self.track_call() {
            Ok(call) => call,
            Err(outcome) => return outcome,
        };
        if let Err(outcome) = self.finish_etc_files(task_id, &container_id).await {
            return outcome;
        }
        let started = self.engine.start(&container_id).await;
        drop((permit, call));
        match started {
            Ok(()) => {
                self.disable_conntrack(task_id, &container_id).await;
                Outcome::Inspect(container_id)
            }
            // The Engine also responds with 404 if one of the container's networks is gone.
            Err(error) if error.status() == Some(404) && self.is_gone(&container_id).await => {
                Outcome::Inspect(container_id)
            }
            Err(EngineError::Refused { message, .. }) if message.ends_with(ADDRESS_IN_USE) => {
                Outcome::Retry { reason: message }
            }
            Err(error) => engine_error_outcome(error, |text| Outcome::Ended {
                state: TaskState::Failed,
                message: "starting",
                err: format!("starting container failed: {text}"),
            }),
        }
    }

    /// Waits until the data plane enforces the task's allow list. For dynamically chosen ports, the port
    /// numbers must first come back from the managers in the assignments.
    async fn await_allow_list(&self, task_id: &TaskId) {
        let has_list = self
            .channels
            .desired
            .borrow()
            .task(task_id)
            .is_some_and(|task| !task.allowed.is_empty());
        if !has_list {
            return;
        }
        let has_numbers = |task: &TaskAssignment| !task.ports.iter().any(is_dynamic);
        let mut desired = self.channels.desired.clone();
        let enforced = async {
            let known = desired.wait_for(|desired| desired.task(task_id).is_none_or(has_numbers));
            let index = known.await.ok()?.index;
            self.network()?
                .applied()
                .wait_for(|&at| at >= index)
                .await
                .ok()
                .map(drop)
        };
        self.channels.shutdown.run_until_cancelled(enforced).await;
    }

    async fn finish_etc_files(&self, task_id: &TaskId, container_id: &str) -> Result<(), Outcome> {
        let desired = self.channels.desired.borrow().clone();
        let Some(task) = desired.task(task_id).filter(|_| self.channels.has_data_plane) else {
            return Ok(());
        };
        let dir = self.files.directory(task_id);
        if let Some(network) = self.network() {
            etc_files::use_loopback_when_ready(&network, &dir, task);
        }
        let filled =
            etc_files::fill_hosts(&self.engine, &dir, task, &desired.assignments, container_id).await;
        filled.map_err(|error| match error {
            HostsError::Engine(error) if error.status() == Some(404) => {
                Outcome::Inspect(container_id.to_string())
            }
            HostsError::Engine(error) => retry(&error),
            error => rejected(chain(&error)),
        })
    }

    async fn is_gone(&self, container_id: &str) -> bool {
        matches!(self.engine.container(container_id).await, Ok(None))
    }

    /// Connects the gateway's container to its task's current networks. A failure on one network does not
    /// affect the others.
    async fn connect(&self, task_id: &TaskId, container_id: &str, desired: &DesiredState) -> Outcome {
        let (Some(task), Some(network)) = (desired.task(task_id), self.network()) else {
            return Outcome::Inspect(container_id.to_string());
        };
        wait_for_data_plane(&network, desired.index).await;
        let mut networks = Vec::new();
        let mut failed = Vec::new();
        for attachment in &task.networks {
            match self.ensure_local_network(&network, attachment, desired).await {
                Ok(id) => networks.push((id, attachment)),
                Err(Outcome::Retry { reason } | Outcome::Ended { err: reason, .. }) => failed.push(reason),
                Err(other) => return other,
            }
        }
        match self.engine.connect(container_id, &networks).await {
            Ok(()) if failed.is_empty() => Outcome::Connected(task.network_ids()),
            Ok(()) => Outcome::Retry {
                reason: failed.join("; "),
            },
            Err(error) if error.status() == Some(404) => Outcome::Inspect(container_id.to_string()),
            Err(error) => retry(&error),
        }
    }

    /// Disables connection tracking in the task's container. A failure only costs performance.
    async fn disable_conntrack(&self, task_id: &TaskId, container_id: &str) {
        if !self
            .channels
            .desired
            .borrow()
            .task(task_id)
            .is_some_and(can_skip_conntrack)
        {
            return;
        }
        let failed = match self.engine.sandbox(container_id).await {
            Ok(Some(sandbox)) => nft::disable_conntrack(&sandbox)
                .await
                .err()
                .map(|error| chain(&error)),
            // The container has already exited.
            Ok(None) => None,
            Err(error) => Some(chain(&error)),
        };
        if let Some(error) = failed {
            tracing::info!(task = %task_id, error, "its connections are tracked");
        }
    }

    async fn await_listening(&self, task_id: &TaskId, pid: i64) -> Outcome {
        let task = self.channels.desired.borrow().task(task_id).cloned();
        let published = task.iter().flat_map(|t| &t.ports);
        let ports: Vec<u16> = published
            .filter(|p| p.protocol() == Protocol::Tcp)
            .filter_map(|p| u16::try_from(p.target_port).ok())
            .collect();
        let shared = task.as_ref().is_some_and(uses_host_network);
        let listens = async {
            if shared {
                return std::future::pending().await;
            }
            let mut tick = tokio::time::interval(LISTEN_POLL_INTERVAL);
            loop {
                tick.tick().await;
                // If the process is gone, there is nothing to wait for.
                let Ok(sockets) = sockets::read_for_process(pid).await else {
                    return;
                };
                let all = ports.iter().all(|p| sockets.listening.contains(p));
                if all && !sockets.listening.is_empty() {
                    return;
                }
            }
        };
        let deadline = Duration::from_millis(LISTEN_DEADLINE_MS);
        tokio::select! {
            () = listens => {}
            () = tokio::time::sleep(deadline) => tracing::info!(task = %task_id, "does not listen yet"),
            () = self.wait_until_cancelled(task_id) => {}
        }
        Outcome::Listening
    }

    /// Waits until the task has no connections, for at most `remaining`.
    ///
    /// This reads the container's own sockets, which show every connection: through a published port, a VIP
    /// or the task's own address. The flow tables are not enough, because a flow to a VIP is stored only on
    /// the client's node. The first check is delayed by one poll interval, so that connections that are still
    /// in flight can arrive.
    async fn drain(&self, task_id: &TaskId, pid: i64, remaining: Millis) -> Outcome {
        let is_dropped = || {
            let desired = self.channels.desired.borrow();
            let task = desired.task(task_id);
            task.is_none_or(|t| t.drain == 0 || uses_host_network(t))
        };
        let drained = async {
            loop {
                tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
                match sockets::read_for_process(pid).await {
                    Ok(sockets) if sockets.open_connections > 0 && !is_dropped() => {}
                    // If the process is gone, there is nothing to wait for.
                    Ok(_) | Err(_) => return,
                }
            }
        };
        if tokio::time::timeout(Duration::from_millis(remaining), drained)
            .await
            .is_err()
        {
            tracing::info!(task = %task_id, "stops with connections left");
        }
        Outcome::Drained
    }

    async fn stop(&self, task_id: &TaskId, container_id: String, desired: &DesiredState) -> Outcome {
        let grace = desired
            .task(task_id)
            .and_then(|t| t.spec.container.stop_grace_period);
        let grace = grace
            .and_then(|n| u64::try_from(n).ok())
            .map_or(DEFAULT_STOP_GRACE_PERIOD, Duration::from_nanos);
        match self.engine.stop(&container_id, grace).await {
            Ok(()) => Outcome::Inspect(container_id),
            Err(error) => Outcome::Retry {
                reason: chain(&error),
            },
        }
    }

    /// Builds a built-in image if it is missing. Builds are serialized, because a second build would untag
    /// the first image, which would then never be removed.
    async fn ensure_builtin_image(&self, name: &str) -> Result<(), Outcome> {
        let mut may_exist = self.may_have_builtin_images.lock().await;
        *may_exist = true;
        let exists = self.engine.has_image(name).await;
        match exists.map_err(|e| engine_error_outcome(e, rejected))? {
            true => Ok(()),
            false => self
                .engine
                .create_builtin_image(name)
                .await
                .map_err(|e| engine_error_outcome(e, rejected)),
        }
    }

    /// Removes the built-in images once their last container is gone.
    async fn remove_builtin_images(&self) {
        let mut may_exist = self.may_have_builtin_images.lock().await;
        if !*may_exist {
            return;
        }
        let desired = self.channels.desired.borrow().clone();
        let is_needed = |name: &str| {
            let mut tasks = desired.assignments.tasks.values();
            tasks.any(|task| task.spec.container.image == name && !task.should_stop())
        };
        match self.engine.remove_builtin_images(is_needed).await {
            Ok(are_gone) => *may_exist = !are_gone,
            Err(error) => {
                tracing::warn!(error = %chain(&error), "remove the images of skep test and the gateway")
            }
        }
    }

    async fn remove(&self, container_id: String) -> Outcome {
        match self.engine.remove(&container_id).await {
            Ok(()) => {
                self.remove_builtin_images().await;
                Outcome::Inspect(container_id)
            }
            Err(error) => Outcome::Retry {
                reason: chain(&error),
            },
        }
    }
}

/// Returns the reason if the task's networks cannot be combined in one container.
fn network_conflict(task: &TaskAssignment, desired: &DesiredState) -> Option<String> {
    if uses_host_network(task) && task.networks.len() > 1 {
        return Some(String::from(
            "a container on network host can have no other network: publish its ports with mode=host",
        ));
    }
    let is_ingress = |n: &NetworkAttachment| {
        desired
            .assignments
            .networks
            .get(&n.network_id)
            .is_some_and(|n| n.ingress)
    };
    // The container's replies would leave through the other network's gateway.
    (task.has_node_local_network() && task.networks.iter().any(is_ingress)).then(|| {
        String::from(
            "a container on a network of the node's own cannot be reached through the routing mesh: publish its ports with mode=host",
        )
    })
}

/// Whether the task is on the host network, where its sockets cannot be told apart from the host's.
fn uses_host_network(task: &TaskAssignment) -> bool {
    let mut networks = task.networks.iter();
    networks.any(|n| predefined_name(&n.network_id) == Some("host"))
}

/// Whether the container can do without connection tracking: it is only on overlays, and is not allowed to
/// have its own firewall.
fn can_skip_conntrack(task: &TaskAssignment) -> bool {
    !task.networks.is_empty() && !task.has_node_local_network() && !task.spec.container.has_net_admin()
}

fn rejected(err: String) -> Outcome {
    Outcome::Ended {
        state: TaskState::Rejected,
        message: "preparing",
        err,
    }
}

fn retry(error: &EngineError) -> Outcome {
    Outcome::Retry { reason: chain(error) }
}

/// Ends the task if the Engine refused the request. Other errors are retried.
fn engine_error_outcome(error: EngineError, end: impl Fn(String) -> Outcome) -> Outcome {
    match error {
        EngineError::Refused { message, .. } => end(message),
        error => retry(&error),
    }
}

/// Waits until the node's network has applied the assignments at Raft index `index`, so that the network
/// driver and the eBPF tables know the task.
async fn wait_for_data_plane(network: &Network, index: u64) {
    let mut applied = network.applied();
    let caught_up = applied.wait_for(|&at| at >= index);
    if tokio::time::timeout(DATA_PLANE_TIMEOUT, caught_up).await.is_err() {
        tracing::warn!(index, "the data plane has not followed yet");
    }
}
