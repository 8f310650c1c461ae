//! A *spare copy* of an image lets a service fail over after its registry login has expired.
//! `control/orchestrator/src/spare_images.rs` has the rules.

use std::fmt;

use prost::Message;

/// An image that this node should pull, although it has no task of it.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct SpareImageAssignment {
    #[prost(string, tag = "1")]
    pub image: String,
    /// The service's `X-Registry-Auth`.
    #[prost(string, tag = "2")]
    pub auth: String,
    /// Changes with each deployment that may have moved the tag. 0 for an image with a digest.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

impl fmt::Debug for SpareImageAssignment {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "SpareImageAssignment({})", self.image)
    }
}

/// What a node reports about its spare copies. Each image is a hash of its name, which keeps the report small.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SpareImages {
    /// The assigned images that the node has.
    #[prost(fixed64, repeated, tag = "1")]
    pub present: Vec<u64>,
    /// The assigned images whose registry refuses the login.
    #[prost(fixed64, repeated, tag = "2")]
    pub refused: Vec<u64>,
    /// Whether the disk is too full for further copies.
    #[prost(bool, tag = "3")]
    pub lacks_space: bool,
}
