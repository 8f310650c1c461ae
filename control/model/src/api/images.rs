//! Types for images that are in no registry.

use serde::{Deserialize, Serialize};

/// The response to `GET /skep/services/NAME/image`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageStatus {
    /// Whether the service would get a different local image if its spec were redeployed through this
    /// manager.
    pub changed: bool,
}
