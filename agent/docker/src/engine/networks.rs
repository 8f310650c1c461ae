//! Creates and removes the local Docker networks that represent the swarm's networks on this node. Fails if a
//! subnet overlaps or a name is already taken. `agent/network/src/driver/io/local_networks.rs` decides when
//! to create and remove them.

use std::collections::HashMap;

use bollard::models::{
    ConfigReference, Ipam, IpamConfig, Network, NetworkCreateRequest, NetworkDisconnectRequest,
};
use bollard::query_parameters::ListNetworksOptionsBuilder;
use ipnet::IpNet;
use serde_json::json;
use skep_model::{MTU_OPTION, NetworkAssignment, NetworkId};

use super::{DRIVER, Engine, EngineError, WRITE_TIMEOUT, ignore_not_found, with_timeout};
use crate::core::driver_protocol::{self, NETWORK_ID_OPTION, VNI_OPTION};

/// Label of an overlay's local network. Its value is the overlay's id. The API hides networks that have it.
pub const OVERLAY_ID_LABEL: &str = "com.docker.skep.network";
/// Label of this node's instance of a swarm network that does not use Skep's driver. Its value is the
/// network's id in the swarm. Networks with `config_from` lack the label, because they cannot have labels.
const NODE_LOCAL_LABEL: &str = "com.docker.skep.node-local";
pub(super) const BRIDGE_DRIVER: &str = "bridge";
pub(super) const BRIDGE_NAME_OPTION: &str = "com.docker.network.bridge.name";

#[derive(Debug, thiserror::Error)]
pub enum LocalNetworkError {
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error("network {network} has no subnet yet")]
    NoSubnet { network: String },
    #[error(
        "subnet {subnet} of network {network} overlaps {other_subnet} of this node's network {other} (driver {driver})"
    )]
    Overlap {
        network: String,
        subnet: IpNet,
        other: String,
        other_subnet: IpNet,
        driver: String,
    },
    #[error("this node has a network of its own named {network} already (driver {driver})")]
    NameConflict { network: String, driver: String },
    /// The network conflicts with a removed network that still has containers on this node. The error clears
    /// when those containers are gone.
    #[error("a removed network in the way of {network} still has containers on this node")]
    RemovalPending { network: String },
    #[error("containers of this node got onto network {network} while it was removed")]
    InUse { network: String },
}

/// The Docker network that represents an overlay on this node.
#[derive(Debug)]
pub struct LocalNetwork {
    pub engine_id: String,
    pub network_id: NetworkId,
    pub name: String,
    /// The request that the Engine sent to the driver when it created the network.
    pub create_request: driver_protocol::CreateNetwork,
}

impl Engine {
    pub(super) async fn networks(&self, label: Option<&str>) -> Result<Vec<Network>, EngineError> {
        let docker = self.client("list", "networks")?;
        let options = label.map(|label| {
            let filters = HashMap::from([("label", vec![label])]);
            ListNetworksOptionsBuilder::new().filters(&filters).build()
        });
        self.read("list", "networks", docker.list_networks(options)).await
    }

    /// The node's IPv4 address on Docker's default bridge; `None` if there is no such bridge.
    ///
    /// # Errors
    /// Fails if the Engine does not respond.
    pub async fn bridge_gateway(&self) -> Result<Option<String>, EngineError> {
        let mut networks = self.networks(None).await?.into_iter();
        let bridge = networks.find(|network| network.name.as_deref() == Some("bridge"));
        let subnets = bridge.and_then(|bridge| bridge.ipam?.config).unwrap_or_default();
        Ok(subnets.into_iter().find_map(|config| {
            let subnet: ipnet::Ipv4Net = config.subnet?.parse().ok()?;
            // After its very first start, the Engine reports no gateway. The bridge then has the subnet's
            // first address.
            let gateway = config.gateway.filter(|gateway| !gateway.is_empty());
            gateway.or_else(|| Some(subnet.hosts().next()?.to_string()))
        }))
    }

    pub(super) async fn create_network(&self, request: NetworkCreateRequest) -> Result<String, EngineError> {
        let name = request.name.clone();
        let docker = self.client("create network", &name)?;
        let created = with_timeout(
            "create network",
            &name,
            WRITE_TIMEOUT,
            docker.create_network(request),
        );
        Ok(created.await?.id)
    }

    /// Maps the interface of each bridge network to the network's name.
    ///
    /// # Errors
    /// Fails if the Engine does not respond.
    pub async fn bridge_networks(&self) -> Result<HashMap<String, String>, EngineError> {
        let networks = self.networks(None).await?.into_iter();
        let bridges = networks.filter(|network| network.driver.as_deref() == Some(BRIDGE_DRIVER));
        let entry = |network: Network| Some((bridge_interface(&network)?, network.name?));
        Ok(bridges.filter_map(entry).collect())
    }

    /// Lists the local networks of all overlays.
    ///
    /// # Errors
    /// Fails if the Engine does not respond.
    pub async fn local_networks(&self) -> Result<Vec<LocalNetwork>, EngineError> {
        let networks = self.networks(Some(OVERLAY_ID_LABEL)).await?;
        Ok(networks.into_iter().filter_map(parse_local_network).collect())
    }

    /// Creates the local network of an overlay, and returns its Engine id.
    ///
    /// # Errors
    /// The subnet or name conflicts with another network of the node, or the Engine refuses.
    pub async fn create_local_network(
        &self,
        network: &NetworkAssignment,
    ) -> Result<String, LocalNetworkError> {
        check_conflicts(network, &self.networks(None).await?)?;
        Ok(self.create_network(local_network_request(network)).await?)
    }

    /// Finds or creates this node's instance of a node-local network, which is a swarm network that does not
    /// use Skep's driver. Returns the instance's id in the Engine.
    ///
    /// # Errors
    /// The node has another network of that name, or the Engine refuses.
    pub async fn ensure_node_local(&self, network: &NetworkAssignment) -> Result<String, LocalNetworkError> {
        let mut all = self.networks(None).await?.into_iter();
        match all.find(|other| other.name.as_ref() == Some(&network.name)) {
            Some(existing) if is_instance_of(&existing, network) => Ok(existing.id.unwrap_or_default()),
            Some(other) => Err(LocalNetworkError::NameConflict {
                network: network.name.clone(),
                driver: other.driver.unwrap_or_default(),
            }),
            None => Ok(self.create_network(node_local_request(network)).await?),
        }
    }

    /// Removes a network that containers still use. They keep running without it, as in Swarm when a node
    /// leaves (moby daemon/network.go, clearAttachableNetworks).
    ///
    /// # Errors
    /// Fails if the Engine rejects a request.
    pub async fn force_remove_network(&self, engine_id: &str, name: &str) -> Result<(), LocalNetworkError> {
        let docker = self.client("disconnect containers from", name)?;
        for container in self.containers_on_network(engine_id).await? {
            let request = NetworkDisconnectRequest {
                container,
                force: Some(true),
            };
            let call = docker.disconnect_network(engine_id, request);
            // The container may have ended meanwhile.
            ignore_not_found(with_timeout("disconnect a container from", name, WRITE_TIMEOUT, call).await)?;
        }
        if self.remove_network(engine_id, name).await? {
            return Ok(());
        }
        let network = name.to_string();
        Err(LocalNetworkError::InUse { network })
    }

    /// Removes a network. Returns `false` if containers still use it.
    ///
    /// # Errors
    /// Fails if the Engine rejects the request for another reason.
    pub async fn remove_network(&self, engine_id: &str, name: &str) -> Result<bool, EngineError> {
        let docker = self.client("remove network", name)?;
        let call = docker.remove_network(engine_id);
        match with_timeout("remove network", name, WRITE_TIMEOUT, call).await {
            // The Engine's error is "has active endpoints" (moby daemon/network.go, errdefs Forbidden).
            Err(error) if matches!(error.status(), Some(403 | 409)) => Ok(false),
            other => ignore_not_found(other).map(|()| true),
        }
    }
}

/// The name of a bridge network's interface.
pub(super) fn bridge_interface(network: &Network) -> Option<String> {
    let named = network
        .options
        .iter()
        .find_map(|options| options.get(BRIDGE_NAME_OPTION));
    match named.filter(|name| !name.is_empty()) {
        Some(name) => Some(name.clone()),
        None => Some(format!("br-{}", network.id.as_ref()?.get(..12)?)),
    }
}

pub fn parse_local_network(mut network: Network) -> Option<LocalNetwork> {
    let network_id = network.labels.take()?.remove(OVERLAY_ID_LABEL)?;
    let engine_id = network.id.take()?;
    let configs = network.ipam.take().and_then(|ipam| ipam.config);
    let data = configs
        .into_iter()
        .flatten()
        .map(|config| driver_protocol::IpamData {
            pool: config.subnet.unwrap_or_default(),
            gateway: config.gateway.unwrap_or_default(),
        });
    let (ipv6_data, ipv4_data) = data.partition(|data| data.pool.contains(':'));
    let options = [
        (driver_protocol::GENERIC_OPTIONS, json!(network.options)),
        (driver_protocol::INTERNAL_OPTION, json!(network.internal)),
    ];
    Some(LocalNetwork {
        network_id: network_id.into(),
        name: network.name.unwrap_or_default(),
        create_request: driver_protocol::CreateNetwork {
            network_id: engine_id.clone(),
            options: Some(
                options
                    .map(|(key, value)| (key.to_string(), value))
                    .into_iter()
                    .collect(),
            ),
            ipv4_data: Some(ipv4_data),
            ipv6_data: Some(ipv6_data),
        },
        engine_id,
    })
}

/// Whether the Docker network `existing` is this node's instance of the swarm's `network`.
fn is_instance_of(existing: &Network, network: &NetworkAssignment) -> bool {
    let configuration = existing
        .config_from
        .as_ref()
        .and_then(|from| from.network.as_deref());
    let label = existing
        .labels
        .as_ref()
        .and_then(|labels| labels.get(NODE_LOCAL_LABEL));
    existing.driver.as_ref() == Some(&network.driver)
        && configuration.unwrap_or_default() == network.config_from
        && (!network.config_from.is_empty() || label.is_some_and(|label| *label == network.network_id))
}

/// Builds the request that creates a node-local network. A network with `config_from` must have no other
/// settings (moby daemon/libnetwork/network.go, validateConfiguration).
fn node_local_request(network: &NetworkAssignment) -> NetworkCreateRequest {
    let request = NetworkCreateRequest {
        name: network.name.clone(),
        driver: Some(network.driver.clone()),
        internal: Some(network.internal),
        ..Default::default()
    };
    if !network.config_from.is_empty() {
        let from = Some(network.config_from.clone());
        return NetworkCreateRequest {
            config_from: Some(ConfigReference { network: from }),
            ..request
        };
    }
    let mut labels: HashMap<_, _> = network.labels.clone().into_iter().collect();
    labels.insert(NODE_LOCAL_LABEL.to_string(), network.network_id.to_string());
    let config: Vec<IpamConfig> = network.ipam.iter().map(ipam_config).collect();
    NetworkCreateRequest {
        enable_ipv6: Some(network.ipam.iter().any(|ipam| ipam.subnet.contains(':'))),
        ipam: Some(Ipam {
            config: Some(config).filter(|config| !config.is_empty()),
            ..Default::default()
        }),
        options: Some(network.options.clone().into_iter().collect()),
        labels: Some(labels),
        ..request
    }
}

fn ipam_config(ipam: &skep_model::IpamConfig) -> IpamConfig {
    let given = |text: &str| Some(text.to_string()).filter(|text| !text.is_empty());
    IpamConfig {
        subnet: given(&ipam.subnet),
        ip_range: given(&ipam.range),
        gateway: given(&ipam.gateway),
        auxiliary_addresses: Some(ipam.reserved.clone().into_iter().collect()),
    }
}

pub fn local_network_request(network: &NetworkAssignment) -> NetworkCreateRequest {
    let config = network.ipam.iter().map(|ipam| IpamConfig {
        subnet: Some(ipam.subnet.clone()),
        gateway: ipam
            .gateway
            .split('/')
            .next()
            .map(ToString::to_string)
            .filter(|gateway| !gateway.is_empty()),
        ..Default::default()
    });
    let mut options = HashMap::from([
        (NETWORK_ID_OPTION.to_string(), network.network_id.to_string()),
        (VNI_OPTION.to_string(), network.vni.to_string()),
    ]);
    let mtu = network.options.get(MTU_OPTION);
    options.extend(mtu.map(|mtu| (MTU_OPTION.to_string(), mtu.clone())));
    NetworkCreateRequest {
        name: network.name.clone(),
        driver: Some(DRIVER.to_string()),
        internal: Some(network.internal),
        enable_ipv6: Some(network.ipam.iter().any(|ipam| ipam.subnet.contains(':'))),
        ipam: Some(Ipam {
            driver: Some("default".to_string()),
            config: Some(config.collect()),
            ..Default::default()
        }),
        options: Some(options),
        labels: Some(HashMap::from([(
            OVERLAY_ID_LABEL.to_string(),
            network.network_id.to_string(),
        )])),
        ..Default::default()
    }
}

/// Fails if the network's subnet or name conflicts with one of `others`. Docker's own checks are not enough:
/// Docker rejects an overlap without naming the other network, and accepts a duplicate name.
fn check_conflicts(network: &NetworkAssignment, others: &[Network]) -> Result<(), LocalNetworkError> {
    let no_subnet = || LocalNetworkError::NoSubnet {
        network: network.name.clone(),
    };
    let new_subnets = network.ipam.iter().map(|ipam| ipam.subnet.parse());
    let new_subnets: Vec<IpNet> = new_subnets.collect::<Result<_, _>>().map_err(|_| no_subnet())?;
    if new_subnets.is_empty() {
        return Err(no_subnet());
    }
    for other in others {
        let name = other.name.clone().unwrap_or_default();
        let driver = other.driver.clone().unwrap_or_default();
        let configs = other
            .ipam
            .iter()
            .filter_map(|ipam| ipam.config.as_ref())
            .flatten();
        let subnets = configs.filter_map(|config| config.subnet.as_ref()?.parse::<IpNet>().ok());
        for other_subnet in subnets {
            let overlaps = |subnet: &&IpNet| {
                subnet.contains(&other_subnet.addr()) || other_subnet.contains(&subnet.addr())
            };
            if let Some(&subnet) = new_subnets.iter().find(overlaps) {
                let network = network.name.clone();
                return Err(LocalNetworkError::Overlap {
                    network,
                    subnet,
                    other: name,
                    other_subnet,
                    driver,
                });
            }
        }
        if name == network.name {
            return Err(LocalNetworkError::NameConflict {
                network: name,
                driver,
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use skep_model::IpamConfig as ModelIpam;

    use super::*;

    fn overlay(subnet: &str) -> NetworkAssignment {
        NetworkAssignment {
            name: "app".to_string(),
            ipam: vec![ModelIpam {
                subnet: subnet.to_string(),
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    fn bridge(name: &str, subnet: &str) -> Network {
        let config = IpamConfig {
            subnet: Some(subnet.to_string()),
            ..Default::default()
        };
        Network {
            name: Some(name.to_string()),
            driver: Some("bridge".to_string()),
            ipam: Some(Ipam {
                config: Some(vec![config]),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    #[test]
    fn conflict_check_covers_all_subnets() {
        let mut several = overlay("10.0.1.0/24");
        several.ipam.extend(overlay("10.0.2.0/24").ipam);
        let clashes = |subnet| check_conflicts(&several, &[bridge("lan", subnet)]).is_err();
        assert!(clashes("10.0.1.0/25") && clashes("10.0.2.128/25") && !clashes("10.0.3.0/24"));
    }

    #[test]
    fn conflict_error_names_other_network() {
        let error = check_conflicts(&overlay("10.0.1.0/24"), &[bridge("lan", "10.0.0.0/16")]).unwrap_err();
        assert!(
            error
                .to_string()
                .contains("10.0.0.0/16 of this node's network lan (driver bridge)")
        );
        let error = check_conflicts(&overlay("10.0.1.0/24"), &[bridge("app", "10.9.0.0/16")]).unwrap_err();
        assert!(matches!(error, LocalNetworkError::NameConflict { .. }));
        assert!(check_conflicts(&overlay("10.0.1.0/24"), &[bridge("lan", "10.9.0.0/16")]).is_ok());
    }
}
