//! Handles one query, either from the table or a cache, or by forwarding it to another name server. The
//! client gets SERVFAIL if forwarding fails, or if too many queries are pending. The limits are in
//! `io/upstream.rs`.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hickory_proto::op::ResponseCode;
use skep_common::chain;
use skep_common::limiter::FairPermit;
use tokio::sync::watch;
use tracing::debug;

use crate::core::message::{Action, Request, Transport, respond};
use crate::io::upstream::{Upstream, query_container_resolver};
use crate::metrics::{Counts, Outcome};
use crate::table::{ContainerResolver, Table};

/// How a listener identifies its clients.
#[derive(Clone, Debug)]
pub enum Origin {
    /// The client is the source address of each query.
    Source,
    /// The listener is inside one container, so all queries come from that container. The channel has the
    /// container's key in the table.
    Container(watch::Receiver<IpAddr>),
}

impl Origin {
    pub fn client(&self, source: IpAddr) -> IpAddr {
        match self {
            Self::Source => source,
            Self::Container(address) => *address.borrow(),
        }
    }
}

/// The state that all listeners share.
#[derive(Debug)]
pub struct Service {
    table: watch::Receiver<Arc<Table>>,
    upstream: Arc<Upstream>,
    shuffle_seed: AtomicU64,
    pub counts: Arc<Counts>,
}

/// The result of the non-blocking first phase of handling a query.
#[derive(Debug)]
pub enum Resolution {
    Ignore,
    Reply(Vec<u8>),
    /// The query must be forwarded upstream, which takes time. Finish it in a separate task.
    Pending(Box<PendingQuery>),
}

/// A query that will be forwarded upstream. It holds one of the slots for pending queries.
#[derive(Debug)]
pub struct PendingQuery {
    request: Request,
    upstream: Arc<Upstream>,
    /// The name server to query from inside the client's container, if the client has one.
    resolver: Option<ContainerResolver>,
    counts: Arc<Counts>,
    slot: FairPermit,
}

impl Service {
    pub fn new(table: watch::Receiver<Arc<Table>>, upstream: Upstream) -> Self {
        Self {
            table,
            upstream: Arc::new(upstream),
            shuffle_seed: AtomicU64::new(0),
            counts: Arc::default(),
        }
    }

    /// Returns the current table.
    pub fn table(&self) -> Arc<Table> {
        self.table.borrow().clone()
    }

    /// Answers a query at once if possible. If the query must be forwarded but too many are pending, it is
    /// answered with SERVFAIL. The client's resolver then retries, so no queue builds up here.
    pub fn begin(&self, client: IpAddr, bytes: &[u8], transport: Transport) -> Resolution {
        let table = self.table();
        let seed = self.shuffle_seed.fetch_add(1, Ordering::Relaxed);
        let request = match respond(&table, client, bytes, transport, seed) {
            Action::Ignore => return Resolution::Ignore,
            Action::Reply(reply) => {
                self.counts.add(Outcome::Table);
                return Resolution::Reply(reply);
            }
            Action::Forward(request) => request,
        };
        let entry = table.clients.get(&client.to_canonical());
        let resolver = entry.and_then(|entry| entry.resolver.clone());
        if resolver.is_none()
            && let Some(cached) = self.upstream.cached(&request)
        {
            self.counts.add(Outcome::Cache);
            return Resolution::Reply(request.relay(&cached));
        }
        let slot = self.upstream.admit(client);
        if slot.is_evicted() {
            debug!(%client, "query refused: too many questions upstream");
            self.counts.add(Outcome::Refused);
            return Resolution::Reply(request.empty_reply(ResponseCode::ServFail));
        }
        Resolution::Pending(Box::new(PendingQuery {
            request,
            upstream: Arc::clone(&self.upstream),
            resolver,
            counts: Arc::clone(&self.counts),
            slot,
        }))
    }
}

impl PendingQuery {
    /// Forwards the query and returns the reply. Takes a few seconds at most.
    pub async fn finish(self) -> Vec<u8> {
        let forwarding = async {
            match &self.resolver {
                Some(server) => query_container_resolver(server, &self.request).await,
                None => self.upstream.resolve(&self.request).await,
            }
        };
        let Some(response) = self.slot.run_until_evicted(forwarding).await else {
            debug!("query given up: another one needed its place");
            self.counts.add(Outcome::Refused);
            return self.request.empty_reply(ResponseCode::ServFail);
        };
        match response {
            Ok(message) => {
                self.counts.add(Outcome::Upstream);
                self.request.relay(&message)
            }
            Err(error) => {
                self.counts.add(Outcome::Failed);
                debug!(error = %chain(&error), "forwarding failed");
                self.request.empty_reply(ResponseCode::ServFail)
            }
        }
    }
}
