//! Types for `skep backup`. They do not implement `Debug`, so that no key is logged.

use serde::{Deserialize, Serialize};

/// The body of `POST /skep/backup/key`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyRequest {
    /// Whether to create a backup key if the swarm has none. Set this only if the key will be shown to the
    /// user.
    pub create: bool,
}

#[derive(Serialize, Deserialize)]
pub struct KeyResponse {
    pub key: String,
    pub is_new: bool,
}

/// The body of `POST /skep/backup/client-key`, which encrypts the backup with the client's key, and of
/// `POST /skep/backup/confirm-key`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OwnKeyRequest {
    pub key: String,
}
