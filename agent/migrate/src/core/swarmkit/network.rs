//! Reads a Docker Swarm network. An overlay network keeps its old subnets, because firewall rules and
//! database settings refer to them.

use skep_model::*;

use super::shared_messages::{annotations, driver, meta};
use crate::core::protobuf::Message;

/// This label marks the ingress network of a swarm that was created before Docker 17.05.
const OLD_INGRESS_LABEL: &str = "com.docker.swarm.internal";

pub fn network(network: &mut Message) -> Network {
    let mut spec = network.message(3, "Spec", spec);
    let allocated = network.optional(5, "IPAM", ipam);
    if let Some(allocated) = allocated.filter(|_| !spec.is_node_local()) {
        if !matches!(allocated.driver.as_str(), "" | "default") {
            network.mark_unsupported("IPAM plugins for overlay networks");
        }
        spec.ipam.get_or_insert_default().configs = allocated.configs;
    }
    // Skip the driver state, which has only the VNIs that the old swarm allocated.
    network.skip(&[4]);
    Network {
        id: network.string(1).into(),
        meta: meta(network),
        spec,
        ..Network::default()
    }
}

fn spec(spec: &mut Message) -> NetworkSpec {
    let (name, labels) = annotations(spec);
    let Driver {
        name: driver,
        options,
    } = spec.message(2, "Driver", driver);
    let is_old_ingress = name == "ingress" && labels.contains_key(OLD_INGRESS_LABEL);
    let parsed = NetworkSpec {
        name,
        labels,
        driver: if driver.is_empty() {
            OVERLAY.to_string()
        } else {
            driver
        },
        options,
        scope: "swarm".to_string(),
        ipv6: spec.flag(3),
        internal: spec.flag(4),
        ipam: spec.optional(5, "IPAM", ipam),
        attachable: spec.flag(6),
        ingress: spec.flag(7) || is_old_ingress,
        config_only: false,
        config_from: ConfigFrom {
            network: spec.string(8),
        },
    };
    if !parsed.is_node_local() && !parsed.config_from.network.is_empty() {
        spec.mark_unsupported("overlay networks with the settings of a configuration network");
    }
    parsed
}

fn ipam(ipam: &mut Message) -> Ipam {
    let Driver { name, options } = ipam.message(1, "Driver", driver);
    let configs = ipam.list(3, "Config", |config| {
        // The address family follows from the subnet.
        config.skip(&[1]);
        IpamConfig {
            subnet: config.string(2),
            range: config.string(3),
            gateway: config.string(4),
            reserved: config.labels(5),
        }
    });
    Ipam {
        driver: name,
        options,
        configs,
    }
}
