//! State that the parts of the agent share: what every agent has ([`Common`]), and the state of its swarm membership ([`View`]).

use std::path::PathBuf;
use std::sync::Arc;

use skep_control::api::Visit;
use skep_control::clock::Clock;
use skep_control::manager::Manager;
use skep_control::rpc::client::NodeClient;
use skep_ebpf_loader::Hook;
use skep_swarm::core::sockets::Sockets;
use skep_swarm::model::Managers;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::Instant;

use crate::core::desired::Desired;
use crate::core::setting::Setting;
use crate::docker_socket;
use crate::finder::Finder;
use crate::gateway::GatewayFiles;
use crate::io::docker::Engine;
use crate::io::task_files::TaskFiles;
use crate::network::{Driver, Leftover, Network};
use crate::reconciler::Statuses;
use crate::ui;

/// Where Docker keeps its files, and when it said so.
pub type DataRoot = Arc<Mutex<Option<(Instant, PathBuf)>>>;

/// What an agent has, swarm or not.
#[derive(Clone, Debug)]
pub struct Common {
    pub state_dir: PathBuf,
    pub files: TaskFiles,
    pub pin_dir: PathBuf,
    /// How programs get onto interfaces.
    pub hook: Hook,
    /// Bytes of memory of this host.
    pub memory: u64,
    /// Skep's API socket.
    pub socket: PathBuf,
    pub engine: Engine,
    pub data_root: DataRoot,
    /// Connections from managers, for this node's API.
    pub visits: mpsc::Sender<Visit>,
    /// What the gateway's container mounts.
    pub gateway: GatewayFiles,
    pub driver: Driver,
    /// Command that is told of ingress addresses this node takes over.
    pub ingress_hook: Option<PathBuf>,
    /// The newest level of the swarm that this agent knows.
    pub newest_level: u32,
    /// The host shuts down, see `shutdown.rs`.
    pub is_going_down: watch::Sender<bool>,
    /// What the agent was started with.
    pub settings: Arc<[Setting]>,
    pub clock: Clock,
    /// Whether this node serves the live page.
    pub ui: watch::Sender<ui::Stand>,
}

impl Common {
    /// Of the namespace of encrypted networks and the sockets of their devices.
    pub(crate) fn run_dir(&self) -> PathBuf {
        self.socket.parent().map(PathBuf::from).unwrap_or_default()
    }

    /// What containers get that mount Docker's socket.
    pub fn sockets(&self) -> Sockets {
        docker_socket::for_containers(&self.socket, self.engine.socket())
    }

    /// What a network that does not run may have left.
    pub fn leftover(&self) -> Leftover {
        Leftover {
            driver: self.driver.clone(),
            engine: self.engine.clone(),
            state_dir: self.state_dir.clone(),
            run_dir: self.run_dir(),
            pin_dir: self.pin_dir.clone(),
        }
    }
}

/// What others see of a membership; clones share it.
#[derive(Clone)]
pub struct View {
    pub node_id: String,
    pub cluster_id: String,
    pub address: String,
    /// Empty = as `address`.
    pub data_path_address: String,
    /// Comes and goes with the node's role.
    pub(crate) manager: watch::Receiver<Option<Arc<Manager>>>,
    pub client: Arc<NodeClient>,
    pub finder: Finder,
    pub managers: watch::Receiver<Managers>,
    pub desired: watch::Receiver<Desired>,
    pub network: watch::Receiver<Option<Arc<Network>>>,
    pub statuses: watch::Receiver<Statuses>,
    pub link: watch::Receiver<Link>,
    /// Why the network is not up, if it is not.
    pub network_error: watch::Receiver<String>,
    /// Why this node cannot remember what it is told, if it cannot.
    pub storage_problem: watch::Receiver<String>,
    pub duty: watch::Receiver<Duty>,
    /// Why nobody can read this node's metrics though the swarm wants it.
    pub metrics_problem: watch::Receiver<String>,
    /// Networks that this node has beside the swarm's.
    pub local_networks: watch::Receiver<Vec<String>>,
}

impl View {
    /// The manager of this node, while it is one.
    pub fn manager(&self) -> Option<Arc<Manager>> {
        self.manager.borrow().clone()
    }

    /// The same from now on.
    pub fn manager_watch(&self) -> watch::Receiver<Option<Arc<Manager>>> {
        self.manager.clone()
    }
}

/// What this node still has to do to be what the swarm wants it to be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Duty {
    /// The manager that it had when its agent ended has not started yet.
    pub is_starting: bool,
    /// What went wrong last; empty: nothing.
    pub error: String,
}

impl Duty {
    /// What the other managers should know.
    pub fn obstacle(&self) -> Option<String> {
        (self.is_starting && !self.error.is_empty()).then(|| self.error.clone())
    }
}

/// Whether a manager is heard, for `skep status`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// `host:port` of the manager the session is with.
    pub manager: Option<String>,
    pub last_error: String,
}
