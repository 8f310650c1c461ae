//! What is stored while the key that nodes sign their probes with is replaced: the second key, and the step that was reached.
//! When the next step is taken: `core/probe_key.rs`.
//!
//! Every node signs its probes with one key; while there are two, it accepts both.

use prost::Message;

/// The key beside the one that nodes sign with.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ProbeKeyChange {
    /// 32 bytes.
    #[prost(bytes = "vec", tag = "1")]
    pub other: Vec<u8>,
    /// False: `other` is the new key. Every node has to know it before the first one signs with it.
    /// True: nodes sign with the new key, and `other` is the old one. It counts until nobody signs with it.
    #[prost(bool, tag = "2")]
    pub is_taken_over: bool,
    /// Raft index of this step: a node follows it when its tables are of this index or a later one.
    #[prost(uint64, tag = "3")]
    pub since: u64,
}

/// The next step of a change of the probe key, whichever that is.
#[derive(Clone, PartialEq, Message)]
pub struct TurnProbeKey {
    /// [`ProbeKeyChange::since`] of the step that is done; 0: no change is under way. Refused when that is no longer so.
    #[prost(uint64, tag = "1")]
    pub done: u64,
    /// 32 random bytes, used when a change begins.
    #[prost(bytes = "vec", tag = "2")]
    pub key: Vec<u8>,
}
