//! Types for `skep silence`.

use serde::{Deserialize, Serialize};

/// The request `POST /skep/silences`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddSilence {
    pub check: String,
    /// See [`super::finding::Finding::object`]. A node's id is also accepted.
    pub object: String,
    /// The duration of the silence, such as `8h`. `None` if it lasts until it is removed.
    pub duration: Option<String>,
    /// Whether to add the silence even if the managers have no such finding now.
    pub force: bool,
}

/// The request `POST /skep/silences/remove`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemoveSilence {
    pub check: String,
    pub object: String,
}

/// An entry in the response to `GET /skep/silences`.
#[derive(Debug, Serialize, Deserialize)]
pub struct SilenceInfo {
    pub check: String,
    pub object: String,
    /// In RFC 3339. `None` if the silence lasts until it is removed.
    pub expires_at: Option<String>,
    /// The texts of the findings that the silence applies to now.
    pub findings: Vec<String>,
}
