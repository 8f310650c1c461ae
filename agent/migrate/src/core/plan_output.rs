//! Formats the output of `skep migrate plan`. It lists what will be migrated or changed, which stacks belong
//! together, and where data is stored.

use std::collections::BTreeSet;

use skep_model::*;
use skep_orchestrator::state::{ClusterState, is_global, node_name};
use skep_orchestrator::volume_data::affinity;

use super::capacity::is_eligible;
use super::loss_notes::lines;
use super::service_groups::{Group, groups};
use super::service_requirements::host_data;
use super::swarmkit::OldSwarm;
use super::translate::Translation;

/// The differences that apply to every migration.
const GENERAL_DIFFERENCES: [&str; 3] = [
    "every task starts in a new container, and tasks and services get new addresses in the same subnets",
    "certificates and join tokens are new",
    "all other differences: /usr/share/doc/skep/docs/reference/differences-from-swarm.md",
];

const PINNED_HEADING: &str = "Pinned services. While the host with their data is unavailable, they wait. Docker Swarm starts them on\n\
                              another host, with an empty or stale volume. `--no-affinity SERVICE` keeps that behavior";

pub fn render(old: &OldSwarm, translated: &Translation) -> String {
    let state = &translated.backup.state;
    let notes = &translated.notes;
    let newest = jiff::Timestamp::from_second(old.last_changed_at / 1_000_000_000).unwrap_or_default();
    let differences = notes
        .differences
        .iter()
        .cloned()
        .chain(GENERAL_DIFFERENCES.map(String::from));
    let sections = [
        ("Nodes", nodes(old, &translated.backup.node_id)),
        (
            "Stacks and services; those in one line share networks",
            groups(state).iter().map(Group::to_string).collect(),
        ),
        ("Data, which stays on its host", data(old, state)),
        (PINNED_HEADING, pinned_services(old, state)),
        ("Published ports", ports(state)),
        ("What differs", differences.collect()),
        (
            "Rules in DOCKER-USER, which forwarded connections bypass during the migration",
            translated.firewall.rules.clone(),
        ),
        (
            "IPv6 clients that lose access",
            translated.firewall.ipv6_losses.clone(),
        ),
        ("Allow lists", translated.firewall.allow_lists.clone()),
        (
            "UNRESOLVED: the migration does not start without --allow",
            translated.firewall.unresolved.clone(),
        ),
        ("UNCERTAIN", lines(&notes.uncertainties)),
        ("LEFT BEHIND", lines(&notes.left_behind)),
    ];
    let mut text = format!(
        "The swarm {}, as of its last change at {newest}.\nWhat moves: {}.",
        old.cluster.id,
        counts(state)
    );
    for (heading, lines) in sections.iter().filter(|(_, lines)| !lines.is_empty()) {
        text += &format!("\n\n{heading}:\n  {}", lines.join("\n  "));
    }
    text
}

fn counts(state: &ClusterState) -> String {
    let specs = state
        .services
        .values()
        .map(|service| &service.spec.task.container);
    let logins = specs.filter(|spec| spec.registry_auth.is_some()).count();
    let all = [
        (state.services.len(), "service"),
        (state.networks.len(), "network"),
        (state.secrets.len(), "secret"),
        (state.configs.len(), "config"),
        (logins, "registry login"),
    ];
    let all = all.map(|(count, noun)| format!("{count} {noun}{}", if count == 1 { "" } else { "s" }));
    all.join(", ")
}

fn nodes(old: &OldSwarm, local_id: &str) -> Vec<String> {
    let line = |node: &Node| {
        let mut details = vec![
            node.spec.role().as_str().to_string(),
            node.spec.availability().as_str().to_string(),
        ];
        details.extend((node.state() == NodeState::Down).then(|| "down".to_string()));
        details.extend(
            node.spec
                .labels
                .iter()
                .map(|(key, value)| format!("{key}={value}")),
        );
        let suffix = if node.id == local_id { " (this host)" } else { "" };
        format!("{}{suffix}: {}", node_name(node), details.join(", "))
    };
    let mut lines: Vec<String> = old.nodes.iter().map(line).collect();
    lines.sort();
    if !old.nodes.iter().any(|node| node.id == local_id) {
        lines.push("this host is none of them, and would be a new manager".to_string());
    }
    lines
}

/// Returns one line for each service with local volumes, and one for each service that uses directories or
/// disks of the host.
fn data(old: &OldSwarm, state: &ClusterState) -> Vec<String> {
    let mut lines = Vec::new();
    for service in state.services.values() {
        let name = &service.spec.name;
        let hosts = hosts(old, state, service);
        let mounts = service.spec.task.container.mounts.iter();
        let volumes = sources(mounts.filter(|mount| mount.is_local_volume()));
        if !volumes.is_empty() {
            let is_pinned = affinity::pin(&service.spec).is_some();
            let pins = pins(
                state,
                service,
                if is_pinned { "runs only on" } else { "starts on" },
            );
            lines.push(format!("{name}: volume {volumes} on {hosts}{pins}"));
        }
        let dirs = sources(host_data(&service.spec).filter(|mount| !mount.is_local_volume()));
        if !dirs.is_empty() {
            let pins = pins(state, service, "starts on");
            lines.push(format!(
                "{name}: {dirs} on {hosts}{pins}; after the move, only constraints keep tasks with such directories"
            ));
        }
    }
    lines.sort();
    lines
}

/// Returns one line for each service that Skep keeps with its volumes, and for which Swarm has another node.
/// On a single host, that is a node that joins later.
fn pinned_services(old: &OldSwarm, state: &ClusterState) -> Vec<String> {
    let could_move = |spec: &ServiceSpec| {
        let eligible = old.nodes.iter().filter(|node| is_eligible(spec, node));
        eligible.count() > 1 || spec.task.constraints().is_empty()
    };
    let specs = || state.services.values().map(|service| &service.spec);
    let pins = specs().filter_map(affinity::pin);
    let pinned = BTreeSet::from_iter(pins.flat_map(|pin| pin.volumes));
    let line = |spec: &ServiceSpec| {
        let mut volumes = affinity::pin(spec).map(|pin| pin.volumes).unwrap_or_default();
        // A service or job also runs with a volume of the same name that another service pins.
        let may_share = !is_global(spec) && !affinity::is_disabled(spec);
        for mount in &spec.task.container.mounts {
            let is_shared = may_share && mount.is_local_volume() && pinned.contains(&mount.source);
            if is_shared && !volumes.contains(&mount.source) {
                volumes.push(mount.source.clone());
            }
        }
        (!volumes.is_empty()).then(|| format!("{}: volume {}", spec.name, volumes.join(", ")))
    };
    let mut lines: Vec<String> = specs().filter(|spec| could_move(spec)).filter_map(line).collect();
    lines.sort();
    lines
}

fn sources<'a>(mounts: impl Iterator<Item = &'a Mount>) -> String {
    Vec::from_iter(mounts.map(|mount| mount.source.as_str())).join(", ")
}

/// The hosts where tasks of the service are known to have run.
fn hosts(old: &OldSwarm, state: &ClusterState, service: &Service) -> String {
    let tasks = old.tasks_of(&service.id).filter(|task| task.has_run());
    let names: BTreeSet<&str> = tasks.map(|task| state.name_of_node(&task.node_id)).collect();
    match (names.is_empty(), old.nodes.as_slice()) {
        (false, _) => Vec::from_iter(names).join(", "),
        (true, [only]) => node_name(only).to_string(),
        (true, _) => "an unknown host, because no task has run recently".to_string(),
    }
}

/// Describes which of the service's tasks are pinned to which host.
fn pins(state: &ClusterState, service: &Service, verb: &str) -> String {
    let imports = service.import.iter().filter(|_| !is_global(&service.spec));
    let mut pins: Vec<&ImportPin> = imports.flat_map(|import| &import.pins).collect();
    pins.sort_by_key(|pin| pin.slot);
    let text = |pin: &ImportPin| format!("; task {} {verb} {}", pin.slot, state.name_of_node(&pin.node_id));
    pins.into_iter().map(text).collect()
}

fn ports(state: &ClusterState) -> Vec<String> {
    let published = state
        .services
        .values()
        .filter(|service| !service.ports.is_empty());
    let line = |service: &std::sync::Arc<Service>| {
        let ports = service.ports.iter().map(|port| match port.published_port {
            0 => format!("any free port for {}", port.target_port),
            number => format!("{number}/{}", port.protocol().as_str()),
        });
        format!("{}: {}", service.spec.name, Vec::from_iter(ports).join(", "))
    };
    let mut lines: Vec<String> = published.map(line).collect();
    lines.sort();
    lines
}
