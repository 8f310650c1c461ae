//! Types that list the gateway's certificates and DNS challenges.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The response to `GET /skep/gateway/certificates`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateList {
    /// The ACME server's directory URL, if ordering is on.
    pub server: Option<String>,
    /// Why no certificates are ordered.
    pub error: Option<String>,
    pub certificates: Vec<CertificateRow>,
    pub dns_challenges: Vec<DnsChallengeRow>,
}

/// A row of `skep gateway dns-challenge ls`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DnsChallengeRow {
    pub domain: String,
    /// The provider, without its credentials.
    pub provider: String,
    /// The gateway's wildcards that need this provider.
    pub wildcards: Vec<String>,
    /// The errors of the domain's orders, and of its records that could not be removed.
    pub errors: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateRow {
    pub names: Vec<String>,
    /// The title by which `skep gateway certificate rm` finds the certificate.
    pub title: String,
    /// Where the certificate came from: `own` (the user), `imported`, or the ACME server. Empty if there is
    /// no certificate yet.
    pub from: String,
    /// When the certificate expires, in RFC 3339 format.
    pub expires: Option<String>,
    pub state: CertificateState,
    /// Why the certificate is missing, unreadable or untrusted, or why its last order failed. Otherwise empty.
    pub error: String,
    /// When a failed order is retried, in RFC 3339.
    pub next: Option<String>,
}

/// The rows for the same names are listed in the order of the variants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CertificateState {
    Expired,
    /// The order has failed, and waits for its retry.
    Failed,
    /// A route needs the certificate, and there is no order yet.
    Missing,
    /// The order is in progress.
    Ordered,
    Unreadable,
    Valid,
    /// A state of a newer agent.
    #[default]
    #[serde(other)]
    Unknown,
}

impl fmt::Display for CertificateState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
