//! A manager: Raft, the leader's loops, RPC between nodes, and the certificate authority. The state machine
//! that Raft drives is in [`skep_orchestrator`].
//!
//! Other crates use only the names that this file exports. The modules, from the lowest layer to the highest:
//!
//! | module | purpose |
//! |---|---|
//! | `clock`, `ca` | the time; certificates, join tokens and the unlock key |
//! | `rpc` | messages and connections between nodes, and the client side of each call |
//! | `raft` | the replicated log |
//! | `leader` | the loops that run on the leader |
//! | `server` | the managers' port: authorizes each call, and passes it to `raft` or `leader` |
//! | `manager` | the interface of a running manager, for the API and the node |
//! | `run` | starts a manager: init, join, promote and restore |
//!
//! # Invariants
//!
//! - A command is applied once, however often it is proposed. Commands that share a log entry are accepted or
//!   rejected one by one.
//! - A read on any manager sees every acknowledged write. A quorum confirms the leader first; no clock is
//!   trusted.
//! - A decision of the leader's loops is committed only while that manager is the leader.
//! - A manager drops log entries only when a snapshot with them is on its disk, and never drops an entry that
//!   it has applied.
//! - A new manager votes only after it has caught up. A manager votes only for a candidate that has every
//!   entry known to be committed, even if its own disk was rolled back.
//! - Each RPC method declares its callers and its size limit. The limit applies before decoding. A caller
//!   without a certificate can only fetch the root certificate and request to join.
//! - Only `control/manager/src/raft/` uses openraft's core.

mod ca;
mod clock;
#[cfg(test)]
mod fuzz;
mod leader;
mod manager;
mod node_requests;
mod raft;
mod rpc;
mod run;
mod server;

// The clock, and a node's identity.
pub use ca::authority::{Authority, DEFAULT_NODE_CERT_LIFETIME, SigningRequest, generate_csr};
pub use ca::{Identity, InvalidKey, UnlockKey};
pub use clock::Clock;

// A node's calls to the managers.
pub use rpc::channel::Credentials;
pub use rpc::client::ping::{PingError, ping_manager};
pub use rpc::client::{
    ClientError, NodeClient, NodeMessage, SessionConfig, SessionEvent, SessionHandle, start_session,
};
pub use rpc::denial::Removal;
pub use rpc::wire::{LogChunk, LogRequest, TunnelRequest};
pub use rpc::wire::{NodeStatus, Reachability};

// Connections between two nodes, for the transfer of volumes.
pub use rpc::byte_stream::ByteStream;
pub use rpc::peer_tls::{accept_peer, connect_peer};

// A running manager.
pub use leader::background_jobs::run_while_leader;
pub use leader::dispatcher::heartbeat_period;
pub use manager::{Manager, ManagerApi};
pub use node_requests::{LogError, NodeLog};
pub use raft::group::{Leader, LogStats};
pub use raft::propose::{ControlError, LOSS_OF_QUORUM};
pub use raft::simulation_hooks::{Inspector, RaftStatus, observe};

// Creating and joining a swarm, and starting its manager.
pub use run::error::{JoinError, RECOVERY_HINT, RunError};
pub use run::files::MemberInfo;
pub use run::force_new_cluster::force_new_cluster;
pub use run::init::{InitParams, init, new_keys};
pub use run::join::{JoinParams, join};
pub use run::membership_step::Step;
pub use run::promote::{demote, join_raft, promote};
pub use run::restore::restore;
pub use run::start::RunningManager;

/// A node's stored swarm data.
pub mod state_dir {
    pub use crate::run::autolock::relock;
    pub use crate::run::files::{check_format, store_member_info};
    pub use crate::run::integrity::{MARKER_FILE, begin, clear, finish, load, unfinished_step};
    pub use crate::run::retained_store::{list_retained, restore_retained};
}

// Keys and tokens, which the API creates.
pub use ca::{AuthorityError, dashboard_cert, token, token_auth};
