//! Starts and stops the DNS server for clients outside the swarm. Opens and closes sockets as addresses come and go, and retries ports
//! that are in use.
//!
//! This server has its own thread. Containers are answered by a separate server on the agent's threads, so outside clients cannot slow
//! down the containers' queries.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use hickory_server::zone_handler::Catalog;
use rustls::ServerConfig;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::warn;

use crate::catalog;
pub use crate::io::outside::Busy;
use crate::io::outside::{Answers, Sockets};
use crate::zones::Zones;

/// Delay between attempts to bind a port that another process holds.
const PAUSE: Duration = Duration::from_secs(2);

/// The addresses that the server listens on, and the bind errors of the others.
#[derive(Clone, Debug, Default)]
pub struct Standing {
    pub addresses: BTreeSet<IpAddr>,
    pub busy: Vec<Arc<Busy>>,
}

/// A running server for clients outside the swarm. Dropping it stops the server.
pub struct Outside {
    /// Always `Some`, except during drop.
    channels: Option<Channels>,
    standing: watch::Receiver<Standing>,
    thread: Option<JoinHandle<()>>,
}

struct Channels {
    addresses: watch::Sender<BTreeSet<IpAddr>>,
    catalog: watch::Sender<Arc<Catalog>>,
}

impl Outside {
    /// Starts the server. `tls` configures port 853, and chooses the certificate.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn start(tls: Arc<ServerConfig>) -> io::Result<Outside> {
        let channels = Channels {
            addresses: watch::Sender::default(),
            catalog: watch::Sender::default(),
        };
        let (standing, seen) = watch::channel(Standing::default());
        let mut keeper = Keeper {
            answers: Arc::new(Answers::new(channels.catalog.subscribe())),
            tls,
            servers: BTreeMap::new(),
            standing,
        };
        let addresses = channels.addresses.subscribe();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let thread = std::thread::Builder::new().name("skep-dns".to_string());
        let thread = thread.spawn(move || runtime.block_on(keeper.run(addresses)))?;
        Ok(Outside {
            channels: Some(channels),
            standing: seen,
            thread: Some(thread),
        })
    }

    /// Sets the addresses to listen on and the zones to serve.
    pub fn tell(&self, addresses: BTreeSet<IpAddr>, zones: Zones) {
        if let Some(channels) = &self.channels {
            channels.catalog.send_replace(Arc::new(catalog::build(zones)));
            channels.addresses.send_if_modified(|old| {
                let is_new = *old != addresses;
                *old = addresses;
                is_new
            });
        }
    }

    pub fn standing(&self) -> watch::Receiver<Standing> {
        self.standing.clone()
    }
}

impl Drop for Outside {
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
pub fn try_ports(addresses: &BTreeSet<IpAddr>) -> Vec<Busy> {
    let tried = addresses.iter().map(|address| Sockets::bind(*address));
    tried.filter_map(Result::err).collect()
}

struct Keeper {
    answers: Arc<Answers>,
    tls: Arc<ServerConfig>,
    servers: BTreeMap<IpAddr, JoinSet<Infallible>>,
    standing: watch::Sender<Standing>,
}

impl Keeper {
    /// Keeps the listeners in sync with the desired addresses, until the channel closes.
    async fn run(&mut self, mut wanted: watch::Receiver<BTreeSet<IpAddr>>) {
        loop {
            let addresses = wanted.borrow_and_update().clone();
            let busy = self.keep(&addresses);
            let is_whole = busy.is_empty();
            self.standing.send_replace(Standing {
                addresses: self.servers.keys().copied().collect(),
                busy,
            });
            let changed = match is_whole {
                true => wanted.changed().await,
                false => timeout(PAUSE, wanted.changed()).await.unwrap_or(Ok(())),
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Opens and closes sockets to match `addresses`. Returns the errors for ports that could not be bound.
    fn keep(&mut self, addresses: &BTreeSet<IpAddr>) -> Vec<Arc<Busy>> {
        self.servers.retain(|address, _| addresses.contains(address));
        let mut busy = Vec::new();
        for address in addresses {
            if self.servers.contains_key(address) {
                continue;
            }
            let server = Sockets::bind(*address).and_then(|sockets| {
                let failed = |source| Busy {
                    address: *address,
                    port: 53,
                    transport: "udp",
                    source,
                };
                sockets
                    .serve(&self.answers, Arc::clone(&self.tls))
                    .map_err(failed)
            });
            match server {
                Ok(server) => {
                    self.servers.insert(*address, server);
                }
                Err(error) => busy.push(Arc::new(error)),
            }
        }
        busy
    }
}
