//! Translates `ports`. A port without an address is published on all nodes. A port with an address, such as
//! `127.0.0.1:3000:3000`, is published only on that address of the task's node, by the label `skep.ports`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use skep_model::address_ports::{self, AddressPort};
use skep_model::{PortConfig, Protocol, PublishMode, ServiceSpec, UpdateOrder, ingress_ipv6};
use skep_orchestrator::state::replicas_of;

use super::context::Context;
use super::networks::HOST;
use crate::core::project::Port;

/// Adds the service's ports to its spec. Call this after setting the spec's mode and update order.
pub fn attach(cx: &mut Context, spec: &mut ServiceSpec) {
    let service = cx.service;
    if service.ports.is_empty() {
        return;
    }
    if service.network_mode == HOST {
        return cx.warn("ports", "ignored, because the service uses the host's network");
    }
    if has_only_internal_networks(cx) {
        let text = "they stay closed, as under Compose, because all of the service's networks are internal. \
            To open them, add a network that is not internal";
        return cx.warn("ports", text);
    }
    let (open, bound): (Vec<&Port>, Vec<&Port>) =
        service.ports.iter().partition(|port| is_on_all_addresses(port));
    limit_families(cx, spec, &open);
    spec.endpoint.get_or_insert_default().ports = on_all_addresses(cx, &open, replicas_of(spec));
    if !bound.is_empty() {
        on_one_address(cx, spec, &bound);
    }
}

fn has_only_internal_networks(cx: &Context) -> bool {
    let is_internal = |key: &String| {
        cx.project.networks.get(key).is_some_and(|network| {
            let mut existing = cx.swarm.networks.iter();
            match network.external {
                true => existing.any(|found| found.name == network.name && found.internal),
                false => network.internal,
            }
        })
    };
    let networks = &cx.service.networks;
    !networks.is_empty() && networks.keys().all(is_internal)
}

fn is_on_all_addresses(port: &Port) -> bool {
    let address = port.host_ip.parse::<IpAddr>();
    port.host_ip.is_empty() || address.is_ok_and(|address| address.is_unspecified())
}

/// Under Compose, `0.0.0.0` opens a port only for IPv4, and `[::]` only for IPv6. The routing mesh always serves
/// IPv4, and serves IPv6 for all of a service's ports or for none.
fn limit_families(cx: &mut Context, spec: &mut ServiceSpec, given: &[&Port]) {
    let is_ipv6 = |port: &Port| port.host_ip.contains(':');
    let is_open = |port: &Port, for_ipv6: bool| {
        given.iter().any(|other| {
            (&other.published, other.target, &other.protocol)
                == (&port.published, port.target, &port.protocol)
                && (other.host_ip.is_empty() || is_ipv6(other) == for_ipv6)
        })
    };
    let label = ingress_ipv6::LABEL;
    let is_ipv4_only = given
        .iter()
        .all(|port| !is_open(port, true) && port.mode != "host");
    for port in given {
        let ports = format!("{}:{}", port.published, port.target);
        if !is_open(port, false) {
            let text = format!(
                "[::]:{ports} would be open for IPv4 too. Give one IPv6 address of the node instead of [::]"
            );
            cx.error("ports", text);
        } else if is_ipv4_only {
            spec.labels
                .entry(label.to_string())
                .or_insert("false".to_string());
        } else if !is_open(port, true) {
            cx.warn_of_danger("ports", format!("0.0.0.0:{ports} may be open for IPv6 too"));
        } else if is_ipv6(port) && port.mode != "host" && !spec.labels.contains_key(label) {
            let text = format!(
                "[::]:{ports} accepts IPv6 clients only if the swarm or the service has {label}=true"
            );
            cx.warn("ports", text);
        }
    }
}

/// Parses a host port, or a range of them. `0..=0` stands for any free port.
fn host_ports(port: &Port) -> Option<RangeInclusive<u32>> {
    let text = if port.published.is_empty() {
        "0"
    } else {
        &port.published
    };
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
    (first <= last).then_some(first.into()..=last.into())
}

/// Returns the host ports that the project names, and those that other services have or will get.
fn taken_ports(cx: &Context) -> BTreeSet<u32> {
    let given = cx.project.services.values().flat_map(|service| &service.ports);
    let fixed = given
        .filter_map(host_ports)
        .filter(|range| range.start() == range.end());
    let mut taken: BTreeSet<u32> = fixed.flatten().collect();
    let name = cx.scoped(cx.key);
    let translated = cx.stack.services.iter().map(|service| &service.spec);
    for spec in translated
        .chain(&cx.swarm.publishers)
        .filter(|spec| spec.name != name)
    {
        let ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
        taken.extend(ports.map(|port| port.published_port));
        let bound = address_ports::of(&spec.task.container).into_iter();
        taken.extend(bound.flat_map(|port| port.published).map(u32::from));
    }
    taken
}

/// Chooses `count` free host ports for `config` from a range. The deployed service keeps its ports. `own` has
/// the service's ports so far.
fn choose(
    cx: &Context,
    config: &PortConfig,
    range: RangeInclusive<u32>,
    count: usize,
    own: &[PortConfig],
) -> Vec<u32> {
    let mut taken = taken_ports(cx);
    let own = own.iter().filter(|port| port.protocol == config.protocol);
    taken.extend(own.map(|port| port.published_port));
    let deployed = cx
        .existing
        .iter()
        .flat_map(|spec| &spec.endpoint)
        .flat_map(|endpoint| &endpoint.ports);
    let deployed =
        deployed.filter(|old| (old.protocol, old.target_port) == (config.protocol, config.target_port));
    let deployed: BTreeSet<u32> = deployed.map(|old| old.published_port).collect();
    let mut free: Vec<u32> = range.filter(|number| !taken.contains(number)).collect();
    free.sort_by_key(|number| !deployed.contains(number));
    free.truncate(count);
    free
}

fn on_all_addresses(cx: &mut Context, given: &[&Port], replicas: u64) -> Vec<PortConfig> {
    let mut ports = Vec::new();
    let mut seen = BTreeSet::new();
    // A port may be listed once for each address family.
    for port in given
        .iter()
        .filter(|port| seen.insert((&port.published, port.target, &port.protocol, &port.mode)))
    {
        let config = PortConfig {
            name: String::new(),
            protocol: cx.parse::<Protocol>("ports", &port.protocol),
            target_port: port.target,
            published_port: 0,
            publish_mode: cx.parse::<PublishMode>("ports", &port.mode),
        };
        let Some(range) = host_ports(port) else {
            cx.error("ports", format!("invalid port {}", port.published));
            continue;
        };
        let mut numbers = vec![*range.start()];
        if range.start() != range.end() {
            // Under Compose, each replica takes one port of the range. In host mode, a task takes all ports of
            // its service.
            let count = if port.mode == "host" { 1 } else { replicas.max(1) };
            numbers = choose(cx, &config, range, count as usize, &ports);
            let entry = format!("{}:{}", port.published, port.target);
            let list = Vec::from_iter(numbers.iter().map(u32::to_string)).join(", ");
            match numbers.is_empty() {
                true => cx.error("ports", format!("all host ports of {entry} are in use")),
                false => cx.warn("ports", format!("{entry} is published on {list}")),
            }
        }
        ports.extend(numbers.into_iter().map(|published_port| PortConfig {
            published_port,
            ..config.clone()
        }));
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

fn on_one_address(cx: &mut Context, spec: &mut ServiceSpec, given: &[&Port]) {
    let entries = given.iter().map(|port| {
        let protocol = if port.protocol.is_empty() {
            "tcp"
        } else {
            &port.protocol
        };
        format!("{}:{}:{}/{protocol}", port.host_ip, port.published, port.target)
    });
    let labelled = cx.service.labels.get(address_ports::LABEL).cloned();
    let entries: Vec<String> = labelled.into_iter().chain(entries).collect();
    let mut ports = match address_ports::parse(&entries.join(",")) {
        Ok(ports) => ports,
        Err(error) => return cx.error("ports", error),
    };
    ports.sort_by_key(|port| (port.address, port.protocol, *port.published.start(), port.target));
    ports.dedup();
    let text = address_ports::format(&ports);
    let labels = &mut spec.task.container.labels;
    labels.insert(address_ports::LABEL.to_string(), text.clone());

    let fixed: Option<&AddressPort> = ports.iter().find(|port| port.fixed().is_some());
    let is_start_first = spec
        .update
        .is_some_and(|update| update.order() == UpdateOrder::StartFirst);
    if let Some(port) = fixed.filter(|_| is_start_first) {
        cx.warn(
            "ports",
            format!("only one task can hold {port}, so an update stops the old task first"),
        );
    }
    let deploy = &cx.service.deploy;
    if !deploy.placement.constraints.is_empty() || deploy.mode.starts_with("global") {
        return cx.warn(
            "ports",
            format!("{text} answers only on the nodes that run the service's tasks"),
        );
    }
    let node = &cx.swarm.node;
    if let Some(port) = fixed.filter(|_| replicas_of(spec) > 1) {
        let text =
            format!("only one replica can hold {port}. Give a range of host ports, or run one replica");
        cx.error("ports", text);
    }
    let is_short = |port: &&AddressPort| (2..replicas_of(spec)).contains(&(port.published.len() as u64));
    if let Some(port) = ports.iter().find(is_short) {
        cx.error(
            "ports",
            format!("{port} has fewer host ports than the service has replicas"),
        );
    }
    cx.warn(
        "ports",
        format!("{text} answers only on {node}, so the service runs only there"),
    );
}
