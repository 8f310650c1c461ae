//! Finds the services of which no task accepts requests, for `skep status`. Their tasks refuse connections, or
//! speak another protocol than the route.
//!
//! A request that gets no response only starts the probes. The gateway's own connections decide, so clients
//! cannot cause a report, and a report does not end when the clients give up.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use pingora_core::connectors::TransportConnector;
use pingora_core::upstreams::peer::{ALPN, HttpPeer};
use skep_routing::table::{Router, Scheme, Table, Target};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::upstream_connections::CONNECT_TIMEOUT;

const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// A service is reported after this many failed probes in a row.
const MAX_FAILURES: u32 = 3;
/// How many tasks of one service are probed at once.
const MAX_CONCURRENT_PROBES: usize = 8;
/// How long a probe waits for the first bytes of a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// A request that concerns no resource (RFC 9110, section 9.3.7).
const HTTP1_PROBE: &[u8] =
    b"OPTIONS * HTTP/1.1\r\nHost: localhost\r\nUser-Agent: skep-gateway\r\nConnection: close\r\n\r\n";
/// The client's preface, with an empty SETTINGS frame (RFC 9113, section 3.4).
const HTTP2_PROBE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The type of the frame with which every HTTP/2 server begins.
const SETTINGS_FRAME: u8 = 4;

/// The name of a service, and a port of its tasks. Both come from labels, so clients cannot add keys.
type Key = (String, u16);

#[derive(Debug, Default)]
pub struct Reachability {
    suspects: Mutex<BTreeMap<Key, Suspect>>,
}

#[derive(Debug)]
struct Suspect {
    router: Arc<Router>,
    /// The number of the latest probes that no task accepted.
    failures: u32,
}

impl Reachability {
    /// Starts probing the router's tasks and its authentication services, because one of them did not accept a
    /// connection, or did not respond.
    pub fn suspect(&self, router: &Arc<Router>) {
        for target in router.dependencies() {
            let key = (target.service.clone(), target.port);
            self.suspects.lock().entry(key).or_insert_with(|| Suspect {
                router: router.clone(),
                failures: 0,
            });
        }
    }

    /// The services that keep failing their probes, each with the port.
    pub fn unreachable(&self) -> BTreeMap<String, u16> {
        let suspects = self.suspects.lock();
        let failing = suspects
            .iter()
            .filter(|(_, suspect)| suspect.failures >= MAX_FAILURES);
        failing.map(|(key, _)| key.clone()).collect()
    }

    /// Probes each suspect until a task accepts, or its route changes. Never returns.
    pub async fn run<S: AsRef<Table>>(&self, state: impl Fn() -> Arc<S>) {
        loop {
            sleep(PROBE_INTERVAL).await;
            let targets = self.current_targets(S::as_ref(&state()));
            join_all(targets.into_iter().map(|(key, target)| async move {
                let is_reachable = accepts_requests(&target).await;
                self.record(&key, is_reachable);
            }))
            .await;
        }
    }

    /// Returns the targets that have tasks. Forgets the suspects whose router is gone, or has another port.
    fn current_targets(&self, table: &Table) -> Vec<(Key, Arc<Target>)> {
        let mut targets = Vec::new();
        self.suspects.lock().retain(|key, suspect| {
            let current = table.current_router(&suspect.router).into_iter();
            let mut dependencies = current.flat_map(|router| router.dependencies());
            let Some(target) = dependencies.find(|target| target.service == key.0 && target.port == key.1)
            else {
                return false;
            };
            // The next tasks need time to start, and are then probed without a further request.
            if target.backends.is_empty() {
                suspect.failures = 0;
            } else {
                targets.push((key.clone(), target));
            }
            true
        });
        targets
    }

    fn record(&self, key: &Key, is_reachable: bool) {
        let mut suspects = self.suspects.lock();
        if is_reachable {
            suspects.remove(key);
        } else if let Some(suspect) = suspects.get_mut(key) {
            suspect.failures = suspect.failures.saturating_add(1);
        }
    }
}

/// Whether any task passes its probe.
async fn accepts_requests(target: &Target) -> bool {
    let backends = target.backends.iter();
    let addresses = Vec::from_iter(backends.map(|backend| SocketAddr::new(backend.address, target.port)));
    let probes = stream::iter(addresses).map(|address| probe(address, target.scheme));
    let results = probes.buffer_unordered(MAX_CONCURRENT_PROBES);
    results.any(std::future::ready).await
}

/// Whether the task accepts a connection, and does not respond in another protocol. A task that sends nothing
/// passes, because a working server may drop the requests for a host that it does not know.
async fn probe(address: SocketAddr, scheme: Scheme) -> bool {
    match scheme {
        Scheme::Https => completes_tls_handshake(address).await,
        Scheme::Http => {
            let start = first_bytes(address, HTTP1_PROBE).await;
            start.is_some_and(|start| b"HTTP".starts_with(&start))
        }
        Scheme::H2c => {
            let start = first_bytes(address, HTTP2_PROBE).await;
            start.is_some_and(|start| start.get(3).is_none_or(|frame| *frame == SETTINGS_FRAME))
        }
    }
}

/// Returns up to four bytes of the response, or `None` if the task accepts no connection.
async fn first_bytes(address: SocketAddr, request: &[u8]) -> Option<Vec<u8>> {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    let mut socket = connected.ok()?.ok()?;
    let mut start = Vec::new();
    let exchange = async {
        // A server of another protocol may close the connection after its greeting, which is still readable.
        socket.write_all(request).await.ok();
        (&mut socket).take(4).read_to_end(&mut start).await
    };
    // After an error or a timeout, the bytes that have arrived decide.
    timeout(RESPONSE_TIMEOUT, exchange).await.ok();
    Some(start)
}

/// Connects as a request does: without SNI, and without verifying the certificate.
async fn completes_tls_handshake(address: SocketAddr) -> bool {
    static CONNECTOR: OnceLock<TransportConnector> = OnceLock::new();
    let mut peer = HttpPeer::new(address, true, address.ip().to_string());
    peer.options.verify_cert = false;
    peer.options.verify_hostname = false;
    peer.options.alpn = ALPN::H2H1;
    let connector = CONNECTOR.get_or_init(|| TransportConnector::new(None));
    let connected = timeout(CONNECT_TIMEOUT * 2, connector.new_stream(&peer)).await;
    matches!(connected, Ok(Ok(_)))
}

#[cfg(test)]
mod tests;
