//! Reads the swarm labels that `skep metrics on` sets. The labels say whether nodes serve Prometheus metrics,
//! on which port, and who may read the metrics. `agent/monitoring/src/metrics/` produces the metrics.

use std::net::{Ipv4Addr, SocketAddr};

use ipnet::{Ipv4Net, Ipv6Net};
use skep_model::allow_list;
use skep_model::*;

use crate::state::ClusterState;

/// The swarm labels for the listen address of the metrics, and for the networks that may read them.
pub const LISTEN_LABEL: &str = "skep.metrics.listen";
pub const ALLOW_LABEL: &str = "skep.metrics.allow";

/// The default TCP port of the metrics. Docker Swarm uses this port between its nodes, so former Swarm hosts
/// already have it open in their firewalls. Skep uses only UDP port 7946, so the TCP port is free.
pub const DEFAULT_PORT: u16 = 7946;
/// By default, only private networks (RFC 1918, 6598, 4193) may read the metrics.
const PRIVATE_NETWORKS: &str = "10.0.0.0/8,172.16.0.0/12,192.168.0.0/16,100.64.0.0/10,fc00::/7";

/// Reads the metrics settings. `None` means that metrics are off. Invalid labels also give `None`, so nobody
/// gets access by mistake.
pub fn settings(swarm: &Labels) -> Option<MetricsAssignment> {
    let listen = parse_listen(swarm.get(LISTEN_LABEL)?).ok()?;
    let allow = swarm.get(ALLOW_LABEL).map_or(PRIVATE_NETWORKS, String::as_str);
    Some(MetricsAssignment {
        listen: listen.to_string(),
        allowed: parse_allowed(allow).ok()?,
    })
}

/// Parses `ADDR:PORT` or `PORT`.
///
/// # Errors
/// The address is invalid. The message says why.
pub fn parse_listen(text: &str) -> Result<SocketAddr, InvalidValue> {
    let port = text.strip_prefix(':').unwrap_or(text).parse::<u16>().ok();
    let any = port.map(|port| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)));
    let address = any.or_else(|| text.parse().ok()).ok_or_else(|| {
        invalid!("'{text}' is not an address to listen on: expected a port, or 0.0.0.0:{DEFAULT_PORT}")
    })?;
    let ip = address.ip();
    if !ip.is_unspecified() && !ip.is_loopback() {
        return Err(invalid!(
            "all nodes listen on this address, and {ip} belongs to one: use 0.0.0.0 (all addresses), [::] (IPv6, too) or 127.0.0.1. \
             --allow restricts access"
        ));
    }
    match address.port() {
        0 => Err(invalid!("nodes need a port that Prometheus knows: 0 is none")),
        _ => Ok(address),
    }
}

/// Parses the list of networks that may read the metrics.
///
/// # Errors
/// The list is invalid. The message says why.
pub fn parse_allowed(text: &str) -> Result<Vec<Address>, InvalidValue> {
    let mut networks = allow_list::parse(text)?;
    if networks.is_empty() {
        // An empty list allows all clients. The two `default()` values are `0.0.0.0/0` and `::/0`.
        networks = vec![Ipv4Net::default().into(), Ipv6Net::default().into()];
    }
    Ok(networks.into_iter().map(Address::from).collect())
}

/// Finds a service that publishes this TCP port. Clients would reach that service instead of the metrics.
pub fn service_publishing(state: &ClusterState, port: u16) -> Option<&str> {
    let mut services = state.services.values();
    let publishes = |service: &&std::sync::Arc<Service>| {
        let mut ports = service.ports.iter();
        ports.any(|config| config.published_port == u32::from(port) && config.protocol() == Protocol::Tcp)
    };
    services.find(publishes).map(|service| service.spec.name.as_str())
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        pairs
            .iter()
            .map(|(key, value)| (key.to_string(), value.to_string()))
            .collect()
    }

    #[test]
    fn an_address_of_one_node_is_refused() {
        assert_eq!(parse_listen("9100").unwrap().to_string(), "0.0.0.0:9100");
        assert_eq!(parse_listen("[::]:7946").unwrap().to_string(), "[::]:7946");
        assert!(
            parse_listen("192.0.2.1:7946")
                .unwrap_err()
                .0
                .contains("belongs to one")
        );
        assert!(parse_listen("7946/tcp").unwrap_err().0.contains("'7946/tcp'"));
        assert!(parse_listen("0").is_err());
    }

    #[test]
    fn an_ipv6_address_is_not_read_as_a_port() {
        assert_eq!(parse_listen(":9100").unwrap().to_string(), "0.0.0.0:9100");
        assert!(parse_listen("::1").is_err());
    }

    #[test]
    fn allow_list_fails_closed() {
        assert_eq!(settings(&labels(&[])), None);
        let item = settings(&labels(&[(LISTEN_LABEL, "0.0.0.0:7946")])).unwrap();
        let lets_in = |item: &MetricsAssignment, ip: &str| {
            let ip: IpAddr = ip.parse().unwrap();
            item.allowed.iter().any(|network| network.net().contains(&ip))
        };
        assert!(lets_in(&item, "192.168.1.9") && lets_in(&item, "fd00::1"));
        assert!(!lets_in(&item, "203.0.113.5") && !lets_in(&item, "2001:db8::1"));
        assert_eq!(
            settings(&labels(&[
                (LISTEN_LABEL, "0.0.0.0:7946"),
                (ALLOW_LABEL, "friends")
            ])),
            None
        );
        let all = settings(&labels(&[(LISTEN_LABEL, "0.0.0.0:7946"), (ALLOW_LABEL, "all")])).unwrap();
        assert!(lets_in(&all, "203.0.113.5") && lets_in(&all, "2001:db8::1"));
    }
}
