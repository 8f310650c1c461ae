//! The node-specific inputs for creating a task's container, and the reasons why a node may be unable to
//! create it.

use skep_host::core::dockerd::StartSettings;
use skep_model::docker_socket::Sockets;
use skep_model::{InvalidValue, NetworkAttachment, NodeId};
use skep_template::spec::ExpandError;

use crate::task_files::FileMount;

/// The node-specific inputs for creating a container.
#[derive(Clone, Debug, Default)]
pub struct NodeContext {
    pub node_id: NodeId,
    pub os: String,
    pub architecture: String,
    /// The Engine's API version (1.x).
    pub api_minor: usize,
    pub sockets: Sockets,
    /// The Engine's log settings, if logs rotate.
    pub log_defaults: Option<StartSettings>,
    /// Generated files to mount over /etc/resolv.conf and /etc/hosts.
    pub etc_files: Vec<FileMount>,
    /// The name server to which Docker's resolver forwards, instead of the host's servers.
    pub docker_upstream: Option<std::net::Ipv4Addr>,
    /// The task's secrets and configs.
    pub files: Vec<FileMount>,
    /// The Engine network for each of the task's networks, in the task's order. If the list is empty, the
    /// container uses the Engine's default bridge.
    pub networks: Vec<(String, Option<NetworkAttachment>)>,
}

/// Why a task's container cannot be created. The task is REJECTED with this text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CreateError {
    #[error(transparent)]
    Template(#[from] ExpandError),
    #[error("{0}")]
    Mount(String),
    #[error("{0}")]
    Device(InvalidValue),
    #[error("{0}")]
    Port(InvalidValue),
    /// The Engine is too old for an option, and would silently ignore it.
    #[error("{option} needs version 1.{since} of the Docker Engine's API, this node has 1.{have}")]
    EngineTooOld {
        option: &'static str,
        since: usize,
        have: usize,
    },
}
