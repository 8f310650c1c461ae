//! The errors of starting, updating and removing the node's network. Most variants wrap the error of one
//! component.

use std::net::IpAddr;

use skep_common::FileError;
use skep_docker::engine::EngineError;
use skep_docker::engine::networks::LocalNetworkError;
use skep_ebpf_loader::DatapathError;
use skep_failover::ProbeError;

use crate::driver::io::state::DriverError;
use crate::encryption::io::devices::TunnelError;
use crate::floating_ip::io::raw_socket::RawSocketError;
use crate::io::tool_error::ToolError;
use crate::links::io::netlink::LinkError;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NetworkError {
    #[error("the network of this node has stopped")]
    Stopped,
    #[error("the flow history does not respond: the disk may be slow")]
    HistoryBusy,
    #[error("the direct paths cannot be tested: the agent's log has the cause")]
    PathTest,
    #[error("no interface of this node has the data path address {0}")]
    NoSuchAddress(IpAddr),
    #[error("the data plane is not attached to interface {name}: {reason}")]
    NotAttached { name: String, reason: String },
    #[error("leaving was incomplete: {}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Incomplete(Vec<NetworkError>),
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Datapath(#[from] DatapathError),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    Tool(#[from] ToolError),
    #[error(transparent)]
    LocalNetwork(#[from] LocalNetworkError),
    #[error(transparent)]
    Dns(#[from] skep_dns::ServerError),
    #[error(transparent)]
    Probe(#[from] ProbeError),
    #[error(transparent)]
    RawSocket(#[from] RawSocketError),
    #[error(transparent)]
    Tunnel(#[from] TunnelError),
}

impl From<EngineError> for NetworkError {
    fn from(error: EngineError) -> NetworkError {
        LocalNetworkError::from(error).into()
    }
}

impl NetworkError {
    /// Whether the error is temporary, so that a later retry can succeed.
    pub fn is_transient(&self) -> bool {
        use LocalNetworkError::{Engine, RemovalPending};
        matches!(
            self,
            Self::LocalNetwork(RemovalPending { .. } | Engine(EngineError::Timeout { .. }))
        )
    }
}
