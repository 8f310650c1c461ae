//! Reads the gateway's own settings from the `skep.gateway.*` labels of the gateway's service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;

use super::label_problem::{LabelError, Problem, Severity, invalid};
use super::rule::parse_network;
use super::{known_labels, labels};
use crate::feed::Labels;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Maps each entry point's lower-case name to its port. If the port is `None`, routers on that entry
    /// point are not served.
    entry_points: BTreeMap<String, Option<Port>>,
    /// If set, only services with this `traefik.constraint-label` are served.
    pub constraint: Option<String>,
    /// Whether only services with `traefik.enable=true` or `skep.http.*` are served. The default is true.
    pub is_strict: bool,
    /// Whether to redirect an HTTP request to HTTPS when the only matching router requires TLS.
    pub redirects: bool,
    pub https_port: u16,
    pub trusted: TrustedProxies,
    /// The wildcards that certificates are ordered for, such as `*.example.com`, in lower case. A wildcard
    /// covers the hosts of all stacks, so the labels of a service cannot add one.
    pub wildcards: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Http,
    Https,
}

/// The ports on which a router accepts requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ports {
    pub http: bool,
    pub https: bool,
    /// The entry points that are not configured on the gateway.
    pub unknown: Vec<String>,
}

/// The proxies in front of the gateway whose forwarding headers are trusted.
#[derive(Clone, Debug, Default)]
pub struct TrustedProxies {
    entries: Arc<[IpNet]>,
    /// The swarm's own networks that lie inside a larger entry.
    excluded: Arc<[IpNet]>,
}

/// Compares only the setting, so that a new network or node does not reset the state of middlewares.
impl PartialEq for TrustedProxies {
    fn eq(&self, other: &Self) -> bool {
        self.entries == other.entries
    }
}

impl Eq for TrustedProxies {}

impl Default for Settings {
    fn default() -> Settings {
        let defaults = [
            ("web", Port::Http),
            ("http", Port::Http),
            ("websecure", Port::Https),
            ("https", Port::Https),
        ];
        Settings {
            entry_points: defaults.map(|(name, port)| (name.to_string(), Some(port))).into(),
            constraint: None,
            is_strict: true,
            redirects: true,
            https_port: 443,
            trusted: TrustedProxies::default(),
            wildcards: BTreeSet::new(),
        }
    }
}

impl Settings {
    /// Reads the settings. An invalid value is reported and ignored.
    pub fn read(labels: &Labels) -> (Settings, Vec<Problem>) {
        let mut settings = Settings::default();
        let mut problems = Vec::new();
        for (label, value) in labels {
            let key = label.to_lowercase();
            let Some(name) = key.strip_prefix("skep.gateway.") else {
                continue;
            };
            let result = match known_labels::find(&key) {
                Some(_) => settings.set(name, value.trim()),
                None => Err(known_labels::nearest(&key).map_or_else(
                    || invalid!("there is no such setting"),
                    |near| invalid!("there is no such setting; is it `{near}`?"),
                )),
            };
            if let Err(error) = result {
                problems.push(Problem::new(Severity::Error, label, error));
            }
        }
        (settings, problems)
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), LabelError> {
        match name {
            "entrypoints" => {
                for pair in labels::list(value) {
                    let (name, port) = pair
                        .split_once('=')
                        .ok_or_else(|| invalid!("`{pair}` must be NAME=http, NAME=https or NAME=none"))?;
                    let port = match port.trim() {
                        "http" => Some(Port::Http),
                        "https" => Some(Port::Https),
                        "none" => None,
                        other => return Err(invalid!("`{other}` must be http, https or none")),
                    };
                    self.entry_points.insert(name.trim().to_lowercase(), port);
                }
            }
            "constraint" => self.constraint = Some(value.to_string()).filter(|value| !value.is_empty()),
            "strict" => self.is_strict = labels::flag(value)?,
            "redirect" => self.redirects = labels::flag(value)?,
            "https-port" => self.https_port = labels::parse_port(value)?,
            "trusted-ips" => {
                let networks = labels::list(value).into_iter().map(parse_network);
                self.trusted.entries = networks.collect::<Result<_, _>>()?;
            }
            "wildcards" => {
                let names = labels::list(value).into_iter().map(|name| {
                    is_wildcard(name)
                        .then(|| name.to_lowercase())
                        .ok_or_else(|| invalid!("`{name}` is not a wildcard such as *.example.com"))
                });
                self.wildcards = names.collect::<Result<_, _>>()?;
            }
            "access-log" if !matches!(value, "" | "off" | "json") => {
                return Err(invalid!("`{value}` must be json or off"));
            }
            "acme"
                if !matches!(value, "" | "true" | "false" | "staging") && !value.starts_with("https://") =>
            {
                return Err(invalid!(
                    "`{value}` must be true, staging, false, or an address that begins with https://"
                ));
            }
            // The proxy and the managers read the other settings.
            _ => (),
        }
        Ok(())
    }

    /// Returns the ports for the entry points in a router's label. As in Traefik, an empty list means all
    /// ports.
    pub fn ports(&self, names: &[String]) -> Ports {
        let mut ports = Ports {
            http: names.is_empty(),
            https: names.is_empty(),
            unknown: Vec::new(),
        };
        for name in names {
            match self.entry_points.get(&name.to_lowercase()) {
                Some(Some(Port::Http)) => ports.http = true,
                Some(Some(Port::Https)) => ports.https = true,
                Some(None) => (),
                None => ports.unknown.push(name.clone()),
            }
        }
        ports
    }
}

impl TrustedProxies {
    /// Sets the swarm's own networks.
    pub(crate) fn exclude(&mut self, internal: &[IpNet]) {
        let is_covered = |network: &&IpNet| self.entries.iter().any(|entry| entry.contains(*network));
        self.excluded = internal.iter().filter(is_covered).copied().collect();
    }

    /// Whether the address is trusted. An address in one of the swarm's own networks is trusted only if an
    /// entry names that network or a part of it. Otherwise `10.0.0.0/8` would trust every container.
    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let longest_match = |networks: &[IpNet]| {
            let matching = networks.iter().filter(|network| network.contains(&address));
            matching.map(IpNet::prefix_len).max()
        };
        longest_match(&self.entries).is_some_and(|length| Some(length) >= longest_match(&self.excluded))
    }
}

/// Whether an ACME server can certify the name. Wildcards do not count.
pub fn can_be_ordered(name: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty()
            && label
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let is_address = name.parse::<IpAddr>().is_ok();
    !is_address && name.contains('.') && name.len() <= 253 && name.split('.').all(is_label)
}

/// Whether the name is a wildcard that an ACME server can certify.
pub fn is_wildcard(name: &str) -> bool {
    name.strip_prefix("*.").is_some_and(can_be_ordered)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(labels: &[(&str, &str)]) -> (Settings, Vec<String>) {
        let labels = labels
            .iter()
            .map(|(key, value)| (key.to_string(), value.to_string()))
            .collect();
        let (settings, problems) = Settings::read(&labels);
        (
            settings,
            problems.into_iter().map(|problem| problem.text).collect(),
        )
    }

    #[test]
    fn entry_points_have_default_and_custom_names() {
        let (settings, problems) = read(&[("skep.gateway.entrypoints", "internal=none, Public=https")]);
        assert!(problems.is_empty());
        let ports = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(ToString::to_string).collect();
            let ports = settings.ports(&names);
            (ports.http, ports.https, ports.unknown.len())
        };
        assert_eq!(ports(&[]), (true, true, 0));
        assert_eq!(ports(&["web", "websecure"]), (true, true, 0));
        assert_eq!(ports(&["HTTPS"]), (false, true, 0));
        assert_eq!(ports(&["public"]), (false, true, 0));
        assert_eq!(ports(&["internal"]), (false, false, 0));
        assert_eq!(ports(&["internal", "metrics"]), (false, false, 1));
    }

    #[test]
    fn accepts_certificate_settings() {
        let (_, problems) = read(&[
            ("skep.gateway.acme", "https://ca.example.com/directory"),
            ("skep.gateway.acme-ca", "roots"),
            ("skep.gateway.email", "ops@example.com"),
        ]);
        assert!(problems.is_empty(), "{problems:?}");
        let (_, problems) = read(&[("skep.gateway.acme", "yes"), ("skep.gateway.access-log", "on")]);
        assert_eq!(problems.len(), 2, "{problems:?}");
    }

    #[test]
    fn wrong_settings_are_reported_and_change_nothing() {
        let (settings, problems) = read(&[
            ("skep.gateway.https-port", "0"),
            ("skep.gateway.redirect", "no"),
            ("skep.gateway.trusted-ips", "10.0.0.0/8, x"),
            ("skep.gateway.wildcards", "*.example.com, *.com"),
            ("skep.gateway.entrypoint", "a=http"),
            ("skep.http.middlewares.a.compress", "true"),
            ("com.docker.stack.namespace", "gateway"),
        ]);
        assert_eq!(settings, Settings::default());
        assert_eq!(
            problems,
            [
                "there is no such setting; is it `skep.gateway.entrypoints`?",
                "`0` is not a port",
                "`no` must be `true` or `false`",
                "`x` is neither an address nor a network such as 10.0.0.0/8",
                "`*.com` is not a wildcard such as *.example.com",
            ]
        );
    }

    #[test]
    fn internal_networks_are_trusted_only_if_named() {
        let entries = "10.0.0.0/8, 10.0.2.0/24, 10.0.3.7, fd00::/8";
        let (mut settings, _) = read(&[("skep.gateway.trusted-ips", entries)]);
        let internal = [
            "10.0.1.0/24",
            "10.0.2.0/24",
            "10.0.3.0/24",
            "10.9.0.1/32",
            "fd00:1::/64",
        ];
        settings
            .trusted
            .exclude(&internal.map(|text| text.parse::<IpNet>().unwrap()));
        let is_trusted = |text: &str| settings.trusted.contains(text.parse().unwrap());
        for address in ["10.9.0.2", "10.0.2.5", "10.0.3.7", "fd00:2::1"] {
            assert!(is_trusted(address), "{address}");
        }
        for address in [
            "10.0.1.5",
            "::ffff:10.0.1.5",
            "10.0.3.8",
            "10.9.0.1",
            "fd00:1::5",
            "192.0.2.1",
        ] {
            assert!(!is_trusted(address), "{address}");
        }
    }
}
