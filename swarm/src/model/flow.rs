//! Who talks to whom, as a node's eBPF programs see it while somebody watches. `GET /skep/flow` answers one [`Flow`] of this node
//! as JSON on each line. `GET /skep/flows` answers the flows of all nodes.
//!
//! Nodes of other versions may lack fields or have more.

use serde::{Deserialize, Serialize};

use super::Timestamp;

/// Packets of one connection, in one direction, within about a second.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Flow {
    /// Of the last packet.
    pub at: Timestamp,
    /// Name of the node that saw them.
    pub node: String,
    pub from: FlowEnd,
    pub to: FlowEnd,
    /// `tcp`, `udp`, `icmp`, or the number of another.
    pub protocol: String,
    /// Name of the overlay network; empty for published ports.
    pub network: String,
    /// Why they were dropped: the reason as `skep net drops` names it. Empty: they were not.
    pub dropped: String,
    /// Nobody listens on the port of `to`, whose host said so. These packets are its answers.
    pub refused: bool,
    /// Estimated from samples.
    pub packets: u64,
    pub bytes: u64,
}

/// What is not known is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FlowEnd {
    pub address: String,
    pub port: u16,
    /// Name of the service: of its task, or of its virtual IP or published port.
    pub service: String,
    /// Name of the task, such as `web.3`, or of a plain container.
    pub task: String,
    /// Name of the node where it runs.
    pub node: String,
}
