//! The control plane: Raft, the leader's loops, the Docker API, calls between nodes, and the certificate authority. The swarm's
//! state and its planners are in [`skep_swarm`].
//!
//! Other crates see only the names below. The modules, in reading order:
//!
//! | module | what it does |
//! |---|---|
//! | `clock`, `ca` | the time; certificates, join tokens and the unlock key |
//! | `rpc` | messages and connections between nodes, and the node's side of each call |
//! | `raft` | the managers' replicated log |
//! | `leader` | the loops that run on the leading manager |
//! | `rpc::server` | the managers' port: checks who calls, and hands each call to `raft` or `leader` |
//! | `manager` | what the API and the agent can do with a running manager |
//! | `run` | puts a manager together; init, join, promote, restore |
//! | `daemon`, `api` | the Docker Engine API, and what the API asks of its node |

mod api;
mod ca;
mod clock;
mod daemon;
#[cfg(test)]
mod fuzz;
mod leader;
mod manager;
mod raft;
mod rpc;
mod run;

// The time, and who a node is.
pub use ca::authority::{Authority, KeyRequest, NODE_LIFE, make_request};
pub use ca::{Identity, InvalidKey, UnlockKey};
pub use clock::Clock;

// A node's calls to the managers.
pub use rpc::channel::Credentials;
pub use rpc::client::greet::{GreetError, greet};
pub use rpc::client::{
    ClientError, NodeClient, NodeMessage, SessionConfig, SessionEvent, SessionHandle, session,
};
pub use rpc::hello::{Hello, Reach};
pub use rpc::wire::{LogOrder, LogPiece, VisitOrder};

// Moves of volumes: the connection between the two nodes, and what `skep volume move` asks and is told.
pub use api::{MoveRequest, MoveRow, Proposal, Proposed};
pub use rpc::line::Line;
pub use rpc::peer::{accept_peer, connect_peer};

// A running manager.
pub use manager::{Manage, Manager};
pub use raft::group::{Leader, LogFigures};
pub use raft::propose::ControlError;
pub use raft::witness::{Sight, Witness, observe};

// Making and joining a swarm, and starting its manager.
pub use run::alone::force_new_cluster;
pub use run::error::{JoinError, RunError, WAY_BACK};
pub use run::files::Facts;
pub use run::init::{InitParams, init, new_keys};
pub use run::join::{JoinParams, join};
pub use run::promote::{demote, enter, promote};
pub use run::restore::restore;
pub use run::start::RunningManager;
pub use run::step::Step;

/// What a node stores of its swarm.
pub mod state_dir {
    pub use crate::run::files::{check_format, store_facts};
    pub use crate::run::kept::{kept, take_back};
    pub use crate::run::lock::relock;
    pub use crate::run::whole::{MARK, begin, clear, finish, stored, unfinished};
}

// The Docker Engine API, and what the API asks of its node.
pub use api::{Visit, container_log, is_about_the_swarm, measured_by, serve};
pub use daemon::{
    AddressOptions, Addresses, ApiError, GrantedAttachment, HostPort, InitRequest, JoinRequest, Member,
    Membership, NodeDaemon, ReconnectRequest, RestoreRequest,
};
