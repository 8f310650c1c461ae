//! The inputs of the node's network: fixed settings and the changing desired state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use skep_docker::engine::Engine;
use skep_docker::gateway_files::GatewayFiles;
use skep_ebpf_loader::Hook;
use skep_host::options::MeshFirewall;
use skep_model::Assignments;
use tokio::sync::watch;

/// The settings that stay the same while the node is in its swarm.
#[derive(Debug, Clone)]
pub struct NetworkConfig {
    /// The directory for files that must survive a reboot.
    pub state_dir: PathBuf,
    /// The directory for files that a reboot may remove: the namespace of encrypted networks, and the
    /// WireGuard control sockets.
    pub run_dir: PathBuf,
    /// This node's directory for pinned eBPF objects, on a bpffs.
    pub pin_dir: PathBuf,
    pub engine: Engine,
    pub gateway: GatewayFiles,
    /// The source address of this node's VXLAN packets. Behind NAT, this is the local address.
    pub data_path_address: IpAddr,
    pub self_index: u32,
    /// Whether the node has just joined.
    pub is_new: bool,
    /// The UDP port of VXLAN. The default is 4789.
    pub data_path_port: u16,
    /// How the eBPF programs are attached to interfaces.
    pub hook: Hook,
    /// This node's memory in bytes. It sets the default size of the flow tables.
    pub memory: u64,
    /// The max number of established connections, if the user has set it.
    pub max_connections: Option<u32>,
    /// Whether packets between nodes may bypass the network stack.
    pub fast_path: bool,
    /// Whether new connections to the routing mesh pass the host's firewall.
    pub mesh_firewall: MeshFirewall,
    /// Whether the node keeps a history of flows.
    pub flow_history: bool,
    /// The program that moves floating IPs through a cloud provider's API.
    pub floating_ip_hook: Option<PathBuf>,
    /// The node's identity. The DNS server may present the node's certificate to outside clients that use DNS
    /// over TLS.
    pub identity: watch::Receiver<TlsIdentity>,
}

/// A certificate and its private key, in PEM.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct TlsIdentity {
    pub cert_pem: String,
    pub key_pem: String,
}

/// Leaves out the key, because debug output ends up in logs.
impl std::fmt::Debug for TlsIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsIdentity").finish_non_exhaustive()
    }
}

/// The desired state of this node's network. `agent/node/src/member/network.rs` builds it.
#[derive(Debug, Clone, Default)]
pub struct DesiredNetworkState {
    pub assignments: Arc<Assignments>,
    /// The Raft index of `assignments`.
    pub index: u64,
    /// The hashes of this node's ended tasks. `assignments` may still list these tasks.
    pub ended_tasks: Arc<BTreeSet<u64>>,
    /// See [`crate::peers::core::task_echo::task_processes`].
    pub task_processes: Arc<BTreeMap<u32, i64>>,
}
