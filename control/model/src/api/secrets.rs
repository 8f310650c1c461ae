//! Types for `/skep/secrets/NAME` and `/skep/configs/NAME`. The field names have the style of Docker's API
//! for these objects.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::json::{base64, is_empty};

/// The body of a `POST` request, which replaces the content. It has no `Debug`, so that it cannot be logged.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct ContentRequest {
    /// The new content. It may be empty only if `revoke` is set. The current content is then kept.
    #[serde(with = "base64", skip_serializing_if = "is_empty")]
    pub data: Bytes,
    /// Only checks the request, and reports what it would change.
    pub dry_run: bool,
    /// Whether services get the content now, instead of with their next update.
    pub roll_out: bool,
    /// Whether to delete all other contents. Implies `roll_out`.
    pub revoke: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContentResponse {
    /// Whether the requested content differs from the content before the request.
    pub changed: bool,
    /// The names of the services that used a different content before the request.
    pub services: Vec<String>,
}

/// An entry in the response to a `GET` request. The current content comes first.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContentVersion {
    /// How many seconds ago this content was replaced. `None` for the current content.
    pub replaced_seconds_ago: Option<i64>,
    /// The names of the services that use this content.
    pub services: Vec<String>,
    /// The names of the services that do not use this content now, but would after a rollback.
    pub rollbacks: Vec<String>,
}
