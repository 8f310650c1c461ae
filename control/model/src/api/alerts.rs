//! Types for `skep alert test`.

use serde::{Deserialize, Serialize};

/// The response to `POST /skep/alert/test`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertTest {
    /// The host name of the webhook.
    pub server: String,
    pub response: WebhookResponse,
}

/// The response of a webhook that accepted a message.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WebhookResponse {
    pub status: u16,
    pub text: String,
}
