//! Builds the JSON of a swarm network for `docker network ls` and `inspect`, and for a task's
//! `NetworksAttachments`. `network_members.rs` adds the network's nodes, services and used addresses.

use serde::Serialize;
use serde_json::{Value, json};
use skep_model::{Driver, IpamConfig, Network, NetworkAssignment, OVERLAY, VNI_OPTION};
use skep_orchestrator::network::encryption::ENCRYPTED_OPTION;

use super::{Labels, MetaDto, addresses, format_time, is_empty};

pub fn driver_name(network: &NetworkAssignment) -> &str {
    match network.driver.as_str() {
        "" => OVERLAY,
        driver => driver,
    }
}

/// Builds a network's JSON for `/networks` (moby api/types/network Inspect). `containers` is the Engine's
/// list of the network's containers on this node.
pub fn inspect(network: &NetworkAssignment, containers: Option<&Value>) -> Value {
    let is_overlay = !network.is_node_local();
    // The options and subnets of a node-local network are stored on each node, not in the swarm.
    let options = is_overlay.then(|| driver_options(&network.options, network.vni, network.encrypted));
    let configs = if is_overlay { &network.ipam[..] } else { &[] };
    let ipam_options = Some(&network.ipam_options).filter(|options| !options.is_empty());
    json!({
        "Name": network.name,
        "Id": network.network_id,
        "Created": format_time(network.created_at),
        "Scope": "swarm",
        "Driver": driver_name(network),
        "EnableIPv4": true,
        "EnableIPv6": configs.iter().any(IpamConfig::is_ipv6),
        "IPAM": {"Driver": if is_overlay { "default" } else { "" }, "Options": ipam_options, "Config": configs},
        "Internal": network.internal,
        "Attachable": network.attachable,
        "Ingress": network.ingress,
        "ConfigFrom": {"Network": network.config_from},
        "ConfigOnly": false,
        "Containers": containers,
        "Options": options,
        "Labels": network.labels,
    })
}

/// Returns the driver options to display. An encrypted network always shows the `encrypted` option, even if
/// only the swarm-wide setting encrypts it.
fn driver_options(requested: &Labels, vni: u32, is_encrypted: bool) -> Labels {
    let mut options = requested.clone();
    options.insert(VNI_OPTION.to_string(), vni.to_string());
    if is_encrypted {
        options.entry(ENCRYPTED_OPTION.to_string()).or_default();
    }
    options
}

/// Mirrors `Network` in moby api/types/swarm/network.go. It appears in a task's `NetworksAttachments`.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct SwarmNetwork {
    #[serde(rename = "ID")]
    id: String,
    #[serde(flatten)]
    meta: MetaDto,
    spec: Spec,
    driver_state: Driver,
    #[serde(rename = "IPAMOptions")]
    ipam_options: IpamOptions,
}

/// Mirrors `NetworkSpec` in moby api/types/swarm/network.go. Its field names differ from those of
/// `/networks/create`.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Spec {
    name: String,
    labels: Labels,
    scope: &'static str,
    #[serde(skip_serializing_if = "is_empty")]
    driver_configuration: Driver,
    #[serde(rename = "IPv6Enabled", skip_serializing_if = "is_empty")]
    ipv6: bool,
    #[serde(skip_serializing_if = "is_empty")]
    internal: bool,
    #[serde(skip_serializing_if = "is_empty")]
    attachable: bool,
    #[serde(skip_serializing_if = "is_empty")]
    ingress: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    config_from: Option<Value>,
    #[serde(rename = "IPAMOptions", skip_serializing_if = "Option::is_none")]
    ipam: Option<IpamOptions>,
}

#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct IpamOptions {
    driver: Driver,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    configs: Vec<Subnet>,
}

/// An [`IpamConfig`] with different field names.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Subnet {
    #[serde(skip_serializing_if = "is_empty")]
    subnet: String,
    #[serde(skip_serializing_if = "is_empty")]
    range: String,
    #[serde(skip_serializing_if = "is_empty")]
    gateway: String,
}

impl From<&Network> for SwarmNetwork {
    fn from(network: &Network) -> SwarmNetwork {
        let spec = &network.spec;
        let is_overlay = !spec.is_node_local();
        let ipam = |configs: &[IpamConfig]| IpamOptions {
            driver: Driver {
                name: "default".to_string(),
                options: spec
                    .ipam
                    .as_ref()
                    .map(|ipam| ipam.options.clone())
                    .unwrap_or_default(),
            },
            configs: configs.iter().cloned().map(Subnet::from).collect(),
        };
        let from = Some(&spec.config_from.network).filter(|name| !name.is_empty());
        SwarmNetwork {
            id: network.id.to_string(),
            meta: MetaDto::from(&network.meta),
            spec: Spec {
                name: spec.name.clone(),
                labels: spec.labels.clone(),
                scope: "swarm",
                driver_configuration: Driver {
                    name: spec.driver.clone(),
                    options: spec.options.clone(),
                },
                ipv6: network.ipam.iter().any(IpamConfig::is_ipv6),
                internal: spec.internal,
                attachable: spec.attachable,
                ingress: spec.ingress,
                config_from: from.map(|name| json!({"Network": name})),
                ipam: spec.ipam.as_ref().map(|requested| ipam(&requested.configs)),
            },
            driver_state: match is_overlay {
                true => Driver {
                    name: OVERLAY.to_string(),
                    options: driver_options(&spec.options, network.vni, false),
                },
                false => Driver {
                    name: spec.driver.clone(),
                    options: Labels::new(),
                },
            },
            ipam_options: match is_overlay {
                true => ipam(&network.ipam),
                false => IpamOptions::default(),
            },
        }
    }
}

impl From<IpamConfig> for Subnet {
    fn from(config: IpamConfig) -> Subnet {
        Subnet {
            subnet: addresses::prefix(&config.subnet).to_string(),
            range: addresses::prefix(&config.range).to_string(),
            gateway: addresses::addr(&config.gateway).to_string(),
        }
    }
}
