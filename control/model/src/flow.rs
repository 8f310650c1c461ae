//! The network flows that a node's eBPF programs report while `skep flows` runs. `GET /skep/node/flows`
//! returns this node's flows, one [`Flow`] as JSON per line. `GET /skep/flows` returns the flows of all
//! nodes. Other versions of Skep may send more or fewer fields.

use serde::{Deserialize, Serialize};

use crate::{Nanos, SECOND, Timestamp};

/// How long a node keeps a flow in its history.
pub const FLOW_RETENTION: Nanos = 7 * 86_400 * SECOND;
/// The address that stands for all clients outside the swarm in the history.
pub const OUTSIDE_CLIENTS: &str = "0.0.0.0";

/// Packets of one connection, in one direction, within about a second.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Flow {
    /// The time of the last packet.
    pub at: Timestamp,
    /// Name of the node that saw the packets.
    pub node: String,
    pub from: FlowEnd,
    pub to: FlowEnd,
    /// `tcp`, `udp`, `icmp`, or the number of another protocol. `dns` for a query that was
    /// refused, or answered from outside the swarm.
    pub protocol: String,
    /// Name of the overlay network; empty for published ports.
    pub network: String,
    /// The drop reason, as `skep net drops` shows it. Empty if the packets were not dropped.
    pub dropped: String,
    /// Whether the connection was refused because nothing listens on the port of `to`. If so, `packets`
    /// counts the rejections that `to` sent back.
    pub refused: bool,
    /// For a query, whether no name server outside the swarm has confirmed that the name exists.
    pub unresolved: bool,
    /// The rule of network policy that the packets violate, such as `skep.network.from of db`. If `dropped`
    /// is empty, the rule is in audit mode.
    pub rule: String,
    /// Whether the packets open a TCP connection, or are echo requests.
    pub opens: bool,
    /// Whether `from` is the server. `None` if network policy does not track the packets.
    pub is_reply: Option<bool>,
    /// The number of packets, estimated from samples.
    pub packets: u64,
    pub bytes: u64,
}

/// One end of a flow. A field is empty if its value is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FlowEnd {
    pub address: String,
    pub port: u16,
    /// The external DNS name that the sender last resolved to `address`, or the name in a query.
    pub name: String,
    /// Further names that the sender resolved to `address`.
    pub other_names: Vec<String>,
    /// Name of the service that the task, virtual IP or published port belongs to.
    pub service: String,
    /// Name of the task, such as `web.3`, or of a plain container.
    pub task: String,
    /// Name of the node where the task or container runs.
    pub node: String,
    /// Whether a destination's `address` is a floating IP or belongs to a node.
    pub is_swarm_address: bool,
}

impl FlowEnd {
    /// The name by which a rule refers to the service or plain container, or `None` if the end is neither.
    pub fn container(&self) -> Option<String> {
        match (self.service.as_str(), self.task.as_str()) {
            ("", "") => None,
            ("", container) => Some(format!("container/{container}")),
            (service, _) => Some(service.to_string()),
        }
    }
}

/// The response to `GET /skep/flows/history` and `GET /skep/node/flows/history`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FlowHistory {
    /// Each node's latest flow of each kind, without counts. If `opens` is set, `from` is the client, and its
    /// port is 0. That applies to all protocols.
    pub flows: Vec<Flow>,
    /// The reasons why flows may be missing.
    pub warnings: Vec<String>,
    /// The names of the services with a task on a node whose history is missing. Only managers set it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unobserved_services: Vec<String>,
}
