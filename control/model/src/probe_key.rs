//! The stored state of a probe key rotation: the second key and the current step. Every node signs its probes
//! with one key, but accepts both the old and the new key during a rotation.
//! `control/orchestrator/src/network/probe_key.rs` decides when to take the next step.

use prost::Message;

/// A probe key rotation in progress. Nodes accept the secondary key, but do not sign with it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ProbeKeyRotation {
    /// The 32-byte secondary key.
    #[prost(bytes = "vec", tag = "1")]
    pub secondary: Vec<u8>,
    /// Whether nodes already sign with the new key. If not, the secondary key is the new key, which every
    /// node must know before any node signs with it. If so, the secondary key is the old key, which is
    /// accepted until no node signs with it.
    #[prost(bool, tag = "2")]
    pub is_new_key_active: bool,
    /// The Raft index of this step. A node has taken the step once its tables have reached this index.
    #[prost(uint64, tag = "3")]
    pub since: u64,
}

/// Advances the probe key rotation by one step.
#[derive(Clone, PartialEq, Message)]
pub struct RotateProbeKey {
    /// The [`ProbeKeyRotation::since`] of the finished step, or 0 if no rotation is in progress. The command
    /// is rejected if the state differs.
    #[prost(uint64, tag = "1")]
    pub finished_step: u64,
    /// The new key (32 random bytes). Used only when a rotation begins.
    #[prost(bytes = "vec", tag = "2")]
    pub key: Vec<u8>,
}
