//! Starts and stops the DNS server for clients outside the swarm. Opens and closes sockets as addresses are
//! added and removed, and retries ports that are in use.
//!
//! This server has its own thread. Containers are answered by a separate server on the agent's threads, so
//! outside clients cannot slow down the containers' queries.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use hickory_server::zone_handler::Catalog;
use rustls::ServerConfig;
use skep_common::watch_channel::publish;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::warn;

pub use crate::io::external::BindError;
use crate::io::external::{Responder, Sockets};
use crate::zone_catalog;
use crate::zones::Zones;

/// Delay between attempts to bind a port that another process holds.
const BIND_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The addresses that the server listens on, and the bind errors for the remaining addresses.
#[derive(Clone, Debug, Default)]
pub struct ListenStatus {
    pub addresses: BTreeSet<IpAddr>,
    pub bind_errors: Vec<Arc<BindError>>,
}

/// A running server for clients outside the swarm. Dropping it stops the server.
pub struct ExternalServer {
    /// The channels to the server's thread. Always `Some`, except during drop.
    channels: Option<Channels>,
    status: watch::Receiver<ListenStatus>,
    thread: Option<JoinHandle<()>>,
}

struct Channels {
    addresses: watch::Sender<BTreeSet<IpAddr>>,
    catalog: watch::Sender<Arc<Catalog>>,
}

impl ExternalServer {
    /// Starts the server. `tls` configures port 853, and chooses the certificate.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn start(tls: Arc<ServerConfig>) -> io::Result<ExternalServer> {
        let channels = Channels {
            addresses: watch::Sender::default(),
            catalog: watch::Sender::default(),
        };
        let (status, status_rx) = watch::channel(ListenStatus::default());
        let mut reconciler = ListenerReconciler {
            responder: Arc::new(Responder::new(channels.catalog.subscribe())),
            tls,
            servers: BTreeMap::new(),
            status,
        };
        let addresses = channels.addresses.subscribe();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let thread = std::thread::Builder::new().name("skep-dns".to_string());
        let thread = thread.spawn(move || runtime.block_on(reconciler.run(addresses)))?;
        Ok(ExternalServer {
            channels: Some(channels),
            status: status_rx,
            thread: Some(thread),
        })
    }

    /// Sets the addresses to listen on and the zones to serve.
    pub fn update(&self, addresses: BTreeSet<IpAddr>, zones: Zones) {
        if let Some(channels) = &self.channels {
            channels
                .catalog
                .send_replace(Arc::new(zone_catalog::build(zones)));
            publish(&channels.addresses, addresses);
        }
    }

    pub fn status(&self) -> watch::Receiver<ListenStatus> {
        self.status.clone()
    }
}

impl Drop for ExternalServer {
    /// Waits for the thread to end, so that the ports are free afterwards.
    fn drop(&mut self) {
        self.channels = None;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            warn!("the DNS server for clients outside had panicked");
        }
    }
}

/// Binds the ports on these addresses briefly as a test, and returns the errors.
pub fn try_ports(addresses: &BTreeSet<IpAddr>) -> Vec<BindError> {
    let tried = addresses.iter().map(|address| Sockets::bind(*address));
    tried.filter_map(Result::err).collect()
}

struct ListenerReconciler {
    responder: Arc<Responder>,
    tls: Arc<ServerConfig>,
    servers: BTreeMap<IpAddr, JoinSet<!>>,
    status: watch::Sender<ListenStatus>,
}

impl ListenerReconciler {
    /// Keeps the listeners in sync with the desired addresses, until the channel closes.
    async fn run(&mut self, mut desired: watch::Receiver<BTreeSet<IpAddr>>) {
        loop {
            let addresses = desired.borrow_and_update().clone();
            let bind_errors = self.reconcile(&addresses);
            let all_bound = bind_errors.is_empty();
            self.status.send_replace(ListenStatus {
                addresses: self.servers.keys().copied().collect(),
                bind_errors,
            });
            let changed = if all_bound {
                desired.changed().await
            } else {
                timeout(BIND_RETRY_DELAY, desired.changed())
                    .await
                    .unwrap_or(Ok(()))
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Opens and closes sockets to match `addresses`. Returns the errors for ports that could not be bound.
    fn reconcile(&mut self, addresses: &BTreeSet<IpAddr>) -> Vec<Arc<BindError>> {
        self.servers.retain(|address, _| addresses.contains(address));
        let mut bind_errors = Vec::new();
        for address in addresses {
            if self.servers.contains_key(address) {
                continue;
            }
            let server = Sockets::bind(*address).and_then(|sockets| {
                let failed = |source| BindError {
                    address: *address,
                    port: 53,
                    transport: "udp",
                    source,
                };
                sockets
                    .serve(&self.responder, Arc::clone(&self.tls))
                    .map_err(failed)
            });
            match server {
                Ok(server) => {
                    self.servers.insert(*address, server);
                }
                Err(error) => bind_errors.push(Arc::new(error)),
            }
        }
        bind_errors
    }
}
