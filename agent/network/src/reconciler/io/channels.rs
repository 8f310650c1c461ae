//! The channels of the reconciler's steps: the values that they watch, the requests that they serve, and the
//! values that they give to other tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use skep_common::FileError;
use skep_failover::ProbeSpec;
use skep_model::Address;
use skep_model::api::dns::ZoneServerStatus;
use tokio::sync::{mpsc, oneshot, watch};

use crate::access::io::deny_list::TableStatus;
use crate::connectivity::core::offloads::TestEndpoint;
use crate::core::endpoint::Endpoints;
use crate::core::problems::Problem;
use crate::datapath::io::queries::Query;
use crate::encryption::io::tunnel;
use crate::firewall::core::docker_user::DockerUser;
use crate::firewall::io::watcher::FirewallStatus;
use crate::floating_ip::LocalFloatingIps;
use crate::floating_ip::io::dsr_check::DsrStatus;
use crate::gateway::core::config::GatewayInput;
use crate::ipsec::io::xfrm::PolicyEvents;
use crate::{DesiredNetworkState, NetworkError};

#[derive(Debug)]
pub enum ReconcilerRequest {
    ZoneListeners(oneshot::Sender<ZoneServerStatus>),
    Confirm {
        may_bypass_input: bool,
        reply: oneshot::Sender<Result<BTreeSet<String>, FileError>>,
    },
    Stop(StopRequest),
}

#[derive(Debug)]
pub struct StopRequest {
    /// Whether Skep's kernel objects are removed.
    pub remove: bool,
    pub reply: oneshot::Sender<Vec<NetworkError>>,
}

/// If one of these channels closes, its last value stays in force.
pub struct Sources {
    pub desired: watch::Receiver<DesiredNetworkState>,
    pub alive: watch::Receiver<Arc<BTreeMap<u32, bool>>>,
    /// Nodes that are marked as dead, but whose kernel still responds.
    pub silent: watch::Receiver<Arc<BTreeSet<u32>>>,
    /// Nodes that are not marked as dead, but that this node does not reach.
    pub unreachable: watch::Receiver<Arc<BTreeSet<u32>>>,
    /// Hashes of the tasks that each node reports as ended, by node index.
    pub withdrawn: watch::Receiver<Arc<BTreeMap<u32, BTreeSet<u64>>>>,
    pub tunnel: watch::Receiver<tunnel::State>,
    pub dsr: watch::Receiver<DsrStatus>,
    /// Its changes need no event, because each is followed by a request.
    pub test_endpoint: watch::Receiver<Option<TestEndpoint>>,
    pub locals: watch::Receiver<Arc<Endpoints>>,
    pub firewall: watch::Receiver<FirewallStatus>,
    pub ipsec: PolicyEvents,
    pub ban_table: watch::Receiver<TableStatus>,
    /// Changes when an `nft` that went on in the background has ended.
    pub nft_ended: watch::Receiver<()>,
    /// The problems reported by the task that manages floating IPs.
    pub floating_ip_problems: watch::Receiver<Vec<String>>,
    /// The problems of the tasks that clean and announce flows.
    pub flow_problems: [watch::Receiver<Option<Problem>>; 2],
    pub queries: mpsc::Receiver<Query>,
    pub requests: mpsc::Receiver<ReconcilerRequest>,
}

pub struct Sinks {
    pub dns: watch::Sender<Arc<skep_dns::Table>>,
    /// The gateway's input; `None` if no gateway task runs on this node.
    pub gateway: watch::Sender<Option<Arc<GatewayInput>>>,
    /// The host's upstream name servers.
    pub name_servers: watch::Sender<Vec<SocketAddr>>,
    pub probe_input: watch::Sender<Arc<ProbeSpec>>,
    pub local_floating_ips: watch::Sender<Arc<LocalFloatingIps>>,
    pub mtu: watch::Sender<u32>,
    /// See [`crate::Network::other_addresses`].
    pub other_addresses: watch::Sender<Option<Vec<Address>>>,
    /// The names of the host's bridges.
    pub bridges: watch::Sender<BTreeSet<String>>,
    /// The interface of `docker_gwbridge`, while containers use it.
    pub gwbridge: watch::Sender<Option<String>>,
    /// The destination that `DOCKER-USER` sees for clients of the routing mesh.
    pub ingress_address: watch::Sender<Option<Ipv4Addr>>,
    /// The rules with which the tables were last built.
    pub docker_user: watch::Sender<DockerUser>,
}

impl Sinks {
    pub fn new(mtu: u32, name_servers: Vec<SocketAddr>) -> Sinks {
        Sinks {
            dns: watch::Sender::default(),
            gateway: watch::Sender::default(),
            name_servers: watch::Sender::new(name_servers),
            probe_input: watch::Sender::default(),
            local_floating_ips: watch::Sender::default(),
            mtu: watch::Sender::new(mtu),
            other_addresses: watch::Sender::default(),
            bridges: watch::Sender::default(),
            gwbridge: watch::Sender::default(),
            ingress_address: watch::Sender::default(),
            docker_user: watch::Sender::default(),
        }
    }
}
