//! Lists what cannot be migrated back to Docker Swarm because only Skep supports it, such as the gateway,
//! floating IPs and `skep.*` labels.

use skep_migrate_common::loss::Loss;
use skep_model::device_label;
use skep_model::*;
use skep_orchestrator::network::{allow_list, encryption};
use skep_orchestrator::state::{ClusterState, node_name};
use skep_orchestrator::{cron, floating_ip, gateway, placement_labels, secret_config};

use super::normalized::NormalizedState;
use super::scope::Scope;
use crate::core::loss_notes::Notes;
use crate::core::swarmkit::OldSwarm;

/// The service labels that get a separate note.
const SEPARATELY_REPORTED_LABELS: [&str; 4] = [
    skep_model::allow_list::LABEL,
    skep_model::allow_list::KEEP_LABEL,
    placement_labels::AFFINITY_LABEL,
    cron::SCHEDULE_LABEL,
];

pub fn is_skep_label(key: &str) -> bool {
    key.starts_with("skep.")
}

/// Whether this is one of Skep's own services, whose image the nodes build themselves.
pub fn is_internal_service(spec: &ServiceSpec) -> bool {
    spec.task.container.image.starts_with("skep-builtin:")
}

pub fn add_notes(
    skep: &ClusterState,
    docker: &OldSwarm,
    desired: &NormalizedState,
    scope: &Scope,
    notes: &mut Notes,
) {
    let limits = allow_list::AllowLists::from_state(skep);
    let oldest = docker.nodes.iter().filter_map(engine_version).min();
    for (name, spec) in &desired.services {
        let mut lose = |kind: Loss, text: String| notes.add_loss(kind, format!("service {name}: {text}"));
        let has_ports = spec
            .endpoint
            .as_ref()
            .is_some_and(|endpoint| !endpoint.ports.is_empty());
        if has_ports && !limits.for_labels(&spec.labels).is_empty() {
            lose(
                Loss::Protection,
                format!(
                    "Docker ignores {}. Everybody can connect to its published ports, unless rules in DOCKER-USER close them",
                    skep_model::allow_list::LABEL
                ),
            );
        }
        if let Some(schedule) = spec.labels.get(cron::SCHEDULE_LABEL) {
            lose(
                Loss::Features,
                format!("it no longer runs by the schedule {schedule}"),
            );
        }
        if spec.task.container.labels.contains_key(device_label::LABEL) {
            lose(
                Loss::Features,
                "Docker's Swarm mode gives it no devices".to_string(),
            );
        }
        for text in compose_losses(&spec.task.container) {
            lose(Loss::Features, text);
        }
        if skep_orchestrator::lifecycle::may_complete(&spec.labels) {
            let text = "Docker's Swarm mode does not replace a task that exits with 0 at a reboot. \
                Unless it is a script, update it with --restart-condition any";
            lose(Loss::Features, text.to_string());
        }
        if spec.task.container.is_privileged() {
            lose(
                Loss::Features,
                "Docker's Swarm mode does not run it privileged".to_string(),
            );
        }
        for (option, since) in newer_options(&spec.task) {
            if oldest.is_some_and(|version| version < since) {
                lose(
                    Loss::Settings,
                    format!("Docker's Swarm mode has {option} only since Engine {since}"),
                );
            }
        }
        let keys = spec.labels.keys().map(String::as_str);
        let ignored: Vec<&str> = keys
            .filter(|key| is_skep_label(key) && !SEPARATELY_REPORTED_LABELS.contains(key))
            .collect();
        if !ignored.is_empty() {
            let text = format!(
                "service {name}: these labels stay, but have no effect: {}",
                ignored.join(", ")
            );
            notes.differences.push(text);
        }
    }
    // This also concerns an undo of only some services.
    if encryption::is_always_encrypted(skep) {
        let label = encryption::LABEL;
        let text =
            format!("the swarm's label {label}: Docker encrypts only networks with the option `encrypted`");
        notes.add_loss(Loss::Protection, text);
    }
    if let Some(cluster) = skep.cluster.as_ref().filter(|_| scope.is_everything()) {
        note_objects(skep, desired, notes);
        note_settings(cluster, &docker.cluster, notes);
    }
}

/// Describes the ports and names that `skep stack deploy` has stored in a container's labels.
fn compose_losses(container: &ContainerSpec) -> impl Iterator<Item = String> {
    let label = |key: &str| container.labels.get(key);
    let ports = label(address_ports::LABEL).map(|ports| {
        format!("Docker's Swarm mode has no ports on one address, so these are closed: {ports}")
    });
    let names = label(compose_names::NAME_LABEL).map(|name| {
        format!("{name}-1 no longer resolves, and its tasks can neither listen on the service's name nor use it in a health check")
    });
    let links =
        label(compose_names::LINKS_LABEL).map(|links| format!("its links no longer resolve: {links}"));
    [ports, names, links].into_iter().flatten()
}

fn note_objects(skep: &ClusterState, desired: &NormalizedState, notes: &mut Notes) {
    if gateway::gateway(skep).is_some() {
        notes.add_loss(
            Loss::Features,
            "the gateway: Docker has none, so its routes do not respond until you run a proxy such as Traefik",
        );
    }
    if !skep.deny_list.is_empty() {
        notes.add_loss(Loss::Features, "the deny list: banned clients can connect again");
    }
    for address in skep.floating_ips.values() {
        notes.add_loss(
            Loss::Features,
            format!(
                "floating IP {}: no host serves it",
                floating_ip::format_ip(address)
            ),
        );
    }
    for attachment in skep.attachments.values() {
        let node = skep.nodes.get(&attachment.node_id);
        let network = skep.networks.get(&attachment.network.network_id);
        notes.add_loss(Loss::Containers, format!(
            "container {} on {}: it belongs to no service and loses the network {}. Create it again afterwards",
            attachment.known_names().next().unwrap_or(&attachment.container_id),
            node.map_or(attachment.node_id.as_str(), |node| node_name(node)),
            network.map_or("", |network| network.spec.name.as_str()),
        ));
    }
    let mut internal: Vec<&str> = Vec::new();
    for kind in [SecretOrConfigKind::Secret, SecretOrConfigKind::Config] {
        let specs = skep
            .secrets_or_configs(kind)
            .values()
            .map(|payload| &payload.spec);
        let stays = |spec: &&SecretOrConfigSpec| {
            secret_config::is_internal(spec)
                && !desired
                    .secrets_and_configs
                    .contains_key(&(kind, spec.name.clone()))
        };
        internal.extend(specs.filter(stays).map(|spec| spec.name.as_str()));
    }
    if !internal.is_empty() {
        internal.sort_unstable();
        notes.add_loss(
            Loss::Objects,
            format!(
                "Skep's own secrets and configs, for backups, alerts, certificates or the dashboard: {}",
                internal.join(", ")
            ),
        );
    }
}

fn note_settings(cluster: &Cluster, docker: &Cluster, notes: &mut Notes) {
    for key in cluster.spec.labels.keys().filter(|key| is_skep_label(key)) {
        let (kind, text) = match key.as_str() {
            // `add_notes` covers these labels.
            skep_model::allow_list::LABEL | encryption::LABEL => continue,
            EGRESS_LABEL => (Loss::Protection, "Docker does not limit where services connect"),
            _ => (Loss::Features, "Docker has no such setting"),
        };
        notes.add_loss(kind, format!("the swarm's label {key}: {text}"));
    }
    match (cluster.unlock_key.as_str(), docker.unlock_key.as_str()) {
        ("", _) => {}
        (_, "") => notes.add_loss(
            Loss::Protection,
            "autolock: run `docker swarm update --autolock=true` afterwards, and keep the new key",
        ),
        (current, old) if current != old => notes
            .differences
            .push("the unlock key is the one from before the move".to_string()),
        _ => {}
    }
}

/// The major version of the node's Docker Engine.
fn engine_version(node: &Node) -> Option<u32> {
    let version = &node.description.as_ref()?.engine_version;
    version.split('.').next()?.parse().ok()
}

/// Returns the task's options that older Engines silently drop, each with the first Engine version that
/// supports it (moby's API changelog).
fn newer_options(task: &TaskSpec) -> impl Iterator<Item = (&'static str, u32)> {
    let container = &task.container;
    let security = container.privileges.as_ref().is_some_and(|privileges| {
        privileges.no_new_privileges || privileges.seccomp.is_some() || privileges.app_armor.is_some()
    });
    let healthcheck = container.healthcheck.as_ref();
    let start_interval = healthcheck.is_some_and(|check| check.start_interval != 0);
    let mounts = &container.mounts;
    let subpath = mounts.iter().any(|mount| !mount.volume.subpath.is_empty());
    let tmpfs = mounts.iter().any(|mount| !mount.tmpfs.options.is_empty());
    let resources = task.resources.as_ref();
    let swap = resources.is_some_and(|limits| limits.swap.is_some() || limits.memory_swappiness.is_some());
    let all = [
        (security, "seccomp, AppArmor and no-new-privileges", 25),
        (start_interval, "the start interval of health checks", 25),
        (subpath, "subpaths of volumes", 26),
        (tmpfs, "options of a tmpfs", 27),
        (container.oom_score_adj != 0, "OOM scores", 27),
        (swap, "limits for swap", 29),
    ];
    all.into_iter()
        .filter_map(|(is_used, option, since)| is_used.then_some((option, since)))
}
