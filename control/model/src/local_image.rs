//! The stored record of an image that is in no registry. `control/orchestrator/src/local_image.rs` has the
//! rules.

use prost::Message;

use crate::NodeId;
use crate::time::Timestamp;

/// What a service's tag meant on the manager that served the request.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
#[prost(prost_path = "crate::wire")]
pub struct LocalImage {
    /// The name under which nodes store the image: `skep.local/NAME:DIGEST`. It never means another image.
    #[prost(string, tag = "1")]
    pub reference: String,
    /// The architecture as registries name it, such as `amd64`.
    #[prost(string, tag = "2")]
    pub architecture: String,
    /// When the image got its tag on that manager. `None` if the Engine does not know.
    #[prost(int64, optional, tag = "3")]
    pub tagged_at: Option<Timestamp>,
    /// The ids of the nodes that keep a copy. The first is that manager.
    #[prost(message, repeated, tag = "4")]
    pub nodes: Vec<NodeId>,
}
