//! Delays a task's stop signal while it has connections. At first, every open connection counts, because a
//! silent one may be waiting for a response. After that, only downloads and uploads count, and only while
//! another task serves new clients. The connections of a busy pool never end, so they must not count: with
//! `stop-first`, each of them would delay the update of every slot.
//!
//! The container's own sockets show every connection: through a published port, a VIP, the gateway or the
//! task's own address. The flow tables are not enough, because a flow to a VIP is stored only on the client's
//! node.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use skep_host::error_format::chain;
use skep_model::{Assignments, TaskId};
use skep_network::core::tcp_diag::Connection;
use skep_network::io::tcp_diag;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{Outcome, Worker, uses_host_network};
use crate::core::plan::Millis;
use crate::io::container_sockets;

const OPEN_POLL_INTERVAL: Duration = Duration::from_millis(40);
const TRANSFER_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A connection that has carried no data for this long counts as idle.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// A download or an upload carries at least this many bytes for each byte in the other direction. Some bytes
/// do flow back, such as the window updates of HTTP/2.
const MIN_TRANSFER_RATIO: u64 = 100;

/// The source of the observations that decide when a drain ends.
trait Source {
    async fn has_connections(&self) -> bool;
    fn connections(&self) -> Vec<Connection>;
    fn is_served_by_others(&self) -> bool;
}

struct StoppingTask<'a> {
    worker: &'a Worker,
    id: &'a TaskId,
    pid: i64,
}

impl Source for StoppingTask<'_> {
    async fn has_connections(&self) -> bool {
        // If the process is gone, there is nothing to wait for.
        let open = container_sockets::open_connections(self.pid).await;
        let desired = self.worker.channels.desired.borrow();
        let task = desired.task(self.id);
        task.is_some_and(|task| task.drain != 0 && !uses_host_network(task))
            && open.is_ok_and(|open| open > 0)
    }

    fn connections(&self) -> Vec<Connection> {
        let namespace = format!("/proc/{}/ns/net", self.pid);
        tcp_diag::connections(Path::new(&namespace)).unwrap_or_else(|error| {
            tracing::warn!(error = %chain(&error), "cannot wait for transfers");
            Vec::new()
        })
    }

    fn is_served_by_others(&self) -> bool {
        is_served_by_others(&self.worker.channels.desired.borrow().assignments, self.id)
    }
}

impl Worker {
    /// Waits for the task's open connections for at most `remaining`, and for its transfers for at most
    /// `transfer_remaining`. Both times begin now.
    pub(super) async fn drain(
        &self,
        id: &TaskId,
        pid: i64,
        remaining: Millis,
        transfer_remaining: Millis,
    ) -> Outcome {
        let task = StoppingTask {
            worker: self,
            id,
            pid,
        };
        let [open, transfer] = [remaining, transfer_remaining].map(Duration::from_millis);
        if !drain(&task, open, transfer).await {
            tracing::info!("the task stops with connections left");
        }
        Outcome::Drained
    }
}

/// Returns whether all connections have ended. The first check is delayed by one poll interval, so that
/// connections that are still in flight can arrive.
async fn drain(source: &impl Source, open_limit: Duration, transfer_limit: Duration) -> bool {
    let deadline = Instant::now() + transfer_limit;
    let closed = async {
        sleep(OPEN_POLL_INTERVAL).await;
        container_sockets::poll_while(OPEN_POLL_INTERVAL, || source.has_connections()).await;
    };
    if timeout(open_limit, closed).await.is_ok() {
        return true;
    }
    transfer_limit > open_limit && timeout_at(deadline, wait_for_transfers(source)).await == Ok(true)
}

/// Waits while a connection that is open now transfers data. Later connections do not count, because a port
/// in host mode keeps getting new ones. Returns whether all connections have ended.
async fn wait_for_transfers(source: &impl Source) -> bool {
    let mut awaited: Option<BTreeMap<u64, Connection>> = None;
    while source.is_served_by_others() && source.has_connections().await {
        let connections = source.connections();
        let awaited = awaited.get_or_insert_with(|| connections.iter().map(|c| (c.id, *c)).collect());
        let goes_on = |now: &Connection| awaited.get(&now.id).is_some_and(|first| is_transfer(first, now));
        if !connections.iter().any(goes_on) {
            return false;
        }
        sleep(TRANSFER_POLL_INTERVAL).await;
    }
    !source.has_connections().await
}

/// Whether a connection is active, and its data has flowed in one direction between two observations.
fn is_transfer(first: &Connection, now: &Connection) -> bool {
    let sent = now.sent_bytes.saturating_sub(first.sent_bytes);
    let received = now.received_bytes.saturating_sub(first.received_bytes);
    now.idle_time < IDLE_TIMEOUT && sent.min(received) <= sent.max(received) / MIN_TRANSFER_RATIO
}

/// Whether a published port or a VIP sends new connections to another task of the stopping task's service.
fn is_served_by_others(assignments: &Assignments, id: &TaskId) -> bool {
    let Some(task) = assignments.tasks.get(id) else {
        return false;
    };
    let published = assignments.published.get(&task.service_id);
    let mut endpoints = assignments.endpoints.values();
    published.is_some_and(|service| service.tasks.iter().any(|other| !other.draining))
        || endpoints.any(|other| other.service_id == task.service_id && !other.draining)
}

#[cfg(test)]
mod tests {
    use skep_model::{EndpointAssignment, TaskAssignment};

    use super::*;

    const NEVER: u64 = 9999;

    /// A connection that opens, sends its last data, and closes at these seconds.
    type Client = [u64; 3];

    struct Script {
        start: Instant,
        clients: Vec<Client>,
        /// The second at which the service's last other task stops.
        others_until: u64,
        /// The bytes that each connection sends and receives per second.
        rates: [u64; 2],
    }

    impl Source for Script {
        async fn has_connections(&self) -> bool {
            !self.connections().is_empty()
        }

        fn connections(&self) -> Vec<Connection> {
            let now = self.start.elapsed();
            let clients = (0..).zip(&self.clients);
            let open = clients.filter(|(_, [opens, _, closes])| (*opens..*closes).contains(&now.as_secs()));
            let connections = open.map(|(id, [_, last_data, _])| Connection {
                id,
                idle_time: now.saturating_sub(Duration::from_secs(*last_data)),
                sent_bytes: self.rates[0] * now.as_secs().min(*last_data),
                received_bytes: self.rates[1] * now.as_secs().min(*last_data),
            });
            connections.collect()
        }

        fn is_served_by_others(&self) -> bool {
            self.start.elapsed().as_secs() < self.others_until
        }
    }

    async fn seconds(clients: &[Client], others_until: u64, limits: [u64; 2]) -> u64 {
        let script = Script {
            start: Instant::now(),
            clients: clients.to_vec(),
            others_until,
            rates: [1000, 0],
        };
        let [open, transfer] = limits.map(Duration::from_secs);
        drain(&script, open, transfer).await;
        script.start.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn only_transfers_prolong_the_drain() {
        let idle = [0, 0, NEVER];
        let endless = [0, NEVER, NEVER];
        for (clients, expected) in [
            (vec![], 0),
            (vec![[0, 0, 3]], 3),
            (vec![idle], 5),
            (vec![idle, [0, 29, 29]], 29),
            (vec![[0, 29, NEVER]], 34),
            (vec![endless], 60),
            (vec![[0, 9, 9], [7, NEVER, NEVER]], 9),
        ] {
            assert_eq!(seconds(&clients, NEVER, [5, 60]).await, expected, "{clients:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_connection_pool_is_no_transfer() {
        for (kind, rates, expected) in [
            ("pool", [20_000, 1000], 6),
            ("download by HTTP/2", [32_768, 70], 60),
            ("upload", [0, 1000], 60),
        ] {
            let script = Script {
                start: Instant::now(),
                clients: vec![[0, NEVER, NEVER]],
                others_until: NEVER,
                rates,
            };
            drain(&script, Duration::from_secs(5), Duration::from_secs(60)).await;
            assert_eq!(script.start.elapsed().as_secs(), expected, "{kind}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_transfer_never_keeps_a_service_down() {
        assert_eq!(seconds(&[[0, NEVER, NEVER]], 0, [5, 60]).await, 5);
        assert_eq!(seconds(&[[0, NEVER, NEVER]], 20, [5, 60]).await, 20);
    }

    #[tokio::test(start_paused = true)]
    async fn an_explicit_drain_time_is_the_limit() {
        assert_eq!(seconds(&[[0, NEVER, NEVER]], NEVER, [2, 2]).await, 2);
        assert_eq!(seconds(&[[0, 0, NEVER]], 0, [90, 90]).await, 90);
    }

    #[test]
    fn only_a_ready_task_of_the_same_service_serves() {
        for (service, draining, expected) in
            [("web", false, true), ("web", true, false), ("db", false, false)]
        {
            let mut assignments = Assignments::single(TaskAssignment {
                id: "old".into(),
                service_id: "web".into(),
                ..TaskAssignment::default()
            });
            assignments.put(EndpointAssignment {
                service_id: service.into(),
                draining,
                ..EndpointAssignment::default()
            });
            assert_eq!(is_served_by_others(&assignments, &"old".into()), expected);
        }
    }
}
