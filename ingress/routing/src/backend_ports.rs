//! Lists the ports that the gateway connects to for a set of labels. The data plane closes all other ports to
//! the gateway. The agent calls these functions on every change, so they do not parse routers.

use http::Uri;

use crate::feed::Labels;
use crate::labels::{flag, parse_port};
use crate::settings::Settings;

/// The values of the labels whose keys end with `suffix`, ignoring case.
fn values<'a>(labels: &'a Labels, suffix: &'a str) -> impl Iterator<Item = &'a str> {
    let found = labels
        .iter()
        .filter(move |(key, _)| key.to_lowercase().ends_with(suffix));
    found.map(|(_, value)| value.trim())
}

/// Whether the gateway uses any of a service's labels.
pub fn is_enabled(labels: &Labels, settings: &Settings) -> bool {
    let enable = values(labels, "traefik.enable").last();
    labels
        .keys()
        .any(|key| key.to_lowercase().starts_with("skep.http."))
        || enable.map_or(!settings.is_strict, |value| flag(value) == Ok(true))
}

/// The ports of a service's load balancers. Empty if the gateway does not serve the service.
pub fn routed(labels: &Labels, settings: &Settings) -> Vec<u16> {
    let is_met = |required: &str| values(labels, "traefik.constraint-label").any(|value| value == required);
    if !is_enabled(labels, settings) || !settings.constraint.as_deref().is_none_or(is_met) {
        return Vec::new();
    }
    let ports = values(labels, "skep.http.port").chain(values(labels, ".loadbalancer.server.port"));
    ports.filter_map(|port| parse_port(port).ok()).collect()
}

/// The lower-case host name and the port of each `forwardauth` middleware.
pub fn auth_servers(labels: &Labels) -> Vec<(String, u16)> {
    let server = |text: &str| {
        let address: Uri = text.parse().ok()?;
        let default = if address.scheme_str() == Some("https") {
            443
        } else {
            80
        };
        Some((
            address.host()?.to_ascii_lowercase(),
            address.port_u16().unwrap_or(default),
        ))
    };
    values(labels, ".forwardauth.address")
        .filter_map(server)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::Table;
    use crate::test_util::{feed, service};

    #[test]
    fn ports_are_those_of_the_routing_table() {
        let router = "traefik.http.routers.web.rule=Host(`a.test`)";
        let port = "traefik.http.services.web.loadBalancer.server.port=8080";
        let enabled = "traefik.enable=true";
        let services: [&[&str]; 5] = [
            &["skep.http.port=80"],
            &[router, port],
            &[router, port, enabled],
            &[router, port, "traefik.enable=false"],
            &[router, port, enabled, "traefik.constraint-label=a"],
        ];
        for setting in ["strict=true", "strict=false", "constraint=a"] {
            for lines in services {
                let setting = format!("skep.gateway.{setting}");
                let feed = feed(&[setting.as_str()], vec![service("web", lines)]);
                let table = Table::new(&feed, None);
                let expected = Vec::from_iter(table.target("web").map(|target| target.port));
                let ports = routed(&feed.services[0].labels, table.settings());
                assert_eq!(ports, expected, "{setting} {lines:?}");
            }
        }
    }

    #[test]
    fn auth_servers_have_default_ports() {
        let lines = [
            "skep.http.middlewares.a.forwardAuth.address=http://Auth:9091/verify",
            "skep.http.middlewares.b.forwardauth.address=https://sso/",
        ];
        let expected = [("auth".to_string(), 9091), ("sso".to_string(), 443)];
        assert_eq!(auth_servers(&service("web", &lines).labels), expected);
    }
}
