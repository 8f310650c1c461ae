//! Updates the observed containers from the Engine's lists, events and inspections.

use std::collections::BTreeSet;

use skep_docker::core::container::{Container, Phase};
use skep_docker::engine::{ContainerEvent, EngineError};
use skep_host::error_format::chain;
use skep_model::NodeDescription;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::events::{self, Event};
use super::inspections::Inspection;
use super::{RELIST_INTERVAL, Reconciler};
use crate::core::container_list::{needs_inspection, needs_list, old_data_root, without_inspection};
use crate::core::databases;
use crate::core::self_report::Component;

impl Reconciler {
    /// Checks that the Engine responds, and lists all containers if that is due.
    pub(super) async fn check_engine(&mut self) -> Result<(), EngineError> {
        self.needs_network_cleanup = true;
        let slow_creates = self.worker.slow_creates.lock().clone();
        for task_id in &slow_creates {
            self.report_start_error(task_id, "the Docker Engine is still creating the container");
        }
        // The Engine lists containers even if containerd hangs. The query of its version needs containerd, but
        // starts several programs, so it runs only while something is stuck.
        let has_stuck_task = !self.observed.retry_at.is_empty() || !slow_creates.is_empty();
        let is_stuck = has_stuck_task || self.supervisor.has_missed_exits();
        if is_stuck {
            let query = self.worker.engine.negotiate();
            self.supervisor.during(&mut self.observed, query).await?;
        }
        let is_due = self.listed_at.elapsed() >= RELIST_INTERVAL;
        if is_stuck || is_due || self.observed.containers.values().any(needs_list) {
            self.list_containers().await?;
        } else {
            let probe = self.worker.engine.probe();
            self.supervisor.during(&mut self.observed, probe).await?;
            self.scan_files();
        }
        self.supervisor.engine_checked();
        Ok(())
    }

    pub(super) async fn list_containers(&mut self) -> Result<(), EngineError> {
        let list = self.worker.engine.list_task_containers();
        let rows = self.supervisor.during(&mut self.observed, list).await?;
        self.handle_list(rows);
        Ok(())
    }

    pub(super) fn handle_list(&mut self, rows: Vec<Container>) {
        self.listed_at = Instant::now();
        self.plain_databases.is_outdated = true;
        let listed: BTreeSet<&String> = rows.iter().map(|row| &row.id).collect();
        self.observed.containers.retain(|id, _| listed.contains(id));
        self.supervisor.retain(|id| listed.contains(id));
        for row in rows {
            if needs_inspection(self.observed.containers.get(&row.id), &row) {
                // Other tasks must know of the container even if its inspection hangs.
                self.observed
                    .containers
                    .entry(row.id.clone())
                    .or_insert_with(|| row.clone());
                self.inspections.inspect_listed(row);
            }
        }
        self.scan_files();
    }

    fn scan_files(&mut self) {
        if self.file_scan.is_empty() {
            let files = self.worker.files.clone();
            self.file_scan.spawn_blocking(move || files.task_ids());
        }
    }

    /// Tells the managers which containers are paused. Their tasks keep the state RUNNING, as in Swarm.
    pub(super) fn report_paused(&self) {
        let containers = self.observed.containers.values();
        let paused = containers.filter(|one| one.is_paused && matches!(one.phase, Phase::Running { .. }));
        let ids = paused.map(|container| container.task_id.to_string());
        let ids: Vec<String> = ids.take(NodeDescription::MAX_PAUSED_TASKS).collect();
        let reporter = &self.worker.channels.reporter;
        reporter.update(|self_report| self_report.paused_tasks = ids);
    }

    /// Reports the tasks that have kept running while Docker restarted with another data root.
    pub(super) fn report_old_data_root(&self) {
        let current = self.worker.engine.data_root();
        let problem = current.and_then(|root| old_data_root(self.observed.containers.values(), &root));
        self.worker
            .channels
            .reporter
            .set_problem(Component::DataRoot, problem);
    }

    /// Reports the database directories that have several servers, or that miss their mount.
    pub(super) fn report_database_servers(&self) {
        let containers = self.observed.containers.values();
        let running = Vec::from_iter(containers.filter(|one| matches!(one.phase, Phase::Running { .. })));
        let plain = self.observed.plain_databases.as_deref().unwrap_or_default();
        let problems = databases::conflicts(&self.desired.borrow().assignments, &running, plain);
        let reporter = &self.worker.channels.reporter;
        reporter.update(|self_report| {
            self_report.set_problems(Component::Databases, problems);
            self_report.set_problems(Component::DatabaseMounts, databases::missed_mounts(&running));
        });
    }

    /// Handles one event and all events queued behind it.
    pub(super) fn handle_events(
        &mut self,
        first: Option<Event>,
        events: &mut mpsc::Receiver<Event>,
    ) -> Result<(), EngineError> {
        self.handle_event(first.ok_or_else(events::stream_ended)??);
        while let Ok(event) = events.try_recv() {
            self.handle_event(event?);
        }
        Ok(())
    }

    /// Handles one container event. Most events trigger an inspection of the container.
    ///
    /// An exit is recorded without an inspection, because the Engine responds to inspections only after it
    /// has torn down the exited container's network. The exception is an exit that arrives while an
    /// inspection is in flight. That inspection's outdated result could overwrite the exit, so the container
    /// is inspected again. So is a container that exits with 0 after a signal. If dockerd sent that signal
    /// because it is exiting, it responds no more, and the task does not count as complete.
    fn handle_event(&mut self, event: ContainerEvent) {
        if event.task_id.is_empty() {
            self.plain_databases.is_outdated = true;
            return;
        }
        if event.action == "kill" {
            self.observed.interrupted.insert(event.task_id);
            return;
        }
        let id = event.container_id;
        let exit_code = event.exit_code.filter(|_| event.action == "die");
        if let Some(code) = exit_code
            && !self.inspections.is_in_flight(&id)
            && !(code == 0 && self.observed.is_signalled(&event.task_id, &self.desired.borrow()))
            && self.observed.record_exit(&id, code, &self.desired.borrow())
        {
            return;
        }
        self.inspections.inspect_changed(id, event.task_id);
    }

    /// Applies the results of inspections. After a failed inspection, lists all containers before the
    /// affected task proceeds. Otherwise a job that has already run and exited could still count as created,
    /// and be started again.
    pub(super) async fn handle_inspections(&mut self, results: Vec<Inspection>) -> Result<(), EngineError> {
        let has_failure = results
            .iter()
            .any(|result| result.result.is_err() && result.row.is_none());
        results
            .into_iter()
            .for_each(|inspected| self.handle_inspection(inspected));
        if has_failure {
            self.list_containers().await?;
        }
        Ok(())
    }

    /// Applies the result of one inspection. A container that cannot be inspected never counts as gone,
    /// because a second container would then start on its volumes.
    fn handle_inspection(&mut self, inspected: Inspection) {
        let containers = &mut self.observed.containers;
        match inspected.result {
            Ok(Some(container)) => {
                self.supervisor.track(&container);
                containers.insert(container.id.clone(), container);
            }
            Ok(None) => self.needs_network_cleanup |= containers.remove(&inspected.container_id).is_some(),
            Err(error) => match inspected.row {
                Some(row) => {
                    tracing::warn!(task = %inspected.task_id, error = %chain(&error), "cannot inspect a container, using its list entry");
                    let container = without_inspection(containers.get(&row.id), row);
                    containers.insert(inspected.container_id, container);
                }
                None => self.schedule_retry(inspected.task_id, &chain(&error)),
            },
        }
    }
}
