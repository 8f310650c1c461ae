//! The greeting message in which a node describes itself to the leader. The swarm's state records part of the greeting. The leader's
//! loops can read the rest from the node's session (`leader/dispatcher.rs`). Protobuf tags must never change.

use skep_model::*;
use skep_orchestrator::size;

/// What a node says of itself when a session opens, and again when it changes.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Hello {
    #[prost(message, optional, tag = "1")]
    pub description: Option<NodeDescription>,
    /// Routable address without port.
    #[prost(string, tag = "2")]
    pub address: String,
    #[prost(string, tag = "3")]
    pub data_path_address: String,
    /// What the node cannot do, in words (`Status.Message` of the node); empty = all is well.
    #[prost(string, tag = "4")]
    pub message: String,
    /// The newest level that its version of Skep knows.
    #[prost(uint32, tag = "5")]
    pub newest_level: u32,
    /// How far the swarm was when the node heard of it last.
    #[prost(message, optional, tag = "6")]
    pub seen: Option<Seen>,
    /// What it cannot do keeps it from taking tasks; those that it has go on.
    #[prost(bool, tag = "7")]
    pub is_unable: bool,
    /// Absent until it has tested them.
    #[prost(message, optional, tag = "8")]
    pub reach: Option<Reach>,
    /// The session client sets this in a session's first greeting.
    #[prost(message, required, tag = "9")]
    pub held: Held,
    /// The last [`Assignments::peers_digest`] that the session client has got. The client sets this like `held`.
    #[prost(bytes, tag = "11")]
    pub peers_digest: Vec<u8>,
}

/// What a node found when it tested the network to its partners ([`skep_orchestrator::network::reach::partners`]).
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Reach {
    /// Indexes of those with whom overlay networks do not work.
    #[prost(uint32, repeated, tag = "1")]
    pub cut: Vec<u32>,
}

/// The keys of the contents that a node has when its session begins.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Held {
    #[prost(string, repeated, tag = "1")]
    pub keys: Vec<String>,
}

impl Hello {
    /// A node that is unable keeps its tasks and gets no new ones. `Down` would take its tasks away.
    pub(crate) fn state(&self) -> NodeState {
        if self.is_unable {
            NodeState::Unknown
        } else {
            NodeState::Ready
        }
    }

    /// `message`, shortened so that it can be stored.
    pub(crate) fn problems(&self) -> String {
        let mut message = self.message.clone();
        size::clip(&mut message);
        message
    }

    /// The change that records this greeting in the swarm's state.
    pub(crate) fn report(&self, node_id: &str) -> ReportNode {
        let told = |text: &String| (!text.is_empty()).then(|| text.clone());
        ReportNode {
            id: node_id.to_string(),
            state: Some(self.state() as i32),
            message: Some(self.problems()),
            description: self.description.clone(),
            address: told(&self.address),
            data_path_address: told(&self.data_path_address),
            newest_level: Some(self.newest_level),
            ..Default::default()
        }
    }
}
