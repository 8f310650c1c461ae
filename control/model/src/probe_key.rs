//! The stored state of a rotation of the probe key, with which nodes sign their liveness probes. During a
//! rotation, every node signs with one key, but accepts both the old and the new key.
//! `control/orchestrator/src/network/probe_key.rs` decides when to take the next step.

use prost::Message;

/// A probe key rotation in progress. Nodes accept the secondary key, but do not sign with it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ProbeKeyRotation {
    /// The 32-byte secondary key.
    #[prost(bytes = "vec", tag = "1")]
    pub secondary: Vec<u8>,
    /// Whether nodes already sign with the new key.
    ///
    /// If false, `secondary` is the new key, which every node must know before any node signs with it. If
    /// true, `secondary` is the old key, which is accepted until no node signs with it.
    #[prost(bool, tag = "2")]
    pub is_new_key_active: bool,
    /// The Raft index at which the rotation's current step began. In the first step, nodes learn the new key.
    /// In the second, they sign with it. A node has taken the current step once it has applied its
    /// assignments up to this index.
    #[prost(uint64, tag = "3")]
    pub since: u64,
}

/// Advances the probe key rotation by one step.
#[derive(Clone, PartialEq, Message)]
pub struct RotateProbeKey {
    /// Identifies the step that has finished: its [`ProbeKeyRotation::since`], or 0 to begin a rotation. The
    /// command is rejected if the stored rotation is at another step.
    #[prost(uint64, tag = "1")]
    pub finished_step: u64,
    /// The new key (32 random bytes). Used only when a rotation begins.
    #[prost(bytes = "vec", tag = "2")]
    pub key: Vec<u8>,
}
