//! The inputs of the node's network: fixed settings and the changing desired state.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use skep_control::Identity;
use skep_ebpf_loader::Hook;
use skep_swarm::model::Items;
use tokio::sync::watch;

use crate::gateway::GatewayFiles;
use crate::io::docker::Engine;

/// The settings that stay the same while the node is in its swarm.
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
    /// Whether the node has just joined.
    pub is_new: bool,
    /// UDP port of VXLAN: 4789 unless the swarm says otherwise.
    pub data_path_port: u16,
    /// How the eBPF programs are attached to interfaces.
    pub hook: Hook,
    /// This node's memory in bytes. It sets the size of the flow tables.
    pub memory: u64,
    /// The command to run when this node takes over an ingress address.
    pub ingress_hook: Option<PathBuf>,
    /// The node's identity. Its certificate may be presented to outside clients that use DNS over TLS.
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
