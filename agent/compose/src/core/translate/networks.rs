//! Translates a service's networks and published ports. Compose's bridge networks become overlays.

use std::collections::BTreeSet;
use std::net::IpAddr;

use skep_client::docker_api;
use skep_model::policy::{ISOLATE_LABEL, PROXY_LABEL};
use skep_model::*;

use super::context::Context;
use crate::core::desired_stack::{IpamRequest, NetworkRequest};
use crate::core::project::{self, Port};

const HOST: &str = "host";

pub fn attachments(cx: &mut Context) -> Vec<NetworkAttachmentConfig> {
    let service = cx.service;
    match service.network_mode.as_str() {
        "" => {}
        HOST => {
            return vec![NetworkAttachmentConfig {
                target: HOST.into(),
                ..NetworkAttachmentConfig::default()
            }];
        }
        mode => cx.error(
            "network_mode",
            format!("{mode} is not supported: use networks, or host"),
        ),
    }
    let mut attachments = Vec::new();
    for (key, options) in &service.networks {
        let Some(network) = cx.project.networks.get(key) else {
            cx.error("networks", format!("{key} is not defined"));
            continue;
        };
        let mut attachment = NetworkAttachmentConfig {
            target: network.name.clone().into(),
            aliases: options
                .iter()
                .flat_map(|options| options.aliases.clone())
                .collect(),
            driver_opts: options
                .iter()
                .flat_map(|options| options.driver_opts.clone())
                .collect(),
        };
        if predefined(&network.name).is_none() {
            attachment.aliases.push(cx.key.to_string());
            for alias in other_names(cx) {
                if !attachment.aliases.contains(&alias) {
                    attachment.aliases.push(alias);
                }
            }
            if let Err(text) = require(cx, network) {
                cx.report.error(format!("networks.{key}: {text}"));
            }
        }
        attachments.push(attachment);
    }
    attachments.sort_by(|a, b| a.target.cmp(&b.target));
    attachments
}

/// Returns the service's `container_name`, and the aliases that the `links` of other services give it.
fn other_names(cx: &Context) -> Vec<String> {
    let links = cx.project.services.values().flat_map(|service| &service.links);
    let aliases = links.filter_map(|link| link.strip_prefix(cx.key)?.strip_prefix(':'));
    let names = aliases.chain([cx.service.container_name.as_str()]);
    names
        .filter(|name| !name.is_empty())
        .map(str::to_string)
        .collect()
}

/// Adds the network to the stack, unless the swarm has it.
fn require(cx: &mut Context, network: &project::Network) -> Result<(), String> {
    let name = &network.name;
    let found = cx.swarm.networks.iter().filter(|found| found.name == *name);
    match (found.max_by_key(|found| found.scope == "swarm"), network.external) {
        (Some(found), _) if found.scope != "swarm" => Err(format!(
            "{name} is a local network of {}. Remove it, for example with 'docker compose down'{}",
            cx.swarm.node,
            if network.external {
                ", and create it with the driver overlay"
            } else {
                ""
            }
        )),
        (Some(_), true) => Ok(()),
        (Some(found), false) => match changed_option(found, &request(cx, network)?) {
            Some(option) => Err(format!(
                "{name} exists, and its {option} cannot change. Rename the network, or remove the stack first"
            )),
            None => check_isolation(found, &network.labels),
        },
        (None, true) => Err(format!(
            "run 'docker network create --driver overlay {name}' first"
        )),
        (None, false) => {
            let request = request(cx, network)?;
            if !cx.stack.new_networks.iter().any(|new| new.name == *name) {
                cx.stack.new_networks.push(request);
            }
            Ok(())
        }
    }
}

fn request(cx: &Context, network: &project::Network) -> Result<NetworkRequest, String> {
    if !matches!(network.driver.as_str(), "" | "bridge" | OVERLAY) {
        return Err(format!(
            "create a {} network with 'docker network create --scope swarm', and mark it as external",
            network.driver
        ));
    }
    // Refuse bridge options instead of ignoring them, because some of them restrict access.
    let mut options = network.driver_opts.keys();
    if let Some(option) = options.find(|key| key.starts_with("com.docker.network.bridge.")) {
        return Err(format!(
            "the network becomes an overlay: remove the option {option}"
        ));
    }
    let subnets = network.ipam.config.iter().map(|subnet| IpamConfig {
        subnet: subnet.subnet.clone(),
        range: subnet.ip_range.clone(),
        gateway: subnet.gateway.clone(),
        reserved: subnet.aux_addresses.clone(),
    });
    let ipam = IpamRequest {
        driver: network.ipam.driver.clone(),
        config: subnets.collect(),
    };
    Ok(NetworkRequest {
        name: network.name.clone(),
        driver: OVERLAY.to_string(),
        labels: cx.with_namespace(&network.labels),
        options: network.driver_opts.clone(),
        internal: network.internal,
        attachable: network.attachable,
        ipv6: network.enable_ipv6,
        ipam: Some(ipam).filter(|ipam| !ipam.driver.is_empty() || !ipam.config.is_empty()),
    })
}

/// Returns a requested option that the existing network does not match, such as `internal`.
fn changed_option(found: &docker_api::Network, request: &NetworkRequest) -> Option<&'static str> {
    let has_option =
        |(key, value)| found.options.as_ref().and_then(|options| options.get(key)) == Some(value);
    let has_subnet = |requested: &IpamConfig| {
        let mut subnets = found.ipam.config.iter().flatten();
        requested.subnet.is_empty() || subnets.any(|subnet| requested.is_met_by(&subnet.subnet))
    };
    let checks = [
        ("internal", found.internal == request.internal),
        ("attachable", found.attachable || !request.attachable),
        ("enable_ipv6", found.ipv6 || !request.ipv6),
        ("driver_opts", request.options.iter().all(has_option)),
        (
            "ipam",
            request.ipam.iter().flat_map(|ipam| &ipam.config).all(has_subnet),
        ),
    ];
    checks.into_iter().find(|(_, is_met)| !is_met).map(|(key, _)| key)
}

/// Fails if the network's isolation differs from the Compose file's. Compares only the labels that the file
/// sets, so that other settings from `skep net isolate` are kept.
fn check_isolation(found: &docker_api::Network, labels: &Labels) -> Result<(), String> {
    let live = found.labels.clone().unwrap_or_default();
    let live_mode = live.get(ISOLATE_LABEL).map_or("off", String::as_str);
    let mode = match labels.get(ISOLATE_LABEL) {
        Some(mode) => mode.as_str(),
        // The file names proxies but no isolation mode. Proxies have no effect without isolation, so assume
        // that the file wants isolation.
        None if live_mode == "off" && labels.contains_key(PROXY_LABEL) => "on",
        None => live_mode,
    };
    let desired_proxies = proxies(labels).filter(|_| mode != "off");
    let live_proxies = proxies(&live).unwrap_or_default();
    if mode == live_mode
        && desired_proxies
            .as_ref()
            .is_none_or(|names| *names == live_proxies)
    {
        return Ok(());
    }
    let options = match desired_proxies {
        None => String::new(),
        Some(names) if names.is_empty() => " --no-proxy".to_string(),
        Some(names) => format!(" --proxy {}", Vec::from_iter(names).join(" --proxy ")),
    };
    let name = &found.name;
    Err(format!(
        "{name} exists, and its isolation differs from the file. Run 'skep net isolate {name} {mode}{options}'"
    ))
}

fn proxies(labels: &Labels) -> Option<BTreeSet<&str>> {
    let names = labels.get(PROXY_LABEL)?.split(',').map(str::trim);
    Some(names.filter(|name| !name.is_empty()).collect())
}

pub fn ports(cx: &mut Context) -> Vec<PortConfig> {
    let service = cx.service;
    if service.network_mode == HOST && !service.ports.is_empty() {
        cx.warn("ports", "ignored, because the service uses the host's network");
        return Vec::new();
    }
    let mut ports = Vec::new();
    for port in &service.ports {
        check_address(cx, port);
        let protocol = cx.parse::<Protocol>("ports", &port.protocol);
        let publish_mode = cx.parse::<PublishMode>("ports", &port.mode);
        let published = if port.published.is_empty() {
            "0"
        } else {
            &port.published
        };
        let (first, last) = published.split_once('-').unwrap_or((published, published));
        match (first.parse::<u16>(), last.parse::<u16>()) {
            (Ok(first), Ok(last)) if first <= last => ports.extend((first..=last).map(|number| PortConfig {
                name: String::new(),
                protocol,
                target_port: port.target,
                published_port: number.into(),
                publish_mode,
            })),
            _ => cx.error("ports", format!("invalid port {published}")),
        }
    }
    ports.sort_by_key(|port| (port.published_port, port.target_port, port.protocol));
    ports.dedup();
    // Keep the existing order if the ports are the same. Older versions of the docker CLI sort only by the
    // published port, so the order alone could cause an update.
    let existing = cx.existing.and_then(|spec| Some(&spec.endpoint.as_ref()?.ports));
    let is_same =
        |old: &&Vec<PortConfig>| old.len() == ports.len() && ports.iter().all(|port| old.contains(port));
    existing.filter(is_same).cloned().unwrap_or(ports)
}

/// Refuses a port that is bound to one address, because a swarm would publish it on all addresses.
fn check_address(cx: &mut Context, port: &Port) {
    let advice = match port.host_ip.parse::<IpAddr>() {
        _ if port.host_ip.is_empty() => return,
        Ok(address) if address.is_unspecified() => return,
        Ok(address) if address.is_loopback() => {
            format!(
                "Remove the port, and use 'skep forward {} {}'",
                cx.scoped(cx.key),
                port.target
            )
        }
        _ => "Remove the address, and limit the clients with the label skep.ingress.allow".to_string(),
    };
    let Port {
        host_ip,
        published,
        target,
        ..
    } = port;
    let text =
        format!("{host_ip}:{published}:{target} would be open on all addresses of all nodes. {advice}");
    cx.error("ports", text);
}
