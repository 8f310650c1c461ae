//! The node's settings and channels, as the volume controllers use them.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use skep_docker::engine::Engine;
use skep_manager::{Clock, Identity, Manager, NodeClient, TunnelRequest};
use skep_model::desired_state::{DesiredState, Statuses};
use skep_model::{ClusterId, LocalImage, NodeId};
use tokio::sync::{Mutex, broadcast, watch};
use tokio_util::task::TaskTracker;

use crate::error::VolumeError;

/// Gets images that are in no registry from other nodes.
#[async_trait]
pub trait FetchImage: Send + Sync {
    /// Fetches the image that `tag` resolved to, unless this node has it.
    async fn fetch(&self, tag: &str, image: &LocalImage) -> Result<(), VolumeError>;
}

/// The settings and channels of a node that is in a swarm. The controllers only read the channels.
#[derive(Clone)]
pub struct NodeContext {
    pub node_id: NodeId,
    pub cluster_id: ClusterId,
    /// The node's routable address, without a port.
    pub address: String,
    pub state_dir: PathBuf,
    pub run_dir: PathBuf,
    pub engine: Engine,
    pub images: Arc<dyn FetchImage>,
    pub clock: Clock,
    pub client: Arc<NodeClient>,
    pub identity: watch::Receiver<Identity>,
    /// The node's own manager, while it has one.
    pub manager: watch::Receiver<Option<Arc<Manager>>>,
    pub desired: watch::Receiver<DesiredState>,
    pub statuses: watch::Receiver<Statuses>,
    /// Requests to connect to a manager that relays a volume transfer. The listener subscribes to them while
    /// it runs.
    pub relays: broadcast::Sender<TunnelRequest>,
    /// The lock that lets only one freeze of containers run at a time. Otherwise the end of one freeze would
    /// thaw the containers of another.
    pub freezing: Arc<Mutex<()>>,
    /// Tracks the writes to the state directory that are in progress. A node that leaves its swarm waits for
    /// them before it empties the directory.
    pub writes: TaskTracker,
}
