//! Looks after the containers' processes while the reconciler waits for the Engine. `core/engine_outage.rs`
//! has the rules.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use skep_docker::core::container::{Container, Phase};
use skep_manager::Clock;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::worker::Worker;
use crate::core::engine_outage::{Outage, REPLACE_AFTER, RESTART_GRACE, reports, to_stop};
use crate::core::plan::Observed;
use crate::core::self_report::Component;
use crate::io::container_process::Process;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const NO_RESPONSE: &str = "the Docker Engine of this node does not respond: see systemctl status docker";

pub struct Supervisor {
    worker: Arc<Worker>,
    /// Since when the Engine is lost. `None` while it responds.
    lost_at: Option<Instant>,
    has_listed: bool,
    /// The main processes of the running containers, by container id.
    processes: BTreeMap<String, Process>,
    /// The stops that bypass the Engine, by container id.
    stops: BTreeMap<String, AbortOnDropHandle<()>>,
}

impl Supervisor {
    pub fn new(worker: Arc<Worker>) -> Supervisor {
        Supervisor {
            worker,
            lost_at: Some(Instant::now()),
            has_listed: false,
            processes: BTreeMap::new(),
            stops: BTreeMap::new(),
        }
    }

    /// Records the process of a container that the Engine has just inspected.
    pub fn track(&mut self, container: &Container) {
        if let Phase::Running { pid } = container.phase
            && let Some(process) = Process::find(&container.id, pid)
        {
            self.processes.insert(container.id.clone(), process);
        }
    }

    /// Forgets the processes of the containers that `exists` rejects.
    pub fn retain(&mut self, exists: impl Fn(&String) -> bool) {
        self.processes.retain(|id, _| exists(id));
    }

    pub fn engine_lost(&mut self) {
        self.lost_at = Some(Instant::now());
    }

    /// Leaves the unfinished stops to the Engine.
    pub fn engine_returned(&mut self) {
        self.lost_at = None;
        self.has_listed = true;
        self.stops.clear();
    }

    /// Awaits `call`, and checks the processes for as long as it takes.
    pub async fn during<T>(&mut self, observed: &mut Observed, call: impl Future<Output = T>) -> T {
        let mut call = pin!(call);
        loop {
            match timeout(CHECK_INTERVAL, &mut call).await {
                Ok(output) => return output,
                Err(_) => self.check(observed),
            }
        }
    }

    fn check(&mut self, observed: &mut Observed) {
        let ended = self.processes.iter().filter(|(_, process)| process.has_ended());
        let outage = Outage {
            duration: self.lost_at.map_or(Duration::ZERO, |at| at.elapsed()),
            has_listed: self.has_listed,
            ended: ended.map(|(id, _)| id.clone()).collect(),
        };
        if outage.duration > RESTART_GRACE {
            self.worker.channels.reporter.update(|self_report| {
                self_report.set_problems(Component::Engine, [NO_RESPONSE.to_string()]);
                self_report.lacks_engine = outage.duration >= REPLACE_AFTER;
            });
        }
        let desired = self.worker.channels.desired.borrow().clone();
        for container in to_stop(&desired, observed, &outage) {
            let Some(&process) = self.processes.get(&container.id) else {
                continue;
            };
            self.stops.entry(container.id.clone()).or_insert_with(|| {
                let stop = self.worker.clone().stop_process(container.clone(), process);
                AbortOnDropHandle::new(tokio::spawn(stop))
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
