//! Keeps the Engine's state: it responds, is lost, or is being stopped. Looks after the containers' processes while
//! the reconciler waits for the Engine, and finds the exits that the Engine misses. `core/engine_outage.rs` has the
//! rules.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use skep_common::blocking::{blocking, in_place};
use skep_docker::core::container::{Container, Phase};
use skep_docker::core::engine_version::{self, Unsupported};
use skep_host::error_format::chain;
use skep_manager::Clock;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::worker::{Worker, task_span};
use crate::core::engine_outage::{Outage, RESTART_GRACE, reports, to_stop};
use crate::core::plan::Observed;
use crate::io::container_process::{self, Process};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub struct Supervisor {
    worker: Arc<Worker>,
    /// Since when the Engine is lost. `None` while it responds.
    lost_at: Option<Instant>,
    has_listed: bool,
    /// How many periodic checks have succeeded since a stop of Docker was announced.
    checks_since_docker_stop: u32,
    /// Whether the processes that an earlier agent has stored were read.
    has_loaded: bool,
    /// The main processes of the running containers, by container id.
    processes: BTreeMap<String, Process>,
    /// Since when each process is known to have ended although the Engine shows it as running, by container
    /// id.
    missed_exits: BTreeMap<String, Instant>,
    /// The stops that bypass the Engine, by container id.
    stops: BTreeMap<String, AbortOnDropHandle<()>>,
}

impl Supervisor {
    pub fn new(worker: Arc<Worker>) -> Supervisor {
        Supervisor {
            worker,
            lost_at: Some(Instant::now()),
            has_listed: false,
            checks_since_docker_stop: 0,
            has_loaded: false,
            processes: BTreeMap::new(),
            missed_exits: BTreeMap::new(),
            stops: BTreeMap::new(),
        }
    }

    /// Records the process of a container that the Engine has just inspected.
    pub fn track(&mut self, container: &Container) {
        let Phase::Running { pid } = container.phase else {
            return;
        };
        let found = Process::find(&container.id, pid).inspect_err(|error| {
            tracing::warn!(task = %container.task_id, error = %chain(error), "cannot find the process of a task");
        });
        if let Ok(Some(process)) = found
            && self.processes.insert(container.id.clone(), process) != Some(process)
        {
            let (files, container) = (self.worker.files.clone(), container.clone());
            spawn_blocking(move || {
                if let Err(error) = container_process::save(&files, &container, process) {
                    tracing::warn!(task = %container.task_id, error = %chain(&error), "cannot store the process of a task");
                }
            });
        }
    }

    /// Forgets the processes of the containers that `exists` rejects.
    pub fn retain(&mut self, exists: impl Fn(&String) -> bool) {
        self.processes.retain(|id, _| exists(id));
    }

    pub fn engine_lost(&mut self, observed: &Observed) {
        self.lost_at = Some(Instant::now());
        self.record_unannounced_stop(observed);
        let reporter = &self.worker.channels.reporter;
        reporter.update(|self_report| self_report.outage = self_report.outage.max(skep_model::Outage::Brief));
    }

    /// Without `live-restore`, a dockerd that gets SIGTERM stops all containers, and systemd runs no hook before. The
    /// sign of that is a container that has ended after a signal, and whose exit the Engine has not confirmed.
    fn record_unannounced_stop(&mut self, observed: &Observed) {
        self.find_exits(observed);
        let desired = self.worker.channels.desired.borrow().clone();
        let signalled = Vec::from_iter(observed.containers.values().filter(|container| {
            matches!(container.phase, Phase::Running { .. })
                && observed.is_signalled(&container.task_id, &desired)
        }));
        if !signalled
            .iter()
            .any(|one| self.missed_exits.contains_key(&one.id))
        {
            return;
        }
        for Container { task_id, .. } in signalled {
            if let Err(error) = in_place(|| self.worker.files.record_docker_stop(task_id)) {
                tracing::warn!(task = %task_id, error = %chain(&error), "cannot record the stop of Docker");
            }
        }
    }

    /// Leaves the unfinished stops to the Engine. Call it before the Engine's list is applied to `observed`.
    pub fn engine_returned(&mut self, observed: &mut Observed) {
        if !self.has_listed {
            // The stored containers lack their mounts, which other tasks must know before they start.
            observed.containers.clear();
        }
        self.lost_at = None;
        self.has_listed = true;
        self.stops.clear();
        self.report_engine_response();
    }

    /// Counts a periodic check. dockerd closes its socket when it begins to stop. If it keeps responding, the
    /// announcement of its stop was stale.
    pub fn engine_checked(&mut self) {
        let self_report = self.worker.channels.reporter.subscribe();
        self.checks_since_docker_stop += u32::from(self_report.borrow().is_docker_stopped);
        if self.checks_since_docker_stop > 2 {
            self.report_engine_response();
        }
    }

    fn report_engine_response(&mut self) {
        self.checks_since_docker_stop = 0;
        let defect = self.engine_defect();
        let reporter = &self.worker.channels.reporter;
        reporter.update(|self_report| self_report.record_engine_response(defect));
    }

    /// The node's problem if its tasks would crash the Engine. The node then gets no new tasks.
    fn engine_defect(&self) -> Option<String> {
        let description = self.worker.channels.description.borrow();
        match engine_version::check(&description.as_ref()?.engine_version) {
            Err(defect @ Unsupported::Crashes(_)) => Some(defect.to_string()),
            Ok(()) | Err(Unsupported::TooOld(_)) => None,
        }
    }

    /// Awaits `call`, and checks the processes for as long as it takes.
    pub async fn during<T>(&mut self, observed: &mut Observed, call: impl Future<Output = T>) -> T {
        let mut call = pin!(call);
        // In an outage, several short calls may follow each other.
        if self.lost_at.is_some() {
            self.check(observed);
        }
        loop {
            match timeout(CHECK_INTERVAL, &mut call).await {
                Ok(output) => return output,
                Err(_) => {
                    self.load_processes(observed).await;
                    self.check(observed);
                }
            }
        }
    }

    /// Reads the stored processes if the agent has started during an outage. An Engine that is only starting,
    /// as after a boot, gets the time to report the exit codes itself.
    async fn load_processes(&mut self, observed: &mut Observed) {
        if self.has_listed || self.has_loaded || self.outage_duration() <= RESTART_GRACE {
            return;
        }
        self.has_loaded = true;
        let files = self.worker.files.clone();
        match blocking(move || container_process::load(&files)).await {
            Ok(stored) => {
                for (container, process) in stored {
                    self.processes.insert(container.id.clone(), process);
                    observed.containers.insert(container.id.clone(), container);
                }
            }
            Err(error) => tracing::warn!(error = %chain(&error), "cannot read the processes of the tasks"),
        }
    }

    fn outage_duration(&self) -> Duration {
        self.lost_at.map_or(Duration::ZERO, |at| at.elapsed())
    }

    pub fn has_missed_exits(&self) -> bool {
        !self.missed_exits.is_empty()
    }

    /// Finds the processes that have ended, although their container still counts as running.
    fn find_exits(&mut self, observed: &Observed) {
        let has_ended = |container: &&Container| {
            let process = self.processes.get(&container.id);
            process.is_some_and(|process| {
                container.phase == Phase::Running { pid: process.pid() } && process.has_ended()
            })
        };
        let since = |id| self.missed_exits.get(id).copied().unwrap_or_else(Instant::now);
        let ended = observed.containers.values().filter(has_ended);
        self.missed_exits = ended.map(|one| (one.id.clone(), since(&one.id))).collect();
    }

    /// Reports the exits that the Engine has missed. In an outage, also stops the tasks that must stop.
    pub fn check(&mut self, observed: &mut Observed) {
        self.find_exits(observed);
        if self.lost_at.is_none() && self.missed_exits.is_empty() {
            return;
        }
        let ended = self.missed_exits.iter();
        let task_ids = observed.containers.values().map(|container| &container.task_id);
        let outage = Outage {
            stopped: task_ids
                .filter(|id| self.worker.has_docker_stop(id))
                .cloned()
                .collect(),
            duration: self.lost_at.map(|at| at.elapsed()),
            has_listed: self.has_listed,
            ended: ended.map(|(id, since)| (id.clone(), since.elapsed())).collect(),
        };
        if let Some(duration) = outage.duration.filter(|duration| *duration > RESTART_GRACE) {
            let reporter = &self.worker.channels.reporter;
            reporter.update(|self_report| self_report.record_engine_outage(duration));
        }
        let desired = self.worker.channels.desired.borrow().clone();
        for container in to_stop(&desired, observed, &outage) {
            let Some(&process) = self.processes.get(&container.id) else {
                continue;
            };
            self.stops.entry(container.id.clone()).or_insert_with(|| {
                let stop = self.worker.clone().stop_process(container.clone(), process);
                let span = task_span(&container.task_id, &desired);
                AbortOnDropHandle::new(tokio::spawn(stop.instrument(span)))
            });
        }
        let reports = reports(&desired, observed, &outage, Clock::default().now());
        if !reports.is_empty() {
            observed.statuses.extend(reports);
            let statuses = Arc::new(observed.statuses.clone());
            self.worker.channels.statuses.send_replace(statuses);
        }
    }
}
