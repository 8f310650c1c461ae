//! Types for `skep alert`.

use serde::{Deserialize, Serialize};

use super::advice::Advice;
use super::finding::Severity;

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

/// The response to `GET /skep/alert`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertStatus {
    /// The webhook server's name, or `None` if alerts are off.
    pub server: Option<String>,
    /// Seconds that an issue must last before an alert is sent.
    pub after: i64,
    /// The error of the last failed delivery.
    pub error: String,
    /// Time of the next retry, in RFC 3339.
    pub next: Option<String>,
    pub issues: Vec<AlertRow>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertRow {
    pub check: String,
    #[serde(default)]
    pub object: String,
    pub severity: Severity,
    pub text: String,
    pub advice: Advice,
    /// When the issue began, in RFC 3339. `None` if it has only just begun.
    pub since: Option<String>,
    /// When the alert was sent, in RFC 3339. `None` if it has not been sent yet.
    pub sent: Option<String>,
}
