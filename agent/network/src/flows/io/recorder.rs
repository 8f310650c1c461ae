//! Keeps this node's history of flows. Reads the kinds of traffic that the eBPF programs have recorded, adds
//! their names, and stores them in the state directory. `core/history.rs` decides what is kept.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use skep_common::blocking::blocking;
use skep_common::checksummed_file::{self, Content};
use skep_common::timer_grid;
use skep_common::{FileContext, disk};
use skep_ebpf_loader::{DatapathError, FlowSample, HISTORY_SHARED_ENTRIES, TrafficKinds};
use skep_host::error_format::chain;
use skep_model::{Assignments, Flow, FlowHistory, Nanos, Timestamp};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use crate::core::endpoint::Endpoints;
use crate::flows::core::history::History;
use crate::flows::core::summary::FlowAggregator;
use crate::policy::core::dns_event::DnsEvent;
use crate::{DesiredNetworkState, NetworkError};

const FILE: &str = "flow-history";
/// How often the programs record a kind of traffic again. A new kind is stored within this time.
const PERIOD: Duration = Duration::from_secs(60);
/// How often the file is written if no kind is new.
const REFRESH_INTERVAL: Duration = Duration::from_secs(900);
/// The max number of DNS events between two collections. It bounds the aggregator's memory.
const MAX_DNS_EVENTS: usize = 1024;
/// How long a request waits for the recorder, which may be waiting for the disk.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The kernel's part of the history. See [`TrafficKinds`].
pub trait KindSource: Send {
    fn begin_period(&mut self) -> Result<(), DatapathError>;
    fn take(&mut self) -> Result<Vec<FlowSample>, DatapathError>;
}

impl KindSource for TrafficKinds {
    fn begin_period(&mut self) -> Result<(), DatapathError> {
        TrafficKinds::begin_period(self)
    }

    fn take(&mut self) -> Result<Vec<FlowSample>, DatapathError> {
        TrafficKinds::take(self)
    }
}

/// Stops the recording, and deletes the history.
pub fn turn_off(mut kinds: TrafficKinds, state_dir: &Path) -> Result<(), NetworkError> {
    kinds.turn_off()?;
    let path = state_dir.join(FILE);
    if disk::exists(&path) {
        disk::remove(&path).on_file("remove", &path)?;
    }
    Ok(())
}

#[derive(Debug)]
enum Request {
    Read(Nanos, oneshot::Sender<FlowHistory>),
    Save(oneshot::Sender<()>),
}

#[derive(Debug)]
pub struct RecorderHandle(mpsc::Sender<Request>);

impl RecorderHandle {
    /// Returns the flows that are at most `age` old.
    pub async fn read(&self, age: Nanos) -> Result<FlowHistory, NetworkError> {
        self.request(|reply| Request::Read(age, reply)).await
    }

    /// Writes unsaved changes to the disk.
    pub async fn save(&self) -> Result<(), NetworkError> {
        self.request(Request::Save).await
    }

    async fn request<T>(&self, make: impl FnOnce(oneshot::Sender<T>) -> Request) -> Result<T, NetworkError> {
        let (reply, response) = oneshot::channel();
        let request = make(reply);
        let exchange = async {
            self.0.send(request).await.ok()?;
            response.await.ok()
        };
        let response = timeout(REQUEST_TIMEOUT, exchange).await;
        response
            .map_err(|_| NetworkError::HistoryBusy)?
            .ok_or(NetworkError::Stopped)
    }
}

pub struct Setup {
    pub kinds: Box<dyn KindSource>,
    pub state_dir: PathBuf,
    pub desired: watch::Receiver<DesiredNetworkState>,
    pub locals: watch::Receiver<Arc<Endpoints>>,
    pub dns_events: broadcast::Receiver<DnsEvent>,
    pub now: Box<dyn Fn() -> Timestamp + Send>,
}

/// Returns a handle to the recorder, and the task that runs it.
pub fn start(setup: Setup) -> (RecorderHandle, impl Future<Output = ()> + Send + 'static) {
    let (sender, requests) = mpsc::channel(8);
    let assignments = setup.desired.borrow().assignments.clone();
    let locals = setup.locals.borrow().clone();
    let recorder = Recorder {
        setup,
        assignments,
        locals,
        aggregator: FlowAggregator::default(),
        history: History::default(),
        dns_events: 0,
        kinds_in_period: 0,
        flows_in_period: Vec::new(),
        save_at: None,
    };
    (RecorderHandle(sender), recorder.run(requests))
}

struct Recorder {
    setup: Setup,
    /// The assignments and local endpoints at the last collection.
    assignments: Arc<Assignments>,
    locals: Arc<Endpoints>,
    aggregator: FlowAggregator,
    history: History,
    /// The number of DNS events since the last collection.
    dns_events: usize,
    kinds_in_period: usize,
    /// The flows of those kinds. The data plane records a kind once in a period, so it does not report a
    /// later connection to another name of the same address.
    flows_in_period: Vec<Flow>,
    /// When the file should be written. `None` if it is up to date.
    save_at: Option<Instant>,
}

impl Recorder {
    async fn run(mut self, mut requests: mpsc::Receiver<Request>) {
        let path = self.setup.state_dir.join(FILE);
        self.history = blocking(move || load(&path)).await;
        let mut tick = timer_grid::interval(PERIOD);
        loop {
            tokio::select! {
                _ = tick.tick() => self.next_period().await,
                // A short job may be gone before the period ends, so its traffic is named at once.
                Ok(()) = self.setup.desired.changed() => self.collect(),
                Ok(()) = self.setup.locals.changed() => self.collect(),
                event = self.setup.dns_events.recv() => match event {
                    Ok(event) => self.add_dns(event),
                    Err(RecvError::Lagged(_)) => self.history.note_overflow((self.setup.now)()),
                    Err(RecvError::Closed) => return,
                },
                Some(request) = requests.recv() => self.respond(request).await,
            }
            if self.dns_events >= MAX_DNS_EVENTS {
                self.collect();
            }
        }
    }

    fn add_dns(&mut self, event: DnsEvent) {
        self.aggregator.add_dns(event);
        self.dns_events += 1;
    }

    async fn next_period(&mut self) {
        self.collect();
        self.kinds_in_period = 0;
        self.flows_in_period = Vec::new();
        if let Err(error) = self.setup.kinds.begin_period() {
            tracing::warn!(error = %chain(&error), "cannot begin a period of the flow history");
        }
        if self.history.expire((self.setup.now)()) {
            self.save_within(REFRESH_INTERVAL);
        }
        if self.save_at.is_some_and(|at| at <= Instant::now()) {
            self.save().await;
        }
    }

    async fn respond(&mut self, request: Request) {
        self.collect();
        // A send fails only if the caller has stopped waiting.
        match request {
            Request::Read(age, reply) => drop(reply.send(self.history.since((self.setup.now)() - age))),
            Request::Save(reply) => {
                if self.save_at.is_some() {
                    self.save().await;
                }
                reply.send(()).unwrap_or(());
            }
        }
    }

    /// Moves the recorded kinds and the DNS events into the history.
    fn collect(&mut self) {
        let now = (self.setup.now)();
        let kinds = self.setup.kinds.take().unwrap_or_else(|error| {
            tracing::warn!(error = %chain(&error), "cannot read the recorded kinds of traffic");
            Vec::new()
        });
        self.kinds_in_period += kinds.len();
        if self.kinds_in_period >= HISTORY_SHARED_ENTRIES as usize {
            self.history.note_overflow(now);
        }
        // The names of these kinds' destinations may still be queued.
        for _ in 0..self.setup.dns_events.len() {
            match self.setup.dns_events.try_recv() {
                Ok(event) => self.aggregator.add_dns(event),
                Err(_) => self.history.note_overflow(now),
            }
        }
        self.dns_events = 0;
        for kind in kinds {
            self.aggregator.add(kind);
        }
        let assignments = self.setup.desired.borrow_and_update().assignments.clone();
        let locals = self.setup.locals.borrow_and_update().clone();
        let previous = std::mem::replace(&mut self.assignments, assignments);
        let mut all_locals = std::mem::replace(&mut self.locals, locals);
        if self.aggregator.is_empty() {
            return;
        }
        // The traffic may belong to a container that has just started, or to one that has just ended.
        Arc::make_mut(&mut all_locals).extend(Endpoints::clone(&self.locals));
        let excerpt = self
            .aggregator
            .excerpt(&[&*previous, &*self.assignments], &all_locals);
        let mut flows = self.aggregator.take_flows(&excerpt, &all_locals, now);
        let renamed = self.aggregator.rename(&mut self.flows_in_period);
        let with_address = flows.iter().filter(|flow| !flow.to.address.is_empty());
        self.flows_in_period.extend(with_address.cloned());
        flows.splice(..0, renamed);
        let has_new = self.history.add(flows, now);
        self.save_within(if has_new { Duration::ZERO } else { REFRESH_INTERVAL });
    }

    fn save_within(&mut self, delay: Duration) {
        let at = Instant::now() + delay;
        self.save_at = Some(self.save_at.map_or(at, |earlier| earlier.min(at)));
    }

    /// Writes the file. After a failure, the next period tries again.
    async fn save(&mut self) {
        let path = self.setup.state_dir.join(FILE);
        let content = self.history.encode();
        let write = move || {
            let content = content.on_file("encode", &path)?;
            checksummed_file::write(&path, &content, true).on_file("write", &path)
        };
        match blocking(write).await {
            Ok(()) => self.save_at = None,
            Err(error) => tracing::warn!(error = %chain(&error), "cannot save the flow history"),
        }
    }
}

/// Reads the file. A damaged file is kept for analysis, and the history starts again.
fn load(path: &Path) -> History {
    let reason = match checksummed_file::read(path) {
        Content::Missing => return History::default(),
        Content::Damaged(reason) => reason,
        Content::Intact(bytes) => match History::decode(&bytes) {
            Ok(history) => return history,
            Err(error) => chain(&error),
        },
    };
    tracing::warn!(reason, "the flow history is damaged, and starts again");
    if let Err(error) = checksummed_file::retain_damaged(path) {
        tracing::warn!(error = %chain(&error), "cannot keep the damaged flow history");
    }
    History::default()
}

#[cfg(test)]
mod tests;
