//! The options of `docker network create`, such as the driver, the subnets and `--internal`. Both the API and
//! the storage use these types. This file also names the driver options for MTU and VNI.
//!
//! Docker's equivalent is the body of `/networks/create` (`CreateRequest` in moby api/types/network).

use ipnet::IpNet;
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::json::{Labels, is_empty};

/// The driver of networks that connect the nodes.
pub const OVERLAY: &str = "overlay";
/// Driver option: the MTU of the network between the nodes. A container's packet plus the tunnel's outer
/// headers must fit in this MTU.
pub const MTU_OPTION: &str = "com.docker.network.driver.mtu";
/// Driver option: the endpoint gets no default route, because the container already has one. The value
/// is `true`, or the path of the only network namespace to which the option applies.
pub const NO_GATEWAY_OPTION: &str = "com.docker.skep.no-gateway";
/// The name of the Docker network, and usually of the interface, that connects a host to its containers on
/// overlay networks.
pub const GWBRIDGE: &str = "docker_gwbridge";
/// Driver option with the network's VNI, as in Swarm's overlay driver.
pub const VNI_OPTION: &str = "com.docker.network.driver.overlay.vxlanid_list";

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkSpec {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(btree_map = "string, string", tag = "2")]
    pub labels: Labels,
    /// The network driver. An empty name means `overlay`.
    #[prost(string, tag = "3")]
    pub driver: String,
    #[prost(btree_map = "string, string", tag = "4")]
    pub options: Labels,
    #[prost(string, tag = "5")]
    pub scope: String,
    #[prost(bool, tag = "6")]
    #[serde(rename = "EnableIPv6")]
    pub ipv6: bool,
    #[prost(message, optional, tag = "7")]
    #[serde(rename = "IPAM")]
    pub ipam: Option<Ipam>,
    #[prost(bool, tag = "8")]
    pub internal: bool,
    #[prost(bool, tag = "9")]
    pub attachable: bool,
    #[prost(bool, tag = "10")]
    pub ingress: bool,
    #[prost(bool, tag = "11")]
    pub config_only: bool,
    /// The config-only network, present on each node, from which this network takes its settings
    /// (`--config-from`).
    #[prost(message, required, tag = "12")]
    pub config_from: ConfigFrom,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ConfigFrom {
    /// The name of the config-only network. Empty if there is none.
    #[prost(string, tag = "1")]
    pub network: String,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Ipam {
    #[prost(string, tag = "1")]
    pub driver: String,
    #[prost(btree_map = "string, string", tag = "2")]
    pub options: Labels,
    #[prost(message, repeated, tag = "3")]
    #[serde(rename = "Config")]
    pub configs: Vec<IpamConfig>,
}

/// The address settings of one subnet, as the user wrote them. They are validated when the network is
/// created.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct IpamConfig {
    #[prost(string, tag = "1")]
    #[serde(skip_serializing_if = "is_empty")]
    pub subnet: String,
    #[prost(string, tag = "2")]
    #[serde(rename = "IPRange", alias = "Range", skip_serializing_if = "is_empty")]
    pub range: String,
    #[prost(string, tag = "3")]
    #[serde(skip_serializing_if = "is_empty")]
    pub gateway: String,
    /// The addresses of the subnet that the swarm never allocates (`--aux-address`). Their names are
    /// informational only.
    #[prost(btree_map = "string, string", tag = "4")]
    #[serde(
        rename = "AuxiliaryAddresses",
        alias = "AuxAddress",
        skip_serializing_if = "is_empty"
    )]
    pub reserved: Labels,
}

impl IpamConfig {
    pub fn is_ipv6(&self) -> bool {
        [&self.subnet, &self.range, &self.gateway]
            .iter()
            .any(|text| text.contains(':'))
    }

    /// The prefix length of a subnet with the unspecified address, such as `0.0.0.0/26` or `::/64`. Since
    /// Docker 29, that means any free subnet of this size, and a length of 0 means the default size (moby
    /// daemon/libnetwork/ipams/defaultipam `RequestPool`). `None` for every other subnet.
    pub fn requested_size(&self) -> Option<u8> {
        let subnet: IpNet = self.subnet.parse().ok()?;
        subnet.network().is_unspecified().then(|| subnet.prefix_len())
    }

    /// Whether a network with the subnet `allocated` has what this config requests.
    pub fn is_met_by(&self, allocated: &str) -> bool {
        match (self.requested_size(), allocated.parse::<IpNet>()) {
            (Some(size), Ok(subnet)) => {
                subnet.addr().is_ipv6() == self.is_ipv6() && (size == 0 || size == subnet.prefix_len())
            }
            _ => self.subnet == allocated,
        }
    }
}

impl NetworkSpec {
    /// Whether each node creates its own network of this name, with a driver such as `macvlan` or `bridge`.
    /// The node's Engine then allocates the addresses, and the swarm allocates nothing.
    pub fn is_node_local(&self) -> bool {
        !matches!(self.driver.as_str(), "" | OVERLAY)
    }

    /// The subnets that the user requested.
    pub fn subnets(&self) -> &[IpamConfig] {
        self.ipam.as_ref().map_or(&[], |ipam| &ipam.configs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unspecified_subnet_is_met_by_any_subnet_of_its_size_and_family() {
        for (requested, allocated, is_met) in [
            ("0.0.0.0/26", "10.0.1.64/26", true),
            ("0.0.0.0/26", "10.0.1.0/24", false),
            ("0.0.0.0/0", "10.0.1.0/24", true),
            ("::/0", "10.0.1.0/24", false),
            ("::/64", "fd00::/64", true),
            ("10.0.1.0/24", "10.0.1.0/24", true),
            ("10.0.2.0/24", "10.0.1.0/24", false),
        ] {
            let config = IpamConfig {
                subnet: requested.to_string(),
                ..IpamConfig::default()
            };
            assert_eq!(config.is_met_by(allocated), is_met, "{requested} {allocated}");
        }
    }
}
