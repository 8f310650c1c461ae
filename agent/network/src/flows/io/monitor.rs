//! Reports this node's connections in batches, for `skep flows`. The eBPF programs report packets only while
//! a client reads the batches. `core/summary.rs` adds the names.

use std::sync::Arc;
use std::time::Duration;

use skep_ebpf_loader::Watch;
use skep_host::error_format::chain;
use skep_model::{Flow, Timestamp};
use tokio::sync::broadcast::error::TryRecvError;
use tokio::sync::{Mutex, broadcast, watch};
use tokio::time::{MissedTickBehavior, interval};

use crate::core::endpoint::Endpoints;
use crate::datapath::io::queries::{Queries, Query};
use crate::flows::core::summary::FlowAggregator;
use crate::policy::io::dns_observer::DnsObserver;
use crate::{DesiredNetworkState, NetworkError};

/// How often the eBPF ring buffer is drained. The interval is short because the buffer is small.
const READ_INTERVAL: Duration = Duration::from_millis(100);
/// One batch for `skep flows` is sent after this many reads of the ring buffer.
const READS_PER_BATCH: u32 = 5;
/// How many batches are queued for a slow reader. When the queue is full, the reader misses the oldest
/// batches.
const BATCH_QUEUE_SIZE: usize = 16;

/// Flows of the last half second.
pub type Batch = Arc<Vec<Flow>>;

#[derive(Debug)]
pub struct FlowMonitor {
    queries: Queries,
    dns_observer: Arc<DnsObserver>,
    desired: watch::Receiver<DesiredNetworkState>,
    locals: watch::Receiver<Arc<Endpoints>>,
    /// Each `skep flows` command receives the observed connections through this channel. `None` while no such
    /// command runs.
    subscribers: Mutex<Option<broadcast::Sender<Batch>>>,
}

impl FlowMonitor {
    pub fn new(
        queries: Queries,
        dns_observer: Arc<DnsObserver>,
        desired: watch::Receiver<DesiredNetworkState>,
        locals: watch::Receiver<Arc<Endpoints>>,
    ) -> Self {
        Self {
            queries,
            dns_observer,
            desired,
            locals,
            subscribers: Mutex::default(),
        }
    }

    /// See [`crate::Network::flows`].
    pub async fn subscribe(
        self: &Arc<Self>,
        now: impl Fn() -> Timestamp + Send + 'static,
    ) -> Result<broadcast::Receiver<Batch>, NetworkError> {
        let mut subscribers = self.subscribers.lock().await;
        if let Some(sender) = &*subscribers {
            return Ok(sender.subscribe());
        }
        let watch = self.start_flow_watch().await?;
        let (sender, receiver) = broadcast::channel(BATCH_QUEUE_SIZE);
        *subscribers = Some(sender.clone());
        tokio::spawn(Arc::clone(self).stream_batches(watch, sender, now));
        Ok(receiver)
    }

    async fn start_flow_watch(&self) -> Result<Watch, NetworkError> {
        self.queries.send(Query::Watch).await
    }

    /// Sends batches until the last reader has gone or the network stops.
    async fn stream_batches(
        self: Arc<Self>,
        mut watch: Watch,
        sender: broadcast::Sender<Batch>,
        now: impl Fn() -> Timestamp + Send + 'static,
    ) {
        let mut aggregator = FlowAggregator::default();
        let mut dns_events = self.dns_observer.subscribe();
        let mut tick = interval(READ_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for read in 1_u32.. {
            tick.tick().await;
            if let Err(error) = watch.read(|sample| aggregator.add(sample)) {
                tracing::warn!(error = %chain(&error), "cannot read all flow samples from the eBPF programs");
            }
            loop {
                match dns_events.try_recv() {
                    Ok(event) => aggregator.add_dns(event),
                    // `skep flows` shows only samples, so it does no harm if some DNS events are lost.
                    Err(TryRecvError::Lagged(_)) => {}
                    Err(TryRecvError::Empty | TryRecvError::Closed) => break,
                }
            }
            if read % READS_PER_BATCH != 0 {
                continue;
            }
            if sender.receiver_count() == 0 {
                let mut subscribers = self.subscribers.lock().await;
                // Count the readers again, because a new reader may have subscribed before the lock was
                // taken.
                if sender.receiver_count() == 0 {
                    *subscribers = None;
                    return;
                }
            }
            if !aggregator.is_empty() {
                let assignments = self.desired.borrow().assignments.clone();
                let locals = self.locals.borrow().clone();
                let flows = aggregator.take_flows(&assignments, &locals, now());
                // A send fails only if there is no reader. The loop then ends before the next batch.
                drop(sender.send(Arc::new(flows)));
            }
            if watch.is_stale() {
                // Dropping a watch turns off the eBPF programs' packet reports. So drop the old watch before
                // starting the new one.
                drop(watch);
                match self.start_flow_watch().await {
                    Ok(next) => watch = next,
                    Err(error) => {
                        tracing::warn!(error = %chain(&error), "flow reporting has stopped");
                        *self.subscribers.lock().await = None;
                        return;
                    }
                }
            }
        }
    }
}
