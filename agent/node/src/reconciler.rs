//! Runs this node's tasks as containers. Sets how often containers are listed and how many start at a time.
//! Also decides when to retry a failed step, and when to show its error. `core/plan.rs` chooses each task's
//! next step, and `reconciler/worker.rs` runs the step.
//!
//! The loop reads the assignments, the network and Docker's events, and writes the task statuses. It owns
//! the observed state. Slow Engine calls run concurrently, at most one per task, and send back a result. An
//! event or a result only triggers a new inspection of its container. The exception is a container's exit,
//! which is taken from the event itself.
//!
//! If a call about one container fails or hangs, only that container's task is affected. The Engine counts as
//! lost only when its container list, its event stream or the query of its version fails.
//! `reconciler/supervisor.rs` then watches the containers' processes.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use skep_common::FileError;
use skep_common::backoff::Backoff;
use skep_common::timer_grid;
use skep_docker::core::container::Phase;
use skep_docker::engine::shared_pulls::Pulls;
use skep_docker::engine::{Engine, EngineError};
use skep_docker::gateway_files::GatewayFiles;
use skep_docker::task_files::TaskFiles;
use skep_host::error_format::chain;
use skep_host::io::system;
use skep_model::desired_state::DesiredState;
use skep_model::docker_socket::Sockets;
use skep_model::{TaskId, TaskState, TaskStatus};
use skep_orchestrator::health_check_errors::without_output;
use skep_volume::identity::prepare::Preparer;
use skep_volume::local::data_dirs::Store;
use skep_volume::nested::NestedVolumes;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use tracing::Instrument;

use crate::core::engine_outage::{EXIT_CHECK_INTERVAL, stopped_with_docker};
use crate::core::plan::{Action, Millis, Observed, Plan, plan, status};
use crate::core::stale_files::stale_tasks;
use crate::core::task_error::TaskError;
use crate::image_fetcher::ImageFetcher;

mod call_limiter;
mod channels;
mod database_mounts;
mod etc_files;
mod events;
mod inspections;
mod nat_removal;
mod observe;
mod plain_databases;
mod supervisor;
#[cfg(test)]
mod tests;
mod worker;

use call_limiter::CallLimiter;
pub use channels::Channels;
use database_mounts::DatabaseMounts;
use events::Event;
use inspections::Inspections;
use nat_removal::NatRemoval;
use plain_databases::PlainDatabases;
use supervisor::Supervisor;
use worker::{Outcome, Worker, task_span};

/// How often the reconciler checks that the Engine responds.
const ENGINE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How often such a check lists all containers while nothing is stuck, in case an event was lost. With
/// containerd's image store, the Engine needs milliseconds of CPU time for each entry, because it looks up the
/// image (moby daemon/list.go, `refreshImage`).
const RELIST_INTERVAL: Duration = Duration::from_secs(60);

/// A create or start call stops counting towards [`parallel_starts`] after this time. Such a call may hang
/// because its volume's server is down.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the shutdown waits for Engine calls that are in flight, and then for the cancelled actions.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The reconciler's dependencies.
pub struct Setup {
    pub engine: Engine,
    pub files: TaskFiles,
    pub sockets: Sockets,
    pub gateway: GatewayFiles,
    pub channels: Channels,
}

struct Reconciler {
    desired: watch::Receiver<DesiredState>,
    worker: Arc<Worker>,
    inspections: Inspections,
    plain_databases: PlainDatabases,
    observed: Observed,
    supervisor: Supervisor,
    backoffs: BTreeMap<TaskId, Backoff>,
    started: Instant,
    listed_at: Instant,
    /// The actions in flight. Each returns its task and its outcome.
    actions: JoinSet<(TaskId, Outcome)>,
    /// The tasks for which files may have been created on this host.
    tasks_with_files: BTreeSet<TaskId>,
    /// The background scan of the disk for tasks that have files. It may be slow, and at most one runs at a
    /// time.
    file_scan: JoinSet<Result<BTreeSet<TaskId>, FileError>>,
    /// Whether local networks may have become unused.
    needs_network_cleanup: bool,
}

/// How many containers are created or started at a time. Each keeps about one core busy, and a large service
/// must not stall the machine.
fn parallel_starts() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    cores.max(2) * 2
}

/// Runs until shutdown. Containers keep running afterwards, but no action does: an action would write to the
/// volumes and files of a node that has left its swarm, or would race with the next reconciler.
pub async fn run(setup: Setup) {
    let mut reconciler = Reconciler::new(setup);
    let shutdown = reconciler.worker.channels.shutdown.clone();
    // Cancelled volume downloads are cleaned up in a separate task, because the disk may hang.
    let worker = reconciler.worker.clone();
    let _sweep = AbortOnDropHandle::new(tokio::spawn(async move { worker.volumes.sweep().await }));
    let worker = reconciler.worker.clone();
    let _adoption = AbortOnDropHandle::new(tokio::spawn(async move { worker.nested.adopt_at_start().await }));
    shutdown.run_until_cancelled(reconciler.run_forever()).await;
    let calls = &reconciler.worker.calls;
    calls.close();
    if timeout(SHUTDOWN_TIMEOUT, calls.wait()).await.is_err() {
        tracing::warn!("the Engine is still creating or starting containers");
    }
    let cancelled = reconciler.actions.shutdown();
    if timeout(SHUTDOWN_TIMEOUT, cancelled).await.is_err() {
        tracing::warn!("an action of a task is still waiting for the disk");
    }
}

impl Reconciler {
    fn new(setup: Setup) -> Reconciler {
        let store = Store {
            engine: setup.engine.clone(),
            state_dir: setup.files.state_dir(),
        };
        let worker = Worker {
            volumes: Preparer::new(store),
            nested: NestedVolumes::new(setup.engine.clone()),
            images: ImageFetcher::new(
                setup.engine.socket(),
                setup.channels.client.clone(),
                setup.channels.desired.clone(),
            ),
            engine: setup.engine,
            files: setup.files,
            sockets: setup.sockets,
            channels: setup.channels,
            limiter: CallLimiter::new(parallel_starts(), PERMIT_TIMEOUT),
            pulls: Pulls::default(),
            may_have_builtin_images: Mutex::new(true),
            gateway: setup.gateway,
            calls: TaskTracker::new(),
            slow_creates: parking_lot::Mutex::default(),
        };
        let worker = Arc::new(worker);
        Reconciler {
            supervisor: Supervisor::new(worker.clone()),
            inspections: Inspections::new(worker.engine.clone()),
            plain_databases: PlainDatabases::new(worker.engine.clone()),
            desired: worker.channels.desired.clone(),
            worker,
            observed: Observed::default(),
            backoffs: BTreeMap::new(),
            started: Instant::now(),
            listed_at: Instant::now(),
            actions: JoinSet::new(),
            tasks_with_files: BTreeSet::new(),
            file_scan: JoinSet::new(),
            needs_network_cleanup: true,
        }
    }

    async fn run_forever(&mut self) {
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));
        loop {
            match self.attach_to_engine().await {
                Ok(events) => {
                    backoff.reset();
                    let error = self.run_connected(events).await;
                    self.supervisor.engine_lost(&self.observed);
                    tracing::warn!(error = %chain(&error), "lost the Docker Engine");
                }
                Err(error) => tracing::info!(error = %chain(&error), "waiting for the Docker Engine"),
            }
            let delay = tokio::time::sleep(backoff.next(rand::random()));
            self.supervisor.during(&mut self.observed, delay).await;
        }
    }

    /// Subscribes to events before listing the containers, so that no change is missed.
    async fn attach_to_engine(&mut self) -> Result<mpsc::Receiver<Event>, EngineError> {
        let worker = self.worker.clone();
        let attach = async {
            worker.engine.negotiate().await?;
            let info = worker.engine.info().await?;
            worker.channels.description.send_replace(Some(info.description));
            let events = events::subscribe(&worker.engine)?;
            Ok::<_, EngineError>((events, worker.engine.list_task_containers().await?))
        };
        let (events, rows) = self.supervisor.during(&mut self.observed, attach).await?;
        self.supervisor.engine_returned(&mut self.observed);
        let exited = rows
            .iter()
            .filter(|row| matches!(row.phase, Phase::Exited { .. }));
        self.observed
            .interrupted
            .extend(exited.map(|row| row.task_id.clone()));
        self.handle_list(rows);
        self.plain_databases = PlainDatabases::new(self.worker.engine.clone());
        self.observed.plain_databases = None;
        // Inspect all running containers again. A container may have restarted while no events were received,
        // and the list does not show its new process id. Those without a process id are being inspected already.
        for container in self.observed.containers.values() {
            if matches!(container.phase, Phase::Running { pid: 1.. }) {
                self.inspections
                    .inspect_changed(container.id.clone(), container.task_id.clone());
            }
        }
        Ok(events)
    }

    /// Runs the main loop while the Engine responds. Returns the error that ended it.
    async fn run_connected(&mut self, mut events: mpsc::Receiver<Event>) -> EngineError {
        let mut engine_check_at = timer_grid::deadline(ENGINE_CHECK_INTERVAL);
        let mut exit_check_at = timer_grid::deadline(EXIT_CHECK_INTERVAL);
        let mut nat_removal = NatRemoval::new(self.worker.engine.clone());
        let mut database_mounts = DatabaseMounts::default();
        loop {
            self.plain_databases.sync(&mut self.observed);
            let plan = self.step();
            self.report_database_servers();
            self.report_paused();
            self.report_old_data_root();
            let reporter = &self.worker.channels.reporter;
            database_mounts.sync(&self.observed.containers, &self.desired.borrow(), reporter);
            if self.worker.network().is_some() {
                nat_removal.sync(&self.observed.containers, &self.desired.borrow());
            }
            let wake = plan.wake_at.map(|at| self.started + Duration::from_millis(at));
            let result = tokio::select! {
                Ok(()) = self.desired.changed() => {
                    self.needs_network_cleanup = true;
                    Ok(())
                }
                Some(finished) = self.actions.join_next() => {
                    let (task_id, outcome) = finished.unwrap_or_else(|panic| resume_unwind(panic.into_panic()));
                    self.handle_outcome(task_id, outcome);
                    Ok(())
                }
                Some(results) = self.inspections.next() => self.handle_inspections(results).await,
                Some(listed) = self.plain_databases.next() => {
                    listed.map(|containers| self.observed.plain_databases = Some(containers))
                }
                Some(Ok(found)) = self.file_scan.join_next() => {
                    match found {
                        Ok(task_ids) => self.tasks_with_files.extend(task_ids),
                        Err(error) => tracing::warn!(error = %chain(&error), "cannot scan for files of tasks"),
                    }
                    Ok(())
                }
                event = events.recv() => self.handle_events(event, &mut events),
                () = sleep_until(wake.unwrap_or(self.started)), if wake.is_some() => Ok(()),
                () = sleep_until(exit_check_at) => {
                    self.supervisor.check(&mut self.observed);
                    exit_check_at = timer_grid::deadline(EXIT_CHECK_INTERVAL);
                    Ok(())
                }
                () = sleep_until(engine_check_at) => {
                    let checked = self.check_engine().await;
                    // The pause begins now, so that a slow Engine has time for its other work.
                    engine_check_at = timer_grid::deadline(ENGINE_CHECK_INTERVAL);
                    checked
                }
            };
            if let Err(error) = result {
                return error;
            }
        }
    }

    /// Runs one round: plans, starts the actions, and publishes changed statuses.
    fn step(&mut self) -> Plan {
        let desired = self.desired.borrow_and_update().clone();
        let now = self.now();
        self.observed.inspecting = self.inspections.task_ids();
        self.observed.sync_with_desired(&desired, now);
        self.backoffs
            .retain(|id, _| self.observed.retry_at.contains_key(id));
        let before = self.observed.statuses.clone();
        let plan = plan(&desired, &self.observed, now, system::now());
        for action in &plan.actions {
            self.execute(action.clone(), &desired);
        }
        if self.observed.statuses != before {
            self.publish();
        }
        for task_id in stale_tasks(&self.tasks_with_files, &desired, &self.observed) {
            self.tasks_with_files.remove(&task_id);
            self.remove_files(task_id);
        }
        // Remove unused networks only while no Engine call is in flight. Docker does not protect the networks
        // of a container that is created but not yet started.
        let is_idle = self.observed.busy.is_empty() && self.observed.inspecting.is_empty();
        if self.needs_network_cleanup && is_idle {
            self.needs_network_cleanup = false;
            self.clean_up_networks();
        }
        plan
    }

    fn execute(&mut self, action: Action, desired: &DesiredState) {
        let span = task_span(action.task_id(), desired);
        if let Action::Report { task_id, mut status } = action {
            let _entered = span.enter();
            if matches!(status.state(), TaskState::Complete | TaskState::Failed)
                && self.worker.has_docker_stop(&task_id)
            {
                status = stopped_with_docker(status);
            }
            let before = self.observed.statuses.get(&task_id);
            if before.is_none_or(|before| (before.state, &before.err) != (status.state, &status.err)) {
                log_status(&status);
            }
            self.observed.statuses.insert(task_id, status);
            return;
        }
        let task_id = action.task_id().clone();
        self.observed.busy.insert(task_id.clone());
        if let Action::Create { task_id } = &action {
            self.tasks_with_files.insert(task_id.clone());
        }
        if let Action::Drain { .. } | Action::Stop { .. } | Action::Remove { .. } = action {
            span.in_scope(|| tracing::info!(?action, "ending the task"));
        }
        let worker = self.worker.clone();
        let desired = desired.clone();
        let perform = async move { (task_id, worker.perform(action, &desired).await) };
        self.actions.spawn(perform.instrument(span));
    }

    fn handle_outcome(&mut self, task_id: TaskId, outcome: Outcome) {
        self.observed.busy.remove(&task_id);
        match outcome {
            Outcome::Inspect(container_id) => {
                self.backoffs.remove(&task_id);
                self.observed.retry_at.remove(&task_id);
                self.inspections.inspect_changed(container_id, task_id);
            }
            Outcome::Created {
                container_id,
                warning,
            } => {
                self.observed
                    .warnings
                    .extend(warning.map(|text| (task_id.clone(), text)));
                self.handle_outcome(task_id, Outcome::Inspect(container_id));
            }
            Outcome::Listening => {
                self.observed.listening.insert(task_id);
            }
            Outcome::Connected(networks) => {
                self.observed.connected.insert(task_id, networks);
            }
            Outcome::Drained => {
                self.observed.drained.insert(task_id);
            }
            Outcome::Ended {
                state,
                message,
                reason,
                err,
            } => {
                let current = self.observed.statuses.get(&task_id).map(|s| s.state);
                if current.unwrap_or_default() < state {
                    let container = self.observed.containers.values().find(|c| c.task_id == task_id);
                    let status = status(
                        state,
                        message,
                        TaskError::new(reason, err),
                        container,
                        system::now(),
                    );
                    tracing::info!(task = %task_id, state = %message, err = without_output(&status), "task ended");
                    self.observed.statuses.insert(task_id, status);
                    self.publish();
                }
            }
            Outcome::Retry { reason } => self.schedule_retry(task_id, &reason),
        }
    }

    fn schedule_retry(&mut self, task_id: TaskId, reason: &str) {
        // Report the error only from the second failure on, because a single failure may be transient.
        if self.backoffs.contains_key(&task_id) {
            self.report_start_error(&task_id, reason);
        }
        let backoff = self.backoffs.entry(task_id.clone());
        let backoff = backoff.or_insert(Backoff::new(Duration::from_millis(200), Duration::from_secs(10)));
        let delay = backoff.next(rand::random());
        tracing::warn!(task = %task_id, %reason, ?delay, "will try again");
        let at = self.now() + delay.as_millis() as Millis;
        self.observed.retry_at.insert(task_id, at);
    }

    /// Shows in a task's status why it cannot start, while the node keeps retrying.
    fn report_start_error(&mut self, task_id: &TaskId, reason: &str) {
        let status = self.observed.statuses.get_mut(task_id);
        let status = status.filter(|s| s.state < TaskState::Running && s.err != reason);
        let Some(status) = status else { return };
        status.err = reason.to_string();
        status.reason.clear();
        status.timestamp = system::now();
        self.publish();
    }

    fn publish(&self) {
        let statuses = Arc::new(self.observed.statuses.clone());
        self.worker.channels.statuses.send_replace(statuses);
    }

    /// Removes a task's files. If the task's exited container still exists, removes only its secrets and
    /// configs. A failed removal is retried after the next full listing.
    fn remove_files(&self, task_id: TaskId) {
        let files = self.worker.files.clone();
        let has_container = self.observed.containers.values().any(|c| c.task_id == task_id);
        tokio::task::spawn_blocking(move || {
            let removed = if has_container {
                files.remove_secrets(&task_id)
            } else {
                files.remove(&task_id)
            };
            if let Err(error) = removed {
                tracing::warn!(task = %task_id, error = %chain(&error), "remove files of a task");
            }
        });
    }

    fn clean_up_networks(&self) {
        let Some(network) = self.worker.network() else {
            return;
        };
        tokio::spawn(async move {
            if let Err(error) = network.remove_unused_networks().await {
                tracing::warn!(error = %chain(&error), "remove unused networks");
            }
        });
    }

    fn now(&self) -> Millis {
        self.started.elapsed().as_millis() as Millis
    }
}

fn log_status(status: &TaskStatus) {
    tracing::info!(state = ?status.state(), err = without_output(status), "the task's status has changed");
}
