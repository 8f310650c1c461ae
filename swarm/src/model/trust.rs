//! The list of managers that nodes keep, and the moment that such a list or a certificate dates from. How these decide which
//! managers are accepted: `core/trust.rs`.

use prost::Message;

/// A point in the life of a swarm. `--force-new-cluster` may go on from an older log, whose indexes are then used a second
/// time: so the generation counts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Moment {
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    /// Raft index.
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct ManagerId {
    #[prost(string, tag = "1")]
    pub node_id: String,
    #[prost(uint64, tag = "2")]
    pub raft_id: u64,
}

/// All managers at one moment.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Roster {
    #[prost(message, required, tag = "1")]
    pub at: Moment,
    #[prost(message, repeated, tag = "2")]
    pub managers: Vec<ManagerId>,
}

/// The managers as a node was last told of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Managers {
    /// `host:port`; may name some that are none any more.
    pub addresses: Vec<String>,
    /// Whom to take for a manager at any of these addresses.
    pub roster: Roster,
}

impl From<Vec<String>> for Managers {
    /// Nothing is known but where to ask.
    fn from(addresses: Vec<String>) -> Managers {
        Managers {
            addresses,
            roster: Roster::default(),
        }
    }
}
