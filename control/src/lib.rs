//! The control plane: Raft, the leader's loops, Docker API, node RPC, certificate authority. The state and its planners: [`skep_swarm`].
//!
//! In reading order:
//! - [`manager`]: a running manager, all that the API and the agent see of Raft and its loops.
//! - [`run`]: starts a manager: init, join, start; holds together `raft`, `rpc`, `leader` and [`ca`].
//! - [`rpc`]: node RPC; [`rpc::client`] is the node's side.
//! - [`api`]: the Docker Engine API, by [`api::serve`].
//! - [`clock`]: what time it is, on this node and in the swarm.
//! - [`daemon`]: what the Docker API asks of its node; the agent implements it.

pub mod api;
pub mod ca;
pub mod clock;
pub mod daemon;
pub mod leader;
pub mod manager;
pub mod raft;
pub mod rpc;
pub mod run;
