//! Lists the bridge networks for which the Docker Engine has installed a NAT rule.

use bollard::models::Network;
use ipnet::Ipv4Net;
use skep_host::core::iptables::GATEWAY_BRIDGE;

use super::networks::BRIDGE_DRIVER;
use super::{Engine, EngineError};

const MASQUERADE_OPTION: &str = "com.docker.network.bridge.enable_ip_masquerade";
const GATEWAY_MODE_OPTION: &str = "com.docker.network.bridge.gateway_mode_ipv4";

#[derive(Debug)]
pub struct MasqueradedBridge {
    pub id: String,
    pub name: String,
    pub subnet: Ipv4Net,
}

impl Engine {
    /// Lists the bridge networks whose containers need Docker's NAT rules to reach other hosts. Omits
    /// `docker_gwbridge`, for which Skep has rules of its own.
    ///
    /// # Errors
    /// Fails if the Engine does not respond.
    pub async fn masqueraded_bridges(&self) -> Result<Vec<MasqueradedBridge>, EngineError> {
        Ok(select(&self.networks(None).await?))
    }
}

fn select(networks: &[Network]) -> Vec<MasqueradedBridge> {
    // With `"iptables": false`, the Engine installs no rules. Only this option of the default bridge shows it.
    let has_rules = networks.iter().any(|network| {
        network.name.as_deref() == Some("bridge") && option(network, MASQUERADE_OPTION) == Some("true")
    });
    let bridges = networks.iter().filter(|network| {
        has_rules
            && network.driver.as_deref() == Some(BRIDGE_DRIVER)
            && network.name.as_deref() != Some(GATEWAY_BRIDGE)
            && network.internal != Some(true)
            && option(network, MASQUERADE_OPTION).is_none_or(|value| value == "true")
            && option(network, GATEWAY_MODE_OPTION).is_none_or(|mode| mode.starts_with("nat"))
    });
    let bridges = bridges.filter_map(|network| {
        let mut configs = network.ipam.as_ref()?.config.iter().flatten();
        Some(MasqueradedBridge {
            id: network.id.clone()?,
            name: network.name.clone()?,
            subnet: configs.find_map(|config| config.subnet.as_ref()?.parse().ok())?,
        })
    });
    bridges.collect()
}

fn option<'a>(network: &'a Network, name: &str) -> Option<&'a str> {
    network.options.as_ref()?.get(name).map(String::as_str)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn bridges_without_nat_are_omitted() {
        let bridge = |name: &str, is_internal: bool, options: Value| -> Network {
            let ipam = json!({"Config": [{"Subnet": "fd00::/64"}, {"Subnet": "172.17.0.0/16"}]});
            let network = json!({
                "Id": name, "Name": name, "Driver": "bridge", "Internal": is_internal, "Options": options, "IPAM": ipam,
            });
            serde_json::from_value(network).unwrap()
        };
        let names = |default: &str| {
            let selected = select(&[
                bridge("bridge", false, json!({MASQUERADE_OPTION: default})),
                bridge("own", false, json!({})),
                bridge(GATEWAY_BRIDGE, false, json!({})),
                bridge("internal", true, json!({})),
                bridge("off", false, json!({MASQUERADE_OPTION: "false"})),
                bridge("routed", false, json!({GATEWAY_MODE_OPTION: "routed"})),
            ]);
            Vec::from_iter(selected.into_iter().map(|bridge| bridge.name))
        };
        assert_eq!(names("true"), ["bridge", "own"]);
        assert_eq!(names("false"), [""; 0]);
    }
}
