//! Serves DNS at 127.0.0.11 inside each container that is on an overlay network. As in Swarm, queries never
//! leave the container's loopback, so its own firewall and routes (a VPN with a kill switch) do not affect
//! them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skep_common::backoff::Backoff;
use skep_dns::{Handle, Sockets, Table};
use skep_host::error_format::chain;
use skep_model::Assignments;
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::core::endpoint::ConnectedEndpoint;
use crate::dns::core::redirect::Redirect;
use crate::dns::io::container_sockets::{self, SandboxError};
use crate::io::kept_sockets;
use crate::io::namespace;

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
/// Limits the concurrent `nft` processes. After a restart of the agent, every container needs an `nft` run at
/// the same time.
const MAX_CONCURRENT_REDIRECTS: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Status {
    Starting,
    Ready,
    Failed(String),
}

/// The status of each container's resolver, by the container's number ([`ConnectedEndpoint::container`]).
pub type Statuses = BTreeMap<u32, Status>;

/// The resolvers of all local containers.
pub struct Resolvers {
    shared: Arc<Shared>,
    by_container: BTreeMap<u32, Resolver>,
}

struct Shared {
    server: Handle,
    statuses: watch::Sender<Statuses>,
    redirects: Semaphore,
}

/// A container's UDP and TCP socket, once they are bound. They keep the container's namespace alive.
type Bound = Arc<Mutex<Option<[OwnedFd; 2]>>>;

struct Resolver {
    client: watch::Sender<IpAddr>,
    bound: Bound,
    /// The async task that serves DNS.
    _task: AbortOnDropHandle<()>,
}

impl Resolvers {
    pub fn new(server: Handle) -> Self {
        let shared = Shared {
            server,
            statuses: watch::Sender::default(),
            redirects: Semaphore::new(MAX_CONCURRENT_REDIRECTS),
        };
        Self {
            shared: Arc::new(shared),
            by_container: BTreeMap::new(),
        }
    }

    pub fn statuses(&self) -> watch::Receiver<Statuses> {
        self.shared.statuses.subscribe()
    }

    /// Starts resolvers for new containers, and stops the resolvers of containers that are gone. The caller
    /// must already have given `table` to the DNS server.
    pub fn sync(
        &mut self,
        locals: &BTreeMap<String, ConnectedEndpoint>,
        table: &Table,
        assignments: &Assignments,
    ) {
        let mut desired: BTreeMap<u32, &ConnectedEndpoint> = BTreeMap::new();
        for local in locals.values() {
            let chosen = desired.entry(local.container).or_insert(local);
            // Prefer an address that the DNS table knows. While a container leaves a network, its address on
            // that network may already be gone from the table.
            if !table.clients.contains_key(&chosen.address.into()) {
                *chosen = local;
            }
        }
        self.by_container.retain(|number, _| desired.contains_key(number));
        self.shared.statuses.send_modify(|statuses| {
            statuses.retain(|number, _| desired.contains_key(number));
            for number in desired.keys() {
                statuses.entry(*number).or_insert(Status::Starting);
            }
        });
        for (number, local) in desired {
            let resolver = self.by_container.entry(number).or_insert_with(|| {
                let client = watch::Sender::new(local.address.into());
                let kind = Redirect::of(local, assignments);
                let [udp, tcp] = socket_names(number).map(|name| kept_sockets::claim(&name));
                let bound = Bound::new(udp.zip(tcp).map(Into::into).into());
                let (shared, namespace) = (self.shared.clone(), local.namespace.clone());
                let task = shared.run(number, namespace, bound.clone(), kind, client.subscribe());
                Resolver {
                    client,
                    bound,
                    _task: AbortOnDropHandle::new(tokio::spawn(task)),
                }
            });
            resolver.client.send_replace(local.address.into());
        }
    }

    /// Stops serving, and leaves the sockets open for the next network.
    pub fn hand_over(self) {
        for (number, resolver) in self.by_container {
            let sockets = resolver.bound.lock().take().into_iter().flatten();
            kept_sockets::keep(socket_names(number).into_iter().zip(sockets));
        }
    }

    /// One message for each container whose resolver has failed.
    pub fn problems(&self) -> Vec<String> {
        let statuses = self.shared.statuses.borrow();
        let problems = self.by_container.iter().filter_map(|(number, resolver)| {
            let Status::Failed(error) = statuses.get(number)? else {
                return None;
            };
            let address = *resolver.client.borrow();
            Some(format!(
                "DNS does not work in the container with address {address}: {error}"
            ))
        });
        problems.collect()
    }
}

impl Shared {
    async fn run(
        self: Arc<Self>,
        number: u32,
        namespace: PathBuf,
        bound: Bound,
        kind: Redirect,
        client: watch::Receiver<IpAddr>,
    ) {
        let mut backoff = RETRY_BACKOFF;
        loop {
            let Err(error) = self.serve(number, &namespace, &bound, kind, client.clone()).await else {
                return;
            };
            sleep(backoff.next(rand::random())).await;
            // An error is expected if the container has ended meanwhile.
            if namespace::is_mounted(&namespace) {
                self.set_status(number, Status::Failed(chain(&error)));
            }
        }
    }

    /// Serves one container's DNS queries, and installs the rules that redirect the queries to Skep's
    /// sockets. Serving does not wait for the rules, because after an agent restart the previous agent's
    /// rules already redirect queries.
    async fn serve(
        &self,
        number: u32,
        namespace: &Path,
        bound: &Bound,
        kind: Redirect,
        client: watch::Receiver<IpAddr>,
    ) -> Result<(), SandboxError> {
        // DNS must work when the container's process starts. Older Engines create the namespace only tens of
        // milliseconds before that, after their network drivers have responded.
        namespace::wait_until_mounted(namespace).await?;
        let known = bound.lock().take();
        let fds = match known {
            Some(fds) => fds,
            None => container_sockets::bind(namespace)?.into_fds()?,
        };
        let sockets = Sockets::from_fds(bound.lock().insert(fds))?;
        let serve = async {
            self.server.clone().serve_container(sockets, client).await;
            Ok::<_, SandboxError>(())
        };
        let redirect = async {
            let _permit = self.redirects.acquire().await;
            container_sockets::redirect(namespace, kind).await?;
            self.set_status(number, Status::Ready);
            Ok(())
        };
        tokio::try_join!(serve, redirect).map(drop)
    }

    fn set_status(&self, number: u32, status: Status) {
        self.statuses.send_modify(|statuses| {
            statuses.entry(number).and_modify(|current| *current = status);
        });
    }
}

/// The names under which a container's UDP and TCP socket are kept.
fn socket_names(container: u32) -> [String; 2] {
    ["udp", "tcp"].map(|transport| format!("{}{transport}-{container}", kept_sockets::DNS_PREFIX))
}
