//! The webhook address that alerts are sent to. It is stored as a secret, because anybody who knows the
//! address can post messages, for example to a Slack channel. A label on that secret records the sent alerts
//! for the next leader.

use std::fmt;
use std::sync::Arc;

use http::uri::{InvalidUri, Uri};
use serde::{Deserialize, Serialize};
use skep_model::SecretOrConfig;
use skep_orchestrator::state::ClusterState;

use super::tracker::AlertTracker;

/// The label that marks the webhook's secret. The label's value is the webhook server's name, which is not
/// confidential.
pub const WEBHOOK_LABEL: &str = "skep.alert";
/// The label on the webhook's secret that stores the alert state ([`AlertTracker`]).
pub const SENT_LABEL: &str = "skep.alert.sent";

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    pub url: String,
    /// The bearer token, which is sent in the `Authorization` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// Seconds that an issue must last before an alert is sent.
    pub after: i64,
}

/// Keeps the URL and the token out of logs.
impl fmt::Debug for Webhook {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Webhook({})", host(&self.url).unwrap_or_default())
    }
}

const EXPECTED_URL: &str = "expected an address such as https://hooks.example.com/abc";

#[derive(Debug, thiserror::Error)]
pub enum InvalidUrl {
    #[error("{0}: {EXPECTED_URL}")]
    Syntax(#[from] InvalidUri),
    #[error("the scheme is neither http nor https: {EXPECTED_URL}")]
    Scheme,
    #[error("the address has a password in it, which is not sent: use --secret")]
    Password,
}

/// The name or address of the server, with its port if it has one.
pub fn host(url: &str) -> Result<String, InvalidUrl> {
    let uri = url.parse::<Uri>()?;
    match (uri.scheme_str(), uri.authority()) {
        (Some("http" | "https"), Some(authority)) if authority.as_str().contains('@') => {
            Err(InvalidUrl::Password)
        }
        (Some("http" | "https"), Some(authority)) => Ok(authority.to_string()),
        _ => Err(InvalidUrl::Scheme),
    }
}

/// The webhook and the alert state, as stored in the swarm.
#[derive(Clone, Debug)]
pub struct StoredAlerts {
    pub secret: Arc<SecretOrConfig>,
    pub webhook: Webhook,
    pub tracker: AlertTracker,
}

/// Reads the webhook and the alert state from the swarm. Returns `None` if alerts are off.
pub fn stored_alerts(state: &ClusterState) -> Option<StoredAlerts> {
    let secrets = state.secrets.values();
    let ours = secrets.filter(|secret| secret.spec.labels.contains_key(WEBHOOK_LABEL));
    // Two secrets exist while the webhook is being replaced.
    let secret = ours.max_by_key(|secret| (secret.meta.created_at, &secret.id))?;
    let sent_label = secret.spec.labels.get(SENT_LABEL);
    Some(StoredAlerts {
        webhook: serde_json::from_slice(&secret.spec.data).ok()?,
        tracker: sent_label
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default(),
        secret: Arc::clone(secret),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_checked() {
        assert_eq!(
            host("https://hooks.slack.com/services/T0/B0/x").unwrap(),
            "hooks.slack.com"
        );
        assert_eq!(host("http://10.0.0.5:9000/a?b=c").unwrap(), "10.0.0.5:9000");
        for (url, reason) in [
            ("hooks.slack.com/services", "http"),
            ("ftp://example.com/", "neither"),
            ("https://", ""),
            ("https://user:word@example.com/", "--secret"),
            ("", "expected"),
        ] {
            let refused = host(url).unwrap_err().to_string();
            assert!(refused.contains(reason), "{url}: {refused}");
        }
    }

    #[test]
    fn logs_do_not_show_the_address() {
        let webhook = Webhook {
            url: "https://hooks.slack.com/services/abc".to_string(),
            token: Some("def".to_string()),
            after: 120,
        };
        assert_eq!(format!("{webhook:?}"), "Webhook(hooks.slack.com)");
    }
}
