//! Reads the settings for ordering certificates: `skep.gateway.acme`, `skep.gateway.email` and
//! `skep.gateway.acme-ca`. Also lists the reasons that prevent ordering, such as "port 443 is not published".
//!
//! Host names are sent to Let's Encrypt only after the user has asked for certificates, because each
//! certificate makes its names public.

use bytes::Bytes;
use skep_model::{Protocol, PublishMode, Service};
use skep_orchestrator::gateway::DNS_CHALLENGE_LABEL;
use skep_orchestrator::state::ClusterState;

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// Let's Encrypt's server for tests. Browsers do not trust its certificates.
const STAGING: &str = "https://acme-staging-v02.api.letsencrypt.org/directory";

/// An ACME server, and the settings for connecting to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// The URL of the server's directory.
    pub url: String,
    /// The contact address for the account. If empty, no address is sent to the server.
    pub email: String,
    /// The root certificates (PEM) that verify the server's HTTPS certificate. If `None`, the host's roots
    /// are used.
    pub roots: Option<Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Policy {
    Order(Server),
    /// The user has not asked for certificates.
    Off,
    /// Certificates cannot be ordered. The text says why, for users.
    Blocked(String),
}

/// Whether certificates of this server are for tests only.
pub fn is_staging(url: &str) -> bool {
    url == STAGING
}

pub fn policy(state: &ClusterState, gateway: &Service) -> Policy {
    let labels = &gateway.spec.labels;
    let setting = |name: &str| labels.get(name).map_or("", |value| value.trim());
    let url = match setting("skep.gateway.acme") {
        "" | "false" => return Policy::Off,
        "true" => LETS_ENCRYPT,
        "staging" => STAGING,
        url if url.starts_with("https://") => url,
        other => {
            let text = format!(
                "the setting skep.gateway.acme is {other}: it must be true, staging, false, or an address that begins with https://"
            );
            return Policy::Blocked(text);
        }
    };
    let mut secrets = state.secrets.values();
    if let Some(error) = port_error(gateway)
        && !secrets.any(|secret| secret.spec.labels.contains_key(DNS_CHALLENGE_LABEL))
    {
        return Policy::Blocked(error);
    }
    let roots = match setting("skep.gateway.acme-ca") {
        "" => None,
        name => match state.configs.values().find(|config| config.spec.name == name) {
            Some(config) => Some(config.spec.data.clone()),
            None => {
                let text =
                    format!("the setting skep.gateway.acme-ca names the config {name}, which does not exist");
                return Policy::Blocked(text);
            }
        },
    };
    Policy::Order(Server {
        url: url.to_string(),
        email: setting("skep.gateway.email").to_string(),
        roots,
    })
}

/// Returns an error message unless the gateway publishes both port 80 and port 443. An ACME server connects
/// only to these ports (RFC 8555, 8.3; RFC 8737, 3). After this error, names can be validated only through
/// DNS.
pub fn port_error(gateway: &Service) -> Option<String> {
    let port = [80, 443].into_iter().find(|port| !is_published(gateway, *port))?;
    Some(format!(
        "port {port} is not published by the gateway: the ACME server would connect to ports 80 and 443"
    ))
}

fn is_published(gateway: &Service, port: u32) -> bool {
    gateway.ports.iter().any(|published| {
        published.published_port == port
            && published.protocol() == Protocol::Tcp
            && published.publish_mode() == PublishMode::Ingress
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_model::{PortConfig, SecretOrConfig, SecretOrConfigSpec};

    use super::*;

    fn gateway(settings: &[(&str, &str)], ports: &[u32]) -> Service {
        let mut gateway = Service::default();
        let labels = settings
            .iter()
            .map(|(name, value)| (format!("skep.gateway.{name}"), value.to_string()));
        gateway.spec.labels = labels.collect();
        gateway.ports = ports
            .iter()
            .map(|port| PortConfig {
                published_port: *port,
                ..PortConfig::default()
            })
            .collect();
        gateway
    }

    #[test]
    fn ordering_is_off_by_default() {
        let state = ClusterState::default();
        let of = |settings: &[(&str, &str)], ports: &[u32]| policy(&state, &gateway(settings, ports));
        assert_eq!(of(&[], &[80, 443]), Policy::Off);
        assert_eq!(of(&[("email", "ops@example.com")], &[80, 443]), Policy::Off);
        let server = |url: &str, email: &str| {
            Policy::Order(Server {
                url: url.into(),
                email: email.into(),
                roots: None,
            })
        };
        assert_eq!(of(&[("acme", "true")], &[443, 80]), server(LETS_ENCRYPT, ""));
        assert_eq!(
            of(&[("acme", "staging"), ("email", "ops@example.com")], &[443, 80]),
            server(STAGING, "ops@example.com")
        );
        let own = "https://ca.example.com/acme/directory";
        assert_eq!(of(&[("acme", own)], &[443, 80]), server(own, ""));
    }

    #[test]
    fn reports_why_ordering_is_blocked() {
        let mut state = ClusterState::default();
        let reason = |state: &ClusterState, settings: &[(&str, &str)], ports: &[u32]| match policy(
            state,
            &gateway(settings, ports),
        ) {
            Policy::Blocked(reason) => reason,
            other => panic!("{other:?}"),
        };
        assert!(reason(&state, &[("acme", "yes")], &[80, 443]).contains("is yes"));
        assert!(reason(&state, &[("acme", "http://ca.example.com")], &[80, 443]).contains("https://"));
        assert!(reason(&state, &[("acme", "true")], &[8080, 443]).contains("port 80 "));
        assert!(reason(&state, &[("acme", "true")], &[80, 8443]).contains("port 443 "));
        let with_roots = [("acme", "true"), ("acme-ca", "roots")];
        assert!(reason(&state, &with_roots, &[80, 443]).contains("config roots"));
        let config = SecretOrConfig {
            spec: SecretOrConfigSpec {
                name: "roots".into(),
                data: Bytes::from_static(b"PEM"),
                ..SecretOrConfigSpec::default()
            },
            ..SecretOrConfig::default()
        };
        state.configs.insert("c1".into(), Arc::new(config));
        let Policy::Order(server) = policy(&state, &gateway(&with_roots, &[80, 443])) else {
            panic!("not ordered")
        };
        assert_eq!(server.roots.as_deref(), Some(&b"PEM"[..]));
    }
}
