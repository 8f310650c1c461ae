//! The channels of the network reconciler: the inputs that it watches, the requests that it serves, and the
//! results that it publishes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use skep_ebpf_loader::{DropReason, ViolationKey, Watch};
use skep_failover::ProbeSpec;
use skep_model::Address;
use skep_model::api::dns::ZoneServerStatus;
use tokio::sync::{mpsc, oneshot, watch};

use crate::core::endpoint::ConnectedEndpoint;
use crate::core::problems::Problem;
use crate::driver::io::state::ApplyRequest;
use crate::encryption::io::tunnel;
use crate::firewall::io::watcher::FirewallStatus;
use crate::floating_ip::LocalIngress;
use crate::gateway::core::config::GatewayInput;
use crate::{DesiredNetworkState, NetworkError};

#[derive(Debug)]
pub enum ReconcilerRequest {
    ZoneListeners(oneshot::Sender<ZoneServerStatus>),
    Drops(oneshot::Sender<Result<Vec<(DropReason, u64)>, NetworkError>>),
    Violations(oneshot::Sender<Result<BTreeMap<ViolationKey, u64>, NetworkError>>),
    /// Makes the eBPF programs report packets for `skep flows`.
    Watch(oneshot::Sender<Result<Watch, NetworkError>>),
    Stop {
        remove: bool,
        reply: oneshot::Sender<Vec<NetworkError>>,
    },
}

pub struct Sources {
    pub desired: watch::Receiver<DesiredNetworkState>,
    pub alive: watch::Receiver<Arc<BTreeMap<u32, bool>>>,
    /// Nodes that are marked as dead, but whose kernel still responds.
    pub silent: watch::Receiver<Arc<BTreeSet<u32>>>,
    /// Hashes of the tasks that each node reports as ended, by node index.
    pub withdrawn: watch::Receiver<Arc<BTreeMap<u32, BTreeSet<u64>>>>,
    /// The problems reported by the task that manages floating IPs.
    pub floating_ip_problems: watch::Receiver<Vec<String>>,
    pub tunnel: watch::Receiver<tunnel::State>,
    pub locals: watch::Receiver<Arc<BTreeMap<String, ConnectedEndpoint>>>,
    pub link_changes: watch::Receiver<u64>,
    pub firewall_status: watch::Receiver<FirewallStatus>,
    pub apply_requests: mpsc::Receiver<ApplyRequest>,
    pub requests: mpsc::Receiver<ReconcilerRequest>,
}

pub struct Sinks {
    pub applied: watch::Sender<u64>,
    pub problems: watch::Sender<Vec<Problem>>,
    /// The reason why this node's containers cannot reach containers on other nodes; empty if there is no
    /// outage.
    pub outage: watch::Sender<String>,
    pub dns: watch::Sender<Arc<skep_dns::Table>>,
    /// The gateway's input; `None` if no gateway task runs on this node.
    pub gateway: watch::Sender<Option<Arc<GatewayInput>>>,
    /// The host's upstream name servers.
    pub name_servers: watch::Sender<Vec<SocketAddr>>,
    pub probe_input: watch::Sender<Arc<ProbeSpec>>,
    pub local_ingress: watch::Sender<Arc<LocalIngress>>,
    pub mtu: watch::Sender<u32>,
    /// See [`crate::Network::other_addresses`].
    pub other_addresses: watch::Sender<Option<Vec<Address>>>,
    /// The names of the host's bridges.
    pub bridges: watch::Sender<BTreeSet<String>>,
}

/// The receiving ends of some of the [`Sinks`]. Other tasks read from them.
#[derive(Debug)]
pub struct ReconcilerReports {
    pub applied: watch::Receiver<u64>,
    pub problems: watch::Receiver<Vec<Problem>>,
    pub outage: watch::Receiver<String>,
    pub local_ingress: watch::Receiver<Arc<LocalIngress>>,
    pub mtu: watch::Receiver<u32>,
    pub other_addresses: watch::Receiver<Option<Vec<Address>>>,
}

impl Sinks {
    pub fn new(mtu: u32, name_servers: Vec<SocketAddr>) -> (Sinks, ReconcilerReports) {
        let sinks = Sinks {
            applied: watch::Sender::new(0),
            problems: watch::Sender::default(),
            outage: watch::Sender::default(),
            dns: watch::Sender::default(),
            gateway: watch::Sender::default(),
            name_servers: watch::Sender::new(name_servers),
            probe_input: watch::Sender::default(),
            local_ingress: watch::Sender::default(),
            mtu: watch::Sender::new(mtu),
            other_addresses: watch::Sender::default(),
            bridges: watch::Sender::default(),
        };
        let reports = ReconcilerReports {
            applied: sinks.applied.subscribe(),
            problems: sinks.problems.subscribe(),
            outage: sinks.outage.subscribe(),
            local_ingress: sinks.local_ingress.subscribe(),
            mtu: sinks.mtu.subscribe(),
            other_addresses: sinks.other_addresses.subscribe(),
        };
        (sinks, reports)
    }
}
