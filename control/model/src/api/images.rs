//! Types for images that are in no registry.

use serde::{Deserialize, Serialize};

/// The response to `GET /skep/services/NAME/image`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageStatus {
    /// Whether deploying the service's spec again on this manager would give it another local image.
    pub changed: bool,
}
