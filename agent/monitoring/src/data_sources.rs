//! The parts of the node that monitoring reads its data from.

use std::path::PathBuf;
use std::sync::Arc;

use skep_docker::engine::Engine;
use skep_manager::{Clock, Identity, Manager};
use skep_model::NodeId;
use skep_model::desired_state::{DesiredState, Statuses};
use skep_network::Network;
use tokio::sync::watch;

/// The data sources that exist whether or not the node is in a swarm.
#[derive(Clone)]
pub struct HostContext {
    pub state_dir: PathBuf,
    pub engine: Engine,
    pub clock: Clock,
}

/// The data sources that exist only while the node is in a swarm.
#[derive(Clone)]
pub struct NodeContext {
    pub node_id: NodeId,
    /// The node's routable address, without a port.
    pub address: String,
    /// The node's address for container traffic. Empty if it equals `address`.
    pub data_path_address: String,
    pub identity: watch::Receiver<Identity>,
    pub manager: watch::Receiver<Option<Arc<Manager>>>,
    pub desired: watch::Receiver<DesiredState>,
    pub statuses: watch::Receiver<Statuses>,
    pub network: watch::Receiver<Option<Arc<Network>>>,
}

impl NodeContext {
    /// Returns the node's own manager, while it has one.
    pub fn manager(&self) -> Option<Arc<Manager>> {
        self.manager.borrow().clone()
    }

    /// Returns the node's network, once it is up.
    pub fn network(&self) -> Option<Arc<Network>> {
        self.network.borrow().clone()
    }
}
