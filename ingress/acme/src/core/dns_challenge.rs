//! The domains whose names are validated through DNS (dns-01, RFC 8555, 8.4), each with its provider.
//! `skep gateway dns-challenge set` stores a [`DnsChallenge`] as JSON in a secret.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use skep_orchestrator::gateway::DNS_CHALLENGE_LABEL;
use skep_orchestrator::state::ClusterState;

use super::names::suffixes;
use super::tsig::TsigKey;

pub const CLOUDFLARE_API: &str = "https://api.cloudflare.com/client/v4";

/// How the TXT records of one domain and its subdomains are published.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DnsChallenge {
    pub provider: Provider,
    /// The resolver that finds name servers and CNAME records. If `None`, the leader's resolvers are used.
    pub resolver: Option<SocketAddr>,
    /// The seconds to wait for a new record. If `None`, the zone's name servers are polled instead.
    pub wait_s: Option<i64>,
    /// Whether to follow a CNAME at `_acme-challenge.NAME`, and write the TXT record at its target. This is
    /// optional because a wildcard CNAME also matches `_acme-challenge`, and would lead to the wrong name.
    pub follow_cname: bool,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Provider {
    Cloudflare {
        api_url: String,
        token: String,
    },
    /// Dynamic updates. `server` is `HOST:PORT`.
    Rfc2136 {
        server: String,
        key: TsigKey,
    },
    /// A program that takes the arguments of lego's provider `exec`.
    Program {
        path: PathBuf,
    },
}

impl fmt::Display for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Provider::Cloudflare { .. } => f.write_str("Cloudflare"),
            Provider::Rfc2136 { server, .. } => write!(f, "RFC 2136 server {server}"),
            Provider::Program { path } => write!(f, "program {}", path.display()),
        }
    }
}

/// Omits the credentials.
impl fmt::Debug for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The secret of a domain does not contain a [`DnsChallenge`]. The parser's message is dropped, because it
/// could quote credentials.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the DNS provider's secret is invalid: run 'skep gateway dns-challenge set' again")]
pub struct InvalidSecret;

#[derive(Clone, Debug)]
pub struct StoredDnsChallenge {
    pub domain: String,
    /// Raft index of the last change.
    pub version: u64,
    pub parsed: Result<DnsChallenge, InvalidSecret>,
}

/// The DNS challenges of the swarm, by domain.
#[derive(Clone, Debug, Default)]
pub struct DnsChallenges(BTreeMap<String, StoredDnsChallenge>);

impl DnsChallenges {
    pub fn read(state: &ClusterState) -> DnsChallenges {
        let stored = state.secrets.values().filter_map(|secret| {
            Some(StoredDnsChallenge {
                domain: secret.spec.labels.get(DNS_CHALLENGE_LABEL)?.clone(),
                version: secret.meta.version,
                parsed: serde_json::from_slice(&secret.spec.data).map_err(|_| InvalidSecret),
            })
        });
        DnsChallenges::new(stored.collect())
    }

    /// A domain has two secrets while its provider is replaced. The newer secret wins.
    pub fn new(mut stored: Vec<StoredDnsChallenge>) -> DnsChallenges {
        stored.sort_by_key(|challenge| challenge.version);
        let by_domain = stored
            .into_iter()
            .map(|challenge| (challenge.domain.clone(), challenge));
        DnsChallenges(by_domain.collect())
    }

    /// Returns the challenge of the longest domain that contains the name or wildcard.
    pub fn find(&self, name: &str) -> Option<&StoredDnsChallenge> {
        suffixes(name).find_map(|domain| self.0.get(domain))
    }

    /// Returns the Raft index of the latest change to any DNS provider of these names.
    ///
    /// This version is stored with each order, and with each TXT record whose removal failed. If the version
    /// differs later, the user has changed the provider. Comparing with the Raft index of the order or record
    /// would not work: that object is written after the attempt, so a provider change during the attempt
    /// would go unnoticed.
    pub fn version<'n>(&self, names: impl IntoIterator<Item = &'n String>) -> Option<u64> {
        let challenges = names.into_iter().filter_map(|name| self.find(name));
        challenges.map(|stored| stored.version).max()
    }

    pub fn iter(&self) -> impl Iterator<Item = &StoredDnsChallenge> {
        self.0.values()
    }

    /// Makes challenges from pairs of domain and version.
    #[cfg(test)]
    pub fn for_tests(domains: &[(&str, u64)]) -> DnsChallenges {
        let stored = domains.iter().map(|(domain, version)| StoredDnsChallenge {
            domain: domain.to_string(),
            version: *version,
            parsed: Err(InvalidSecret),
        });
        DnsChallenges::new(stored.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_secret_of_longest_domain_wins() {
        let all = DnsChallenges::for_tests(&[("example.com", 3), ("lan.example.com", 2), ("example.com", 1)]);
        let version = |name| all.find(name).map(|stored| stored.version);
        assert_eq!(version("example.com"), Some(3));
        assert_eq!(version("*.example.com"), Some(3));
        assert_eq!(version("a.b.lan.example.com"), Some(2));
        assert_eq!(version("myexample.com"), None);
    }
}
