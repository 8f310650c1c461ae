//! Translates a service's networks. Compose's bridge networks become overlays.

use std::collections::BTreeSet;

use anyhow::bail;
use skep_client::docker_api;
use skep_model::policy::{ISOLATE_LABEL, PROXY_LABEL};
use skep_model::shell::{inline, quote};
use skep_model::*;

use super::context::Context;
use crate::core::desired_stack::{IpamRequest, NetworkRequest};
use crate::core::project;

pub const HOST: &str = "host";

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
            format!("{mode} is not supported: {}", mode_advice(mode)),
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
            let name = &service.container_name;
            if !name.is_empty() && !attachment.aliases.contains(name) {
                attachment.aliases.push(name.clone());
            }
            if let Err(error) = require(cx, network) {
                cx.report.error(format!("networks.{key}: {error}"));
            }
        }
        attachments.push(attachment);
    }
    attachments.sort_by(|a, b| a.target.cmp(&b.target));
    attachments
}

/// Returns an alternative that keeps the isolation which the network mode provides.
fn mode_advice(mode: &str) -> &'static str {
    match mode.split(':').next() {
        Some("service" | "container") => {
            "tasks cannot share a network namespace. Do not just remove the key: the traffic would bypass \
            the other container, such as a VPN. Put both programs into one image, or keep both in Compose"
        }
        Some("none") => "give the service only a network of its own, with internal: true",
        _ => "list the service's networks under networks",
    }
}

/// Adds the network to the stack, unless the swarm has it.
fn require(cx: &mut Context, network: &project::Network) -> anyhow::Result<()> {
    let name = &network.name;
    let found = cx.swarm.networks.iter().filter(|found| found.name == *name);
    match (found.max_by_key(|found| found.scope == "swarm"), network.external) {
        (Some(found), _) if found.scope != "swarm" => bail!(
            "{name} is a local network of {}. Remove it, for example with 'docker compose down'{}",
            cx.swarm.node,
            if network.external {
                ", and create it with the driver overlay"
            } else {
                ""
            }
        ),
        (Some(_), true) => Ok(()),
        (Some(found), false) => match changed_option(found, &request(cx, network)?) {
            Some(option) => bail!(
                "{name} exists, and its {option} cannot change. Rename the network. \
                Removing the stack also works, but its anonymous volumes then start empty"
            ),
            None => {
                if network.attachable && !found.attachable {
                    cx.stack.attachable_networks.insert(name.clone());
                }
                check_isolation(found, &network.labels)
            }
        },
        (None, true) => {
            let create = format!("docker network create --driver overlay {}", quote(name));
            bail!("run {} first", inline(&create))
        }
        (None, false) => {
            let request = request(cx, network)?;
            if !cx.stack.new_networks.iter().any(|new| new.name == *name) {
                cx.stack.new_networks.push(request);
            }
            Ok(())
        }
    }
}

fn request(cx: &Context, network: &project::Network) -> anyhow::Result<NetworkRequest> {
    if !matches!(network.driver.as_str(), "" | "bridge" | OVERLAY) {
        bail!(
            "create a {} network with 'docker network create --scope swarm', and mark it as external",
            network.driver
        );
    }
    // Refuse bridge options instead of ignoring them, because some of them restrict access.
    let mut options = network.driver_opts.keys();
    if let Some(option) = options.find(|key| key.starts_with("com.docker.network.bridge.")) {
        bail!("the network becomes an overlay: remove the option {option}");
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
fn check_isolation(found: &docker_api::Network, labels: &Labels) -> anyhow::Result<()> {
    let live = found.labels.clone().unwrap_or_default();
    let live_mode = live.get(ISOLATE_LABEL).map_or("false", String::as_str);
    let mode = match labels.get(ISOLATE_LABEL) {
        Some(mode) => mode.as_str(),
        // The file names proxies but no isolation mode. Proxies have no effect without isolation, so assume
        // that the file wants isolation.
        None if live_mode == "false" && labels.contains_key(PROXY_LABEL) => "true",
        None => live_mode,
    };
    let desired_proxies = proxies(labels).filter(|_| mode != "false");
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
        Some(names) => {
            let names = Vec::from_iter(names.iter().map(|name| quote(name)));
            format!(" --no-proxy --proxy {}", names.join(" --proxy "))
        }
    };
    let name = &found.name;
    let command = match mode {
        "false" => format!("skep net isolate off {name}"),
        "audit" => format!("skep net isolate on {name} --audit{options}"),
        _ => format!("skep net isolate on {name}{options}"),
    };
    bail!(
        "{name} exists, and its isolation differs from the file. Run {}",
        inline(&command)
    )
}

fn proxies(labels: &Labels) -> Option<BTreeSet<&str>> {
    let names = labels.get(PROXY_LABEL)?.split(',').map(str::trim);
    Some(names.filter(|name| !name.is_empty()).collect())
}
