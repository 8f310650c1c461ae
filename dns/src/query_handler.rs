//! Handles one query, either from the table or by forwarding it to another name server. The
//! client gets SERVFAIL if forwarding fails, or if too many queries are pending. The limits are in
//! `io/upstream.rs`.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hickory_proto::op::ResponseCode;
use skep_common::chain;
use skep_common::limiter::FairPermit;
use tokio::sync::watch;
use tracing::{debug, warn};

use crate::core::egress::{self, Egress};
use crate::core::message::{Action, Request, Transport, name_text, respond};
use crate::core::relay::{RawQuery, address_records, is_success};
use crate::core::route::Route;
use crate::core::violation::Rule;
use crate::egress_observer::{AnsweredQuery, Observer, ResolvedName};
use crate::io::upstream::{Fallback, Upstream, forward};
use crate::io::upstream_socket::Target;
use crate::metrics::{Counts, Outcome};
use crate::table::Table;

/// How a listener identifies its clients.
#[derive(Clone, Debug)]
pub enum Origin {
    /// The client is the source address of each query.
    Source,
    /// The listener is inside one container, so all queries come from that container. The channel holds the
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
pub struct QueryHandler {
    table: watch::Receiver<Arc<Table>>,
    upstream: Upstream,
    observer: Option<Arc<dyn Observer>>,
    shuffle_seed: AtomicU64,
    pub counts: Arc<Counts>,
}

/// The result of the non-blocking first phase of handling a query.
#[derive(Debug)]
pub enum Resolution {
    Ignore,
    /// A reply from the table. A listener may cache it, and counts each hit as [`Outcome::Table`].
    Table(Vec<u8>),
    /// Any other reply. It must not be cached, because the observer must see every denial and resolved name.
    Reply(Vec<u8>),
    /// The query must be forwarded upstream, which takes time. Finish it in a separate task.
    Pending(Box<PendingQuery>),
}

/// A query that will be forwarded upstream. It holds one of the permits for pending queries.
#[derive(Debug)]
pub struct PendingQuery {
    client: IpAddr,
    request: Request,
    query: RawQuery,
    transport: Transport,
    targets: Vec<Target>,
    fallback: Option<Fallback>,
    relay: Relay,
    counts: Arc<Counts>,
    permit: FairPermit,
}

/// Passes the responses of other servers on to one client.
#[derive(Debug)]
struct Relay {
    observer: Option<Arc<dyn Observer>>,
    /// The identity of the client's service.
    service: u64,
    egress: Option<Arc<Egress>>,
    /// Whether the client cannot have chosen the response's addresses. Only such a response opens them.
    is_trusted: bool,
}

impl Relay {
    /// Returns the reply. First passes the resolved addresses to the observer, so that the data plane can
    /// allow connections to them.
    fn reply(&self, request: &Request, response: Vec<u8>) -> Vec<u8> {
        let Some(observer) = &self.observer else {
            return response;
        };
        let name = name_text(request.query());
        let egress = self.egress.as_deref().filter(|_| self.is_trusted);
        let patterns: Vec<u64> = egress.iter().flat_map(|egress| egress.matching(&name)).collect();
        let resolved = ResolvedName {
            name: &name,
            addresses: &egress::addresses(request.query().name(), &address_records(&response)),
            service: if self.is_trusted { self.service } else { 0 },
            patterns: &patterns,
        };
        match observer.on_resolved(&resolved) {
            Ok(()) => response,
            Err(error) => {
                warn!(error = %chain(&*error), name, "cannot admit the addresses of an allowed name");
                request.empty_reply(ResponseCode::ServFail)
            }
        }
    }
}

/// Reports a query to the observer. `response` is an upstream server's response.
fn report(observer: Option<&dyn Observer>, client: IpAddr, request: &Request, response: Option<&[u8]>) {
    let Some(observer) = observer else { return };
    observer.on_answered(&|| {
        let name = name_text(request.query()).to_ascii_lowercase();
        let addresses = response.filter(|response| is_success(response)).map(|response| {
            let found = egress::addresses(request.query().name(), &address_records(response));
            found.into_iter().map(|(address, _)| address).collect::<Vec<_>>()
        });
        let mut violations = request.violations().to_vec();
        if addresses.is_some() && name.contains('.') {
            // The name is also public, so isolation has refused nothing.
            violations.retain(|violation| violation.rule == Rule::Egress);
        }
        AnsweredQuery {
            client,
            name,
            addresses,
            violations,
        }
    });
}

impl QueryHandler {
    pub fn new(
        table: watch::Receiver<Arc<Table>>,
        upstream: Upstream,
        observer: Option<Arc<dyn Observer>>,
    ) -> Self {
        Self {
            table,
            upstream,
            observer,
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
        let (request, query) = match respond(&table, client, bytes, transport, seed) {
            Action::Ignore => return Resolution::Ignore,
            Action::Reply(reply) => {
                self.counts.add(Outcome::Table);
                return Resolution::Table(reply);
            }
            Action::Audit(request, reply) => {
                self.counts.add(Outcome::Table);
                report(self.observer.as_deref(), client, &request, None);
                return Resolution::Reply(reply);
            }
            Action::Deny(request) => {
                self.counts.add(Outcome::Denied);
                report(self.observer.as_deref(), client, &request, None);
                // Reply with NXDOMAIN, because musl stops trying its search domains after REFUSED
                // (cilium/cilium#11034).
                return Resolution::Reply(request.empty_reply(ResponseCode::NXDomain));
            }
            Action::Forward(request, query) => (request, query),
        };
        let entry = table.clients.get(&client.to_canonical());
        let route = entry.map_or(Route::NodeServers, |entry| {
            Route::of(entry, &name_text(request.query()))
        });
        let relay = Relay {
            observer: self.observer.clone(),
            service: entry.map_or(0, |entry| entry.identities[0]),
            egress: entry.and_then(|entry| entry.egress.clone()),
            is_trusted: route.is_trusted() && !query.has_answers(),
        };
        let permit = self.upstream.admit(client);
        if permit.is_evicted() {
            debug!(%client, "query refused: too many pending upstream queries");
            self.counts.add(Outcome::Refused);
            return Resolution::Reply(request.empty_reply(ResponseCode::ServFail));
        }
        let mut targets = self.upstream.targets(route);
        if let Some(entry) = entry.filter(|_| route.is_trusted()) {
            targets.retain(|target| !entry.is_reached_at(target.address().ip()));
        }
        Resolution::Pending(Box::new(PendingQuery {
            client,
            request,
            query,
            transport,
            targets,
            fallback: entry.and_then(|entry| self.upstream.fallback(entry, route)),
            relay,
            counts: Arc::clone(&self.counts),
            permit,
        }))
    }
}

impl PendingQuery {
    /// Forwards the query and returns the reply.
    pub async fn finish(self) -> Vec<u8> {
        let (targets, query, transport) = (&self.targets, &self.query, self.transport);
        let (fallback, reverse) = (self.fallback.as_ref(), self.request.reverse_address());
        let forwarding = async move {
            match fallback {
                Some(fallback) => fallback.forward(targets, query, reverse, transport).await,
                None => forward(targets, query, transport).await,
            }
        };
        let Some(response) = self.permit.run_until_evicted(forwarding).await else {
            debug!("query evicted by a newer one");
            self.counts.add(Outcome::Refused);
            return self.request.empty_reply(ResponseCode::ServFail);
        };
        let observer = self.relay.observer.as_deref();
        report(observer, self.client, &self.request, response.as_deref().ok());
        match response {
            Ok(response) => {
                self.counts.add(Outcome::Upstream);
                self.relay.reply(&self.request, response)
            }
            Err(error) => {
                self.counts.add(Outcome::Failed);
                debug!(error = %chain(&error), "forwarding failed");
                self.request.empty_reply(ResponseCode::ServFail)
            }
        }
    }
}
