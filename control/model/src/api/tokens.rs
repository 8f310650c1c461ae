//! Types for `skep swarm token`. Times are in RFC 3339.

use serde::{Deserialize, Serialize};

use crate::id::JoinTokenId;

/// An entry of `GET /skep/swarm/tokens`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TokenInfo {
    pub id: JoinTokenId,
    pub role: String,
    pub uses_left: Option<u32>,
    pub created_at: String,
    pub expires_at: Option<String>,
}

/// The body of `POST /skep/swarm/tokens`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateToken {
    /// `worker` or `manager`.
    pub role: String,
    /// The max number of nodes that may join. `None` means no limit.
    pub uses: Option<u32>,
    /// The token's lifetime, such as `24h`. `None` means no limit.
    pub expires: Option<String>,
}

/// The response to `POST /skep/swarm/tokens`. Does not implement `Debug`, so that the token is not logged.
#[derive(Serialize, Deserialize)]
pub struct TokenCreated {
    pub id: JoinTokenId,
    pub token: String,
    /// The address of the manager that created the token.
    pub address: Option<String>,
}
