//! The managers' side of calls between nodes. In `rpc/server/`, `port.rs` has the time limits of connections,
//! `guard.rs` says who may call, `door.rs` limits callers without a certificate, and `ca.rs` issues
//! certificates.

mod ca;
mod control;
mod door;
mod guard;
mod joining;
mod logs;
mod membership;
mod port;
mod pulses;
mod raft;
mod session;
mod visits;

use std::sync::Arc;

use skep_swarm::model::Roster;

use super::gate::Gate;
use crate::leader::Lead;
use crate::raft::group::Group;
use door::Door;
use guard::Connections;

pub use pulses::serve_pulses;

#[cfg(test)]
pub(crate) use guard::METHODS;

pub use port::{ServerError, bind, serve};

/// What the services share.
pub struct Desk {
    pub group: Arc<Group>,
    pub lead: Arc<Lead>,
    pub cluster_id: String,
    /// The managers as this node was told when it became one.
    told: Roster,
    gate: Arc<Gate>,
    door: Arc<Door>,
    connections: Connections,
}

impl Desk {
    pub fn new(group: Arc<Group>, lead: Arc<Lead>, cluster_id: &str, told: Roster, gate: Arc<Gate>) -> Desk {
        Desk {
            group,
            lead,
            cluster_id: cluster_id.to_string(),
            told,
            gate,
            door: Arc::default(),
            connections: Connections::default(),
        }
    }
}
