//! Answers one query: from the table or a cache, or by asking another name server. The client gets SERVFAIL if forwarding fails, or if
//! too many queries are pending. The limits are in `io/upstream.rs`.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hickory_proto::op::ResponseCode;
use skep_common::chain;
use skep_common::limiter::Place;
use tokio::sync::watch;
use tracing::debug;

use crate::core::message::{Request, Step, Transport, respond};
use crate::counts::{Counts, Outcome};
use crate::io::upstream::{Upstream, ask_inside};
use crate::table::{Inside, Table};

/// How a listener identifies its clients.
#[derive(Clone, Debug)]
pub enum Origin {
    /// The client is the source address of each query.
    Source,
    /// The listener is inside one container, which has this address in the table.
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
    turn: AtomicU64,
    pub counts: Arc<Counts>,
}

/// The result of the non-blocking first phase of handling a query.
#[derive(Debug)]
pub enum First {
    Nothing,
    Reply(Vec<u8>),
    /// The query must be forwarded upstream, which takes time. Finish it in a separate task.
    Pending(Box<Pending>),
}

/// A query that holds a slot for being forwarded upstream.
#[derive(Debug)]
pub struct Pending {
    request: Request,
    upstream: Arc<Upstream>,
    /// The client's own DNS server, if it has one.
    own: Option<Inside>,
    counts: Arc<Counts>,
    place: Place,
}

impl Service {
    pub fn new(table: watch::Receiver<Arc<Table>>, upstream: Upstream) -> Self {
        Self {
            table,
            upstream: Arc::new(upstream),
            turn: AtomicU64::new(0),
            counts: Arc::default(),
        }
    }

    /// Returns the current table.
    pub fn table(&self) -> Arc<Table> {
        self.table.borrow().clone()
    }

    /// Answers a query at once if possible. A query that must be forwarded but gets no slot is answered with SERVFAIL: the client's resolver retries, and nothing piles up here.
    pub fn begin(&self, client: IpAddr, bytes: &[u8], transport: Transport) -> First {
        let table = self.table();
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let request = match respond(&table, client, bytes, transport, turn) {
            Step::Ignore => return First::Nothing,
            Step::Reply(reply) => {
                self.counts.add(Outcome::Table);
                return First::Reply(reply);
            }
            Step::Forward(request) => request,
        };
        let known = table.clients.get(&client.to_canonical());
        let own = known.and_then(|known| known.own.clone());
        if own.is_none()
            && let Some(kept) = self.upstream.cached(&request)
        {
            self.counts.add(Outcome::Cache);
            return First::Reply(request.relay(&kept));
        }
        let place = self.upstream.admit(client);
        if place.is_lost() {
            debug!(%client, "query refused: too many questions upstream");
            self.counts.add(Outcome::Refused);
            return First::Reply(request.refuse(ResponseCode::ServFail));
        }
        First::Pending(Box::new(Pending {
            request,
            upstream: Arc::clone(&self.upstream),
            own,
            counts: Arc::clone(&self.counts),
            place,
        }))
    }
}

impl Pending {
    /// Forwards the query and returns the reply. Takes a few seconds at most.
    pub async fn finish(self) -> Vec<u8> {
        let asking = async {
            match &self.own {
                Some(server) => ask_inside(server, &self.request).await,
                None => self.upstream.resolve(&self.request).await,
            }
        };
        let Some(answer) = self.place.hold(asking).await else {
            debug!("query given up: another one needed its place");
            self.counts.add(Outcome::Refused);
            return self.request.refuse(ResponseCode::ServFail);
        };
        match answer {
            Ok(message) => {
                self.counts.add(Outcome::Upstream);
                self.request.relay(&message)
            }
            Err(error) => {
                self.counts.add(Outcome::Failed);
                debug!(error = %chain(&error), "forwarding failed");
                self.request.refuse(ResponseCode::ServFail)
            }
        }
    }
}
