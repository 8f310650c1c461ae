//! Reads and creates the Docker network `docker_gwbridge`. `agent/network/src/driver/io/gwbridge_network.rs`
//! decides when.
//!
//! Docker's firewall rules drop new connections to a bridge, except to the ports that Docker has published
//! itself. Skep's host ports are behind that bridge. With nftables, no other table can override a drop, so
//! Skep creates the network *unprotected*: without those rules. Skep's own table drops the other connections.
//!
//! With iptables, the drop stays, and Skep accepts its ports after `DOCKER-USER`. A starting Engine puts its
//! own rules first for some seconds. On an unprotected bridge, they would admit banned clients.

use std::collections::BTreeSet;
use std::net::IpAddr;

use bollard::models::{Ipam, IpamConfig, Network, NetworkCreateRequest};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use skep_model::GWBRIDGE;

use super::networks::{BRIDGE_DRIVER, BRIDGE_NAME_OPTION, bridge_interface};
use super::{Engine, EngineError};

/// Marks a `docker_gwbridge` that Skep created.
const OWN_LABEL: &str = "com.docker.skep.gwbridge";
const ICC_OPTION: &str = "com.docker.network.bridge.enable_icc";
const MASQUERADE_OPTION: &str = "com.docker.network.bridge.enable_ip_masquerade";
const GATEWAY_MODE_OPTION: &str = "com.docker.network.bridge.gateway_mode_ipv4";
const GATEWAY_MODE_V6_OPTION: &str = "com.docker.network.bridge.gateway_mode_ipv6";
const HOST_BINDING_OPTION: &str = "com.docker.network.bridge.host_binding_ipv4";
const ROUTED: &str = "routed";
const UNPROTECTED: &str = "nat-unprotected";

/// The Engine's network `docker_gwbridge`.
#[derive(Debug)]
pub struct Gwbridge {
    pub engine_id: String,
    /// `None` if Skep cannot create a copy of the network, for example because it has another driver.
    pub spec: Option<GwbridgeSpec>,
    pub ports: PortOptions,
}

/// The options of `docker_gwbridge` that decide who reaches host ports in Swarm (moby
/// daemon/libnetwork/drivers/bridge/port_mapping_linux.go). The default value is that of Swarm's own network.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortOptions {
    /// The address of the ports that name none. `None` stands for all addresses of both families.
    pub host_binding: Option<IpAddr>,
    pub has_ipv6: bool,
    /// Whether Docker maps no port of this family: the network is internal, or its gateway mode is `routed`.
    pub lacks_nat_v4: bool,
    pub lacks_nat_v6: bool,
}

impl PortOptions {
    fn of(network: &Network) -> Self {
        let option = |key: &str| network.options.as_ref()?.get(key).map(String::as_str);
        let is_internal = network.internal == Some(true);
        let host_binding = option(HOST_BINDING_OPTION).filter(|address| *address != "0.0.0.0");
        Self {
            host_binding: host_binding.and_then(|address| address.parse().ok()),
            has_ipv6: network.enable_ipv6 == Some(true),
            lacks_nat_v4: is_internal || option(GATEWAY_MODE_OPTION) == Some(ROUTED),
            lacks_nat_v6: is_internal || option(GATEWAY_MODE_V6_OPTION) == Some(ROUTED),
        }
    }
}

/// All settings of a network `docker_gwbridge`. They always name the interface.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GwbridgeSpec(NetworkCreateRequest);

// The request has no floating-point numbers.
impl Eq for GwbridgeSpec {}

impl GwbridgeSpec {
    /// The settings that Swarm uses. `address` is the host's address on the bridge. Without one, Docker
    /// chooses the subnet.
    pub fn new(address: Option<Ipv4Net>) -> Self {
        let options = [
            (BRIDGE_NAME_OPTION, GWBRIDGE),
            (ICC_OPTION, "false"),
            (MASQUERADE_OPTION, "true"),
        ];
        let ipam = |address: Ipv4Net| Ipam {
            config: Some(vec![IpamConfig {
                subnet: Some(address.trunc().to_string()),
                gateway: Some(address.addr().to_string()),
                ..Default::default()
            }]),
            ..Default::default()
        };
        Self(NetworkCreateRequest {
            name: GWBRIDGE.to_string(),
            driver: Some(BRIDGE_DRIVER.to_string()),
            enable_ipv6: Some(false),
            ipam: address.map(ipam),
            options: Some(options.map(|(key, value)| (key.into(), value.into())).into()),
            ..Default::default()
        })
    }

    fn of(network: Network) -> Option<Self> {
        let template = network
            .config_from
            .as_ref()
            .and_then(|from| from.network.as_ref());
        if network.driver.as_deref() != Some(BRIDGE_DRIVER)
            || network.internal == Some(true)
            || template.is_some_and(|name| !name.is_empty())
        {
            return None;
        }
        let interface = bridge_interface(&network)?;
        let mut options = network.options.unwrap_or_default();
        options.insert(BRIDGE_NAME_OPTION.to_string(), interface);
        Some(Self(NetworkCreateRequest {
            name: GWBRIDGE.to_string(),
            driver: network.driver,
            attachable: network.attachable,
            enable_ipv6: network.enable_ipv6,
            ipam: network.ipam,
            options: Some(options),
            labels: network.labels,
            ..Default::default()
        }))
    }

    /// The name of the Linux bridge.
    pub fn interface(&self) -> &str {
        self.option(BRIDGE_NAME_OPTION).unwrap_or(GWBRIDGE)
    }

    /// Whether Docker forwards packets between the network's containers. It parses the option as Go's
    /// `strconv.ParseBool` does.
    pub fn has_icc(&self) -> bool {
        !matches!(
            self.option(ICC_OPTION),
            Some("0" | "f" | "F" | "false" | "False" | "FALSE")
        )
    }

    /// Whether Skep created the network.
    pub fn is_own(&self) -> bool {
        self.0.labels.iter().any(|labels| labels.contains_key(OWN_LABEL))
    }

    /// Whether Skep created the network, and it is open on every Engine.
    pub fn is_open(&self) -> bool {
        self.is_own() && self.option(GATEWAY_MODE_OPTION) == Some(UNPROTECTED)
    }

    /// Returns the settings of Skep's open copy, for an Engine with this firewall backend.
    #[must_use]
    pub fn opened(&self, uses_nftables: bool) -> Self {
        let mut request = self.0.clone();
        let labels = request.labels.get_or_insert_default();
        labels.insert(OWN_LABEL.to_string(), String::new());
        let options = request.options.get_or_insert_default();
        // A task's connection to a host port of its node enters and leaves through the bridge.
        options.insert(ICC_OPTION.to_string(), "true".to_string());
        if uses_nftables && self.option(GATEWAY_MODE_OPTION) != Some(ROUTED) {
            options.insert(GATEWAY_MODE_OPTION.to_string(), UNPROTECTED.to_string());
        }
        Self(request)
    }

    /// Returns settings whose ports are as before, although dockerd has default values for the options
    /// `defaults`. Swarm's network does not get these values, because it is not created through the API.
    #[must_use]
    pub fn without_defaults(&self, defaults: &BTreeSet<String>) -> Self {
        let mut request = self.0.clone();
        let options = request.options.get_or_insert_default();
        for (key, value) in [
            (HOST_BINDING_OPTION, "0.0.0.0"),
            (GATEWAY_MODE_OPTION, "nat"),
            (GATEWAY_MODE_V6_OPTION, "nat"),
        ] {
            if defaults.contains(key) {
                options
                    .entry(key.to_string())
                    .or_insert_with(|| value.to_string());
            }
        }
        Self(request)
    }

    fn option(&self, key: &str) -> Option<&str> {
        self.0.options.as_ref()?.get(key).map(String::as_str)
    }
}

impl Engine {
    /// Returns the network `docker_gwbridge`, if it exists.
    ///
    /// # Errors
    /// Fails if the Engine does not respond.
    pub async fn gwbridge(&self) -> Result<Option<Gwbridge>, EngineError> {
        let mut networks = self.networks(None).await?.into_iter();
        let found = networks.find(|network| network.name.as_deref() == Some(GWBRIDGE));
        Ok(found.map(|network| Gwbridge {
            engine_id: network.id.clone().unwrap_or_default(),
            ports: PortOptions::of(&network),
            spec: GwbridgeSpec::of(network),
        }))
    }

    /// Creates the network `docker_gwbridge`. If its interface exists, Docker uses it, and never deletes it.
    ///
    /// # Errors
    /// Fails if the Engine rejects the request.
    pub async fn create_gwbridge(&self, spec: &GwbridgeSpec) -> Result<(), EngineError> {
        self.create_network(spec.0.clone()).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn listed(internal: bool) -> Network {
        let network = json!({
            "Name": GWBRIDGE, "Id": "0123456789abcdef", "Driver": "bridge", "Internal": internal,
            "ConfigFrom": {"Network": ""}, "EnableIPv6": true,
            "IPAM": {"Config": [{"Subnet": "172.29.5.0/24", "Gateway": "172.29.5.9"}]},
            "Options": {ICC_OPTION: "false", MASQUERADE_OPTION: "false"},
        });
        serde_json::from_value(network).unwrap()
    }

    #[test]
    fn open_copy_keeps_the_administrators_settings() {
        let original = GwbridgeSpec::of(listed(false)).unwrap();
        let copy = original.opened(true);
        assert!(copy.is_open() && !original.is_own());
        assert_eq!(copy.interface(), "br-0123456789ab");
        assert_eq!(copy.option(MASQUERADE_OPTION), Some("false"));
        assert_eq!(
            (copy.0.ipam, copy.0.enable_ipv6),
            (listed(false).ipam, Some(true))
        );
        assert_eq!(GwbridgeSpec::of(listed(true)), None);
    }

    #[test]
    fn copy_for_iptables_is_replaced_only_for_nftables() {
        let copy = GwbridgeSpec::new(None).opened(false);
        assert_eq!(copy.option(GATEWAY_MODE_OPTION), None);
        assert_eq!(copy.opened(false), copy);
        assert!(!copy.is_open() && copy.opened(true).is_open());
    }
}
