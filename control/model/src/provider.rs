//! The state of floating IPs at the cloud provider. Active nodes report it in their description, and the
//! managers forward it to all nodes.

use std::collections::BTreeMap;

use prost::{Enumeration, Message};

/// The report of a node that has an ingress hook.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ProviderReport {
    /// The addresses that the node holds, by index.
    #[prost(btree_map = "uint32, message", tag = "1")]
    pub addresses: BTreeMap<u32, ProviderStatus>,
}

/// The cloud provider's view of an address, as one node last saw it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ProviderStatus {
    #[prost(enumeration = "ProviderState", tag = "1")]
    pub state: i32,
    /// The address's current location while it moves, or the error after a failure.
    #[prost(string, tag = "2")]
    pub detail: String,
}

impl ProviderStatus {
    /// The max number of characters in `detail`, which is sent to all nodes.
    pub const MAX_DETAIL: usize = 300;

    pub fn new(state: ProviderState, detail: &str) -> Self {
        Self {
            state: state as i32,
            detail: detail.chars().take(Self::MAX_DETAIL).collect(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum ProviderState {
    /// The node does not hold the address, or has no response yet.
    Unknown = 0,
    Moving = 1,
    Assigned = 2,
    Failed = 3,
}
