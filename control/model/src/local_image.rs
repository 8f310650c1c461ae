//! The stored record of an image that is in no registry. `control/orchestrator/src/local_image.rs` has the
//! rules.

use prost::Message;

use crate::NodeId;
use crate::time::Timestamp;

/// The image that a service's tag resolved to on the manager that served the create or update request.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct LocalImage {
    /// The name under which nodes store the image: `skep.local/NAME:DIGEST`. Unlike a tag, it always refers
    /// to the same image.
    #[prost(string, tag = "1")]
    pub reference: String,
    /// The architecture as registries name it, such as `amd64`.
    #[prost(string, tag = "2")]
    pub architecture: String,
    /// When the image was tagged on the manager that resolved the tag. `None` if the Engine does not know.
    #[prost(int64, optional, tag = "3")]
    pub tagged_at: Option<Timestamp>,
    /// The ids of the nodes that keep a copy. The manager that resolved the tag comes first.
    #[prost(message, repeated, tag = "4")]
    pub nodes: Vec<NodeId>,
    /// The image's size in bytes, as the manager's Engine reports it.
    #[prost(uint64, tag = "5")]
    pub size: u64,
}

impl LocalImage {
    /// The max size of the image's archive from another node, in bytes. The margin is wide, because `size`
    /// may count compressed layers, and does not count tar headers.
    pub fn max_archive_size(&self) -> u64 {
        self.size.saturating_mul(10).saturating_add(1 << 30)
    }
}
