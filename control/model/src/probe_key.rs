//! The stored state of a probe key rotation: the second key and the current step. Every node signs its probes with one key, but
//! accepts both the old and the new key during a rotation. `core/probe_key.rs` decides when to take the next step.

use prost::Message;

/// The second key, which nodes accept but do not sign with.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ProbeKeyChange {
    /// 32 bytes.
    #[prost(bytes = "vec", tag = "1")]
    pub other: Vec<u8>,
    /// False: `other` is the new key, which every node must know before any node signs with it. True: nodes sign with the new key, and
    /// `other` is the old key, which is accepted until no node signs with it.
    #[prost(bool, tag = "2")]
    pub is_taken_over: bool,
    /// The Raft index of this step. A node has taken the step once its tables have reached this index.
    #[prost(uint64, tag = "3")]
    pub since: u64,
}

/// Takes the next step in replacing the probe key.
#[derive(Clone, PartialEq, Message)]
pub struct TurnProbeKey {
    /// The [`ProbeKeyChange::since`] of the finished step, or 0 if no change is under way. The command is refused if the state differs.
    #[prost(uint64, tag = "1")]
    pub done: u64,
    /// 32 random bytes, used when a change begins.
    #[prost(bytes = "vec", tag = "2")]
    pub key: Vec<u8>,
}
