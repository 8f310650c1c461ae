//! The node's network as the rest of the agent uses it, and the texts of its errors. Published ports, DNS and firewall:
//! `network/keeper.rs`; containers that join an overlay: `network/driver.rs`; encryption: `network/tunnel.rs`.
//!
//! The agent calls [`serve_driver`] first, even without a swarm, because Docker waits for that socket when it starts. The agent calls
//! [`start`] once this node is in a swarm; after a boot, the ledger says so. After any change (items, liveness, local endpoints,
//! links), the whole network is computed again and compared with what the node has.
//!
//! - [`core`]: pure functions: which of Docker's requests are accepted, the data plane's tables, the firewall's rules;
//! - [`start`](mod@start): brings the network up;
//! - [`driver`]: the Docker network driver and its records;
//! - [`flows`]: cleans and counts the flow tables;
//! - [`keeper`]: the task that owns the data plane and makes each pass;
//! - [`lookout`]: the task that notices when others change the firewall;
//! - [`reach`]: the task that tests the network to other nodes;
//! - [`tunnel`]: the task that keeps the WireGuard devices of encrypted networks;
//! - `zones`: DNS for clients outside of the swarm, if it has zones for them;
//! - [`twins`]: the Engine's local networks, one for each of the swarm's networks that is used here;
//! - [`watching`]: reports who talks to whom, while `skep flows` runs;
//! - [`remove`]: removes what is left of a network that does not run;
//! - [`io`]: rtnetlink, nft, iptables, firewalld, sysctls, guard sockets, the driver's socket, files.

pub mod core;
pub mod driver;
mod flows;
pub mod io;
mod keeper;
mod lookout;
pub mod reach;
mod remove;
mod start;
pub mod tunnel;
mod twins;
mod watching;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use skep_control::ca::Identity;
use skep_ebpf_loader::{DatapathError, DropReason, FlowTables, FlowUsage, Hook};
use skep_probe::{Held, Probe, ProbeError};
use skep_swarm::core::zones::Answering;
use skep_swarm::model::Items;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;

pub use driver::{Driver, DriverError};
pub use remove::Leftover;
pub use start::start;

use crate::gateway::GatewayFiles;
use crate::gateway::core::tally::Tally;
use crate::ingress::LocalIngress;
use crate::ingress::io::caretaker::Caretaker;
use crate::ingress::io::foreign::Finding;
use crate::ingress::io::interfaces::InterfaceError;
use crate::ingress::io::raw::RawError;
use crate::io::docker::networks::TwinError;
use crate::io::docker::{Engine, EngineError};
use crate::network::core::fixed::RESOLVER;
use crate::network::core::problems::Problem;
use crate::network::io::driver_socket;
use crate::network::io::firewalld::FirewalldError;
use crate::network::io::iptables::IptablesError;
use crate::network::io::key_file::{KeyFile, KeyFileError};
use crate::network::io::links::LinkError;
use crate::network::io::namespace::{Namespace, NamespaceError};
use crate::network::io::nft::NftError;
use crate::network::io::resolv_conf::ResolvConfError;
use crate::network::io::sysctl::SysctlError;
use crate::network::keeper::{KeeperReports, Question};
use crate::network::tunnel::TunnelError;

const DNS_PORT: u16 = 53;
/// How many requests may be queued for the keeper. Further senders wait for a free place, each with its own deadline.
const QUEUE: usize = 64;

/// What stays the same while the node is in its swarm.
#[derive(Debug, Clone)]
pub struct NetworkConfig {
    /// Folder for files that must survive a reboot.
    pub state_dir: PathBuf,
    /// Folder for files that a reboot may remove: the namespace of encrypted networks, and the sockets of their devices.
    pub run_dir: PathBuf,
    /// This node's own directory on a bpffs.
    pub pin_dir: PathBuf,
    pub engine: Engine,
    pub gateway: GatewayFiles,
    /// Address of this node that VXLAN packets come from.
    pub data_path_address: IpAddr,
    pub self_index: u32,
    /// The node has just joined.
    pub is_new: bool,
    /// UDP port of VXLAN: 4789 unless the swarm says otherwise.
    pub data_path_port: u16,
    /// How the eBPF programs are attached to interfaces.
    pub hook: Hook,
    /// This node's memory in bytes. It sets the size of the flow tables.
    pub memory: u64,
    /// The command to run when this node takes over an ingress address.
    pub ingress_hook: Option<PathBuf>,
    /// The node's identity. Outside clients that use DNS over TLS may get its certificate.
    pub identity: watch::Receiver<Identity>,
}

/// The wanted state of the network, made from [`crate::core::desired::Desired`].
#[derive(Debug, Clone, Default)]
pub struct Feed {
    pub items: Arc<Items>,
    /// Raft index of `items`.
    pub index: u64,
    /// Hashes of this node's tasks that have ended, even if the items still list them.
    pub ended: Arc<BTreeSet<u64>>,
}

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NetworkError {
    #[error("the network of this node has stopped")]
    Stopped,
    #[error("no interface of this node has the data path address {0}")]
    NoSuchAddress(IpAddr),
    #[error("the data path address {0} is not IPv4, which is all that is supported yet")]
    NotIpv4(IpAddr),
    #[error("the data plane is not attached to interface {name}: {reason}")]
    NotAttached { name: String, reason: String },
    #[error("leaving was incomplete: {}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Incomplete(Vec<NetworkError>),
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error(transparent)]
    Datapath(#[from] DatapathError),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    Sysctl(#[from] SysctlError),
    #[error(transparent)]
    Nft(#[from] NftError),
    #[error(transparent)]
    Iptables(#[from] IptablesError),
    #[error(transparent)]
    Firewalld(#[from] FirewalldError),
    #[error(transparent)]
    Twin(#[from] TwinError),
    #[error(transparent)]
    Dns(#[from] skep_dns::ServerError),
    #[error(transparent)]
    ResolvConf(#[from] ResolvConfError),
    #[error(transparent)]
    Probe(#[from] ProbeError),
    #[error(transparent)]
    Raw(#[from] RawError),
    #[error(transparent)]
    Interface(#[from] InterfaceError),
    #[error(transparent)]
    Namespace(#[from] NamespaceError),
    #[error(transparent)]
    Keys(#[from] KeyFileError),
    #[error(transparent)]
    Tunnel(#[from] TunnelError),
}

impl From<EngineError> for NetworkError {
    fn from(error: EngineError) -> NetworkError {
        TwinError::from(error).into()
    }
}

impl NetworkError {
    /// Whether the error goes away by itself after a while.
    pub fn will_pass(&self) -> bool {
        matches!(self, Self::Twin(TwinError::Leaving { .. }))
    }
}

/// Serves the Docker network driver on `<plugin_dir>/skep.sock`. Its records come from `run_dir`, or else from `state_dir`.
///
/// # Errors
/// When the socket or the driver's records cannot be made.
pub async fn serve_driver(
    state_dir: &Path,
    run_dir: &Path,
    plugin_dir: &Path,
) -> Result<Driver, NetworkError> {
    Ok(Driver::serve(state_dir, run_dir, plugin_dir).await?)
}

/// Removes the driver's socket when the agent ends. The Engine finds no driver until the next agent serves it.
///
/// # Errors
/// When the socket's file cannot be removed.
pub fn withdraw_driver(plugin_dir: &Path) -> Result<(), NetworkError> {
    driver_socket::withdraw(plugin_dir).map_err(|error| DriverError::from(error).into())
}

/// A running network.
#[derive(Debug)]
pub struct Network {
    driver: Driver,
    engine: Engine,
    desired: watch::Receiver<Feed>,
    /// What the keeper reports.
    told: KeeperReports,
    questions: mpsc::Sender<Question>,
    flows: Arc<FlowTables>,
    dns: Mutex<Option<skep_dns::Server>>,
    dns_counts: Arc<skep_dns::Counts>,
    probe: Probe,
    caretaker: Mutex<Option<Caretaker>>,
    finding: watch::Receiver<Finding>,
    reach: watch::Receiver<Arc<reach::Report>>,
    requests: watch::Receiver<Tally>,
    tunnel: watch::Receiver<tunnel::State>,
    renewals: mpsc::Sender<oneshot::Sender<bool>>,
    namespace: Arc<Namespace>,
    run_dir: PathBuf,
    keys: KeyFile,
    keeper: JoinHandle<()>,
    /// Helper tasks, which end with the network.
    helpers: Mutex<Vec<AbortOnDropHandle<()>>>,
    /// The readers of `skep flows`.
    readers: watching::Readers,
    /// Held while a twin is made, so that no other twin appears between the check for clashes and the creation.
    twin_turn: Mutex<()>,
    /// Set when the node leaves its swarm.
    leaves: AtomicBool,
}

impl Network {
    /// Raft index of the items that the kernel's tables, the firewall and DNS follow.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.told.applied.clone()
    }

    /// What this node could not do, in words for its status message.
    pub fn problems(&self) -> watch::Receiver<Vec<Problem>> {
        self.told.problems.clone()
    }

    /// Why this node's containers do not reach those of other nodes; empty if they do. Changes before [`Self::problems`] does.
    pub fn outage(&self) -> String {
        self.told.outage.borrow().clone()
    }

    /// By node index: `false` while several peers miss the node.
    pub fn alive(&self) -> watch::Receiver<Arc<BTreeMap<u32, bool>>> {
        self.probe.alive.clone()
    }

    /// Whether every other node is marked or silent. Marks alone are not enough, because a node that is cut off marks nobody.
    pub fn hears_nobody(&self) -> bool {
        let (alive, troubles) = (
            self.probe.alive.borrow().clone(),
            self.probe.troubles.borrow().clone(),
        );
        let is_silent = |node| {
            troubles
                .get(node)
                .is_some_and(|trouble| trouble.silence.is_some())
        };
        alive.iter().all(|(node, is_alive)| !is_alive || is_silent(node))
    }

    /// Source addresses of other nodes' probes that differ from the known addresses of those nodes.
    pub fn new_sources(&self) -> Vec<IpAddr> {
        let troubles = self.probe.troubles.borrow();
        troubles.values().filter_map(|trouble| trouble.source).collect()
    }

    /// The holder of each ingress address, by the address's index.
    pub fn held(&self) -> watch::Receiver<Arc<BTreeMap<u32, Held>>> {
        self.probe.held.clone()
    }

    /// Largest IP packet, in bytes, that containers of other nodes can send here without fragments.
    pub fn mtu(&self) -> u32 {
        *self.told.mtu.borrow()
    }

    /// Whether packets with another node's source address arrive here.
    pub fn finding(&self) -> watch::Receiver<Finding> {
        self.finding.clone()
    }

    /// What the tests of the network between this node and others found.
    pub fn reach(&self) -> watch::Receiver<Arc<reach::Report>> {
        self.reach.clone()
    }

    /// What the gateway of this node has counted.
    pub fn requests(&self) -> watch::Receiver<Tally> {
        self.requests.clone()
    }

    /// The state of this node's tunnel for encrypted networks.
    pub fn tunnel(&self) -> watch::Receiver<tunnel::State> {
        self.tunnel.clone()
    }

    /// Begins to replace this node's WireGuard keys. Returns `false` if a replacement is already under way.
    ///
    /// # Errors
    /// When the network has stopped.
    pub async fn renew_keys(&self) -> Result<bool, NetworkError> {
        let (answer, answered) = oneshot::channel();
        let sent = self.renewals.send(answer).await;
        sent.map_err(|_| NetworkError::Stopped)?;
        answered.await.map_err(|_| NetworkError::Stopped)
    }

    /// The interfaces on which this node would carry ingress addresses.
    pub fn local_ingress(&self) -> Arc<LocalIngress> {
        self.told.local_ingress.borrow().clone()
    }

    /// Hands this node's ingress addresses to other nodes before a planned stop. Waits until `deadline` at most.
    pub async fn hand_over_all(&self, deadline: Duration) {
        self.probe.hand_over_all(deadline).await;
    }

    /// Packets dropped so far, by reason.
    ///
    /// # Errors
    /// When the counters cannot be read.
    pub async fn drops(&self) -> Result<Vec<(DropReason, u64)>, NetworkError> {
        let (answer, answered) = oneshot::channel();
        self.ask(Question::Drops(answer)).await?;
        answered.await.map_err(|_| NetworkError::Stopped)?
    }

    /// Where this node answers for the swarm's DNS zones, or why it could not.
    ///
    /// # Errors
    /// When the network has stopped.
    pub async fn answering(&self) -> Result<Answering, NetworkError> {
        let (answer, answered) = oneshot::channel();
        self.ask(Question::Answering(answer)).await?;
        answered.await.map_err(|_| NetworkError::Stopped)
    }

    /// How full the flow tables are.
    ///
    /// # Errors
    /// When the flow tables cannot be read.
    pub async fn flow_usage(&self) -> Result<FlowUsage, NetworkError> {
        flows::usage(&self.flows).await
    }

    async fn ask(&self, question: Question) -> Result<(), NetworkError> {
        self.questions
            .send(question)
            .await
            .map_err(|_| NetworkError::Stopped)
    }

    /// Counters of the containers' DNS queries.
    pub fn dns_counts(&self) -> Arc<skep_dns::Counts> {
        Arc::clone(&self.dns_counts)
    }

    /// DNS server for containers on overlay networks.
    pub fn resolver(&self) -> Ipv4Addr {
        RESOLVER
    }

    /// Stops the network, with its probes and DNS. With `remove`, the node leaves its swarm, and all of Skep's objects in the kernel
    /// and the Engine are removed. Otherwise they stay and go on forwarding packets.
    ///
    /// # Errors
    /// [`NetworkError::Stopped`] on a second call. Otherwise a list of what could not be removed; everything else is removed.
    pub async fn stop(&self, remove: bool) -> Result<(), NetworkError> {
        let mut errors = Vec::new();
        if remove {
            errors.extend(self.take_twins_away().await.err().map(Into::into));
        }
        // The helpers end first, before the objects that they look after are removed.
        for helper in self.helpers.lock().await.drain(..) {
            helper.abort();
            if let Err(error) = helper.await
                && !error.is_cancelled()
            {
                tracing::error!(%error, "a task of the network");
            }
        }
        if let Some(caretaker) = self.caretaker.lock().await.take() {
            caretaker.stop(remove).await;
        }
        let (answer, answered) = oneshot::channel();
        self.ask(Question::Stop { remove, answer }).await?;
        errors.extend(answered.await.map_err(|_| NetworkError::Stopped)?);
        if let Some(dns) = self.dns.lock().await.take() {
            dns.stop().await;
        }
        if remove {
            errors.extend(tunnel::end_all(&self.run_dir).await.err().map(Into::into));
            errors.extend(self.namespace.remove().err().map(Into::into));
            errors.extend(self.keys.remove().err().map(Into::into));
        }
        // The keeper has answered, so its work is done.
        self.keeper.abort();
        if errors.is_empty() {
            Ok(())
        } else {
            Err(NetworkError::Incomplete(errors))
        }
    }
}
