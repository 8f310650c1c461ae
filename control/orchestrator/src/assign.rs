//! Computes each node's assignments: the node's own tasks with their networks and secrets, the list of nodes,
//! and all published ports. `control/model/src/assignment/` defines the messages. `in_tables` in `state.rs`
//! decides when a task receives connections.
//!
//! Nodes receive nothing else from the state.
//!
//! [`assign`] defines the assignments of one node, and reads the whole state to do so. The leader serves
//! thousands of nodes, so it uses a [`incremental_cache::Catalog`], which must produce the same result. Add
//! new kinds of assignments to `common_assignments` or `volume_assignments`, which both implementations
//! share.

mod dns_names;
pub(crate) mod endpoints;
mod first_tasks;
pub mod incremental_cache;
mod invalidation;
pub mod node_view;
mod overlaps;
mod peers;

use std::collections::{BTreeMap, BTreeSet};

use skep_model::*;

use self::endpoints::{attachment_endpoint, node_index, service_assignments, task_endpoints};
use super::state::*;
use crate::network::allow_list::AllowLists;
use crate::network::dynamic_ports::fill_dynamic;
use crate::network::encryption::{self, EncryptionPeers};
use crate::network::{
    client_affinity, default_egress, deny_list, direct_paths, dns_zones, ingress_ipv6, policy,
};
use crate::task_diff::is_up_to_date;
use crate::volume::{backups, moves, replication};
use crate::volume_data::local_volumes;
use crate::volume_data::records;
use crate::{
    authorization, cleanup, floating_ip, gateway, metrics_settings, secret_config, spare_images,
    trusted_roots, update_settings,
};

/// Whether the task was withdrawn from DNS and load balancing but may still run. Such a task may be stopped
/// once every reachable node knows of the withdrawal, that is, has applied the assignments up to the Raft
/// index `withdrawn_at`.
pub fn is_withdrawn(task: &Task) -> bool {
    task.withdrawn_at != 0 && !has_ended(task)
}

/// Builds all assignments of a node. `released` holds the ids of the stopping tasks to which no node sends
/// new connections any more.
///
/// - Every node gets the swarm, all nodes, all published services with their serving tasks, the deny list,
///   and all floating IPs. A node gets another node's WireGuard keys only if the two share an encrypted
///   network.
/// - A node gets the networks of its plain containers and unfinished tasks, including their services and
///   endpoints. The ingress network has no such entries: it has no DNS names, and the published services
///   already list its tasks.
/// - A node gets its own tasks in full, including their secrets and configs. For an ended task, it gets only
///   the id.
/// - A node that runs a gateway task gets the routes, the certificates, and the responses to ACME challenges.
/// - If the swarm has DNS zones, every node gets the data to answer queries for them.
/// - Both nodes of a volume move or replication get their roles in it. So do the node of a lease and its
///   witnesses.
/// - A node gets the identities of its volumes, and its backup and restore jobs. It gets the repository's
///   secrets only for these jobs.
/// - A node that holds a spare copy of an image gets the login for it.
///
/// The result is empty if the node does not exist.
pub fn assign(state: &ClusterState, node_id: &NodeId, released: &BTreeSet<TaskId>) -> Assignments {
    let mut assignments = Assignments::default();
    let (Some(node), Some(cluster)) = (state.nodes.get(node_id), &state.cluster) else {
        return assignments;
    };
    let hosted = hosted_networks(state, node_id);
    assignments.put(with_node_fields(swarm_assignment(state, cluster), node));
    let encryption_peers = EncryptionPeers::new(state, &hosted);
    for peer in state.nodes.values() {
        let include_keys = peer.id != node_id && encryption_peers.contains(&peer.id);
        assignments.put(with_keys(&peer_assignment(peer), include_keys));
    }
    for network in hosted.values() {
        assignments.put(network_assignment(state, network));
    }
    let is_hosted = |network_id: &NetworkId| hosted.contains_key(network_id);
    for service in state.services.values() {
        if let Some(assignment) = published_assignment(state, service) {
            assignments.put(assignment);
        }
        let visible =
            service_assignments(state, service).filter(|assignment| is_hosted(&assignment.network_id));
        visible.for_each(|assignment| assignments.put(assignment));
    }
    let from_tasks = state.tasks.values().flat_map(|task| task_endpoints(state, task));
    let from_attachments = state
        .attachments
        .values()
        .filter_map(|attachment| attachment_endpoint(state, attachment));
    let visible = from_tasks
        .chain(from_attachments)
        .filter(|assignment| is_hosted(&assignment.network_id));
    visible.for_each(|assignment| assignments.put(assignment));
    for task in state.tasks.by(By::Node, node_id) {
        if let Some(assignment) = task_assignment(state, task, released) {
            assignments.put(assignment);
        }
        if let Some(assignment) = ended_task_assignment(task) {
            assignments.put(assignment);
        }
    }
    for shard in state.deny_list.values() {
        assignments.put(DenyShard::clone(shard));
    }
    if live_tasks(state, node_id).any(runs_gateway) {
        assignments.extend([gateway::assignments(state)]);
    }
    assignments.extend([
        common_assignments(state),
        dependencies(state, node_id),
        volume_assignments(state, node_id),
    ]);
    assignments.extend(spare_images::assignments(state).remove(node_id));
    assignments
}

/// Builds the assignments that are the same for all nodes. The leader does so once for each version of the
/// state.
fn common_assignments(state: &ClusterState) -> Assignments {
    let mut assignments = dns_zones::assignments(state);
    for ports in policy::restricted_ports(state) {
        assignments.put(ports);
    }
    if !state.deny_list.is_empty() {
        for network in deny_list::trusted_proxies(state).map(Address::from) {
            assignments.put(TrustedProxyAssignment { network });
        }
    }
    for assignment in floating_ips(state) {
        assignments.put(assignment);
    }
    assignments
}

/// Builds a node's volume assignments. They may depend on anything in the state, so the leader rebuilds them
/// for every node on every change. This function must therefore be very cheap for a node that has no volume
/// assignments.
fn volume_assignments(state: &ClusterState, node_id: &NodeId) -> Assignments {
    let mut assignments = backups::assignments::assignments(state, node_id);
    assignments.extend([
        replication::assignments::assignments(state, node_id),
        records::assignments::assignments(state, node_id),
    ]);
    for assignment in moves::assignments(state, node_id) {
        assignments.put(assignment);
    }
    assignments
}

/// The secrets and configs of the node's tasks, and the node's attachments.
fn dependencies(state: &ClusterState, node_id: &NodeId) -> Assignments {
    let mut assignments = Assignments::default();
    for task in live_tasks(state, node_id) {
        secret_config::assignments(state, task).for_each(|assignment| assignments.put(assignment));
    }
    for attachment in state.attachments.by(By::Node, node_id) {
        assignments.put(AttachmentAssignment {
            id: attachment.id.clone(),
            network: attachment.network.clone(),
            container_id: attachment.container_id.clone(),
            links: attachment.links.clone(),
            name_servers: attachment.name_servers.clone(),
            stopped: attachment.stopped,
            container_name: attachment.names.first().cloned().unwrap_or_default(),
        });
    }
    assignments
}

fn runs_gateway(task: &Task) -> bool {
    is_live(task) && gateway::is_gateway_task(task)
}

fn live_tasks<'a>(state: &'a ClusterState, node_id: &NodeId) -> impl Iterator<Item = &'a Task> + use<'a> {
    state.tasks.by(By::LiveOn, node_id).map(|task| &**task)
}

/// The network attachments of the node's live tasks and plain containers.
fn network_attachments<'a>(
    state: &'a ClusterState,
    node_id: &NodeId,
) -> impl Iterator<Item = &'a NetworkAttachment> {
    let task_attachments = live_tasks(state, node_id).flat_map(|t| t.networks.iter());
    task_attachments.chain(state.attachments.by(By::Node, node_id).map(|a| &a.network))
}

fn hosted_networks<'a>(state: &'a ClusterState, node_id: &NodeId) -> BTreeMap<&'a NetworkId, &'a Network> {
    network_attachments(state, node_id)
        .filter_map(|n| state.networks.get(&n.network_id))
        .map(|n| (&n.id, &**n))
        .collect()
}

/// The swarm assignment that all nodes share. [`with_node_fields`] adds the fields that differ between nodes.
fn swarm_assignment(state: &ClusterState, cluster: &Cluster) -> SwarmAssignment {
    let managers = state
        .nodes
        .values()
        .filter(|n| n.raft_id != 0 && !n.manager_address.is_empty());
    SwarmAssignment {
        cluster_id: cluster.id.clone(),
        probe_key: cluster.probe_key.clone(),
        data_path_port: cluster.data_path_port,
        ingress_network_id: state.ingress().map(|n| n.id.clone()).unwrap_or_default(),
        managers: managers.map(|n| n.manager_address.clone()).collect(),
        trust_digest: trusted_roots::digest(&trusted_roots::trusted(cluster)),
        mesh_encrypted: encryption::is_mesh_encrypted(state),
        manager_ids: authorization::manager_ids(state),
        generation: cluster.generation,
        secondary_probe_key: cluster
            .probe_key_rotation
            .as_ref()
            .map_or_else(Vec::new, |change| change.secondary.clone()),
        level: state.level(),
        metrics: metrics_settings::settings(&cluster.spec.labels),
        allow_public: encryption::allows_public(state),
        silences: cluster.silences.clone(),
        direct_paths: direct_paths::is_on(state),
        rotates_logs: cleanup::rotates_logs(state),
        cleans_images: cleanup::cleans_images(state),
        ..SwarmAssignment::default()
    }
}

fn with_node_fields(swarm: SwarmAssignment, node: &Node) -> SwarmAssignment {
    SwarmAssignment {
        self_node_id: node.id.clone(),
        self_index: node.index,
        raft_id: node.raft_id,
        clock_ahead_s: node.clock_ahead_s,
        is_drained: node.spec.availability() == Availability::Drain,
        ..swarm
    }
}

fn with_keys(peer: &PeerAssignment, include_keys: bool) -> PeerAssignment {
    let mut peer = peer.clone();
    if !include_keys {
        peer.tunnel_keys = Vec::new();
    }
    peer
}

/// Builds the assignment that describes `node` to other nodes, including its WireGuard keys. [`with_keys`]
/// removes the keys for recipients that do not need them.
fn peer_assignment(node: &Node) -> PeerAssignment {
    let description = node.description.as_ref();
    let underlay = node.underlay();
    let is_accepted = node.address_conflict.is_empty();
    let reported = description.into_iter().flat_map(|d| &d.other_addresses);
    let reported = reported.copied().take(NodeDescription::MAX_OTHER_ADDRESSES);
    let advertised = node.address.parse().ok().filter(|_| node.address != underlay);
    PeerAssignment {
        node_id: node.id.clone(),
        index: node.index,
        underlay: if is_accepted { underlay } else { "" }.to_string(),
        hostname: description.map(|d| d.hostname.clone()).unwrap_or_default(),
        ready: node.state() != NodeState::Down,
        mtu: description.map_or(0, |d| d.mtu),
        tunnel_keys: description.map(|d| d.tunnel_keys.clone()).unwrap_or_default(),
        client_addresses: dns_zones::client_addresses(&node.spec.labels),
        local_address: description
            .filter(|_| is_accepted)
            .and_then(|d| d.local_address.parse().ok()),
        site: node.spec.labels.get(Node::SITE_LABEL).cloned(),
        other_addresses: Vec::from_iter(BTreeSet::from_iter(reported.chain(advertised))),
    }
}

/// Builds the assignment for a service's published ports. Returns `None` if the service publishes no port
/// through the routing mesh.
fn published_assignment(state: &ClusterState, service: &Service) -> Option<PublishedServiceAssignment> {
    if !uses_ingress(&service.ports) {
        return None;
    }
    let ingress = state.ingress()?;
    let has_ipv6 = ingress_ipv6::is_enabled(state, service);
    let ports = service
        .ports
        .iter()
        .filter(|p| p.publish_mode() == PublishMode::Ingress);
    let tasks = state.tasks.by(By::Service, &service.id).filter_map(|task| {
        let attachment = task.networks.iter().find(|n| n.network_id == ingress.id)?;
        let draining = in_tables(state, task).filter(|_| !attachment.addresses.is_empty())?;
        Some(PublishedTask {
            task_id: task.id.clone(),
            addresses: match has_ipv6 {
                true => skep_model::ingress_ipv6::dual_stack(&attachment.addresses),
                false => attachment.addresses.clone(),
            },
            node_index: node_index(state, &task.node_id),
            draining,
            is_engine_down: state.outage(&task.node_id) >= Outage::Confirmed,
        })
    });
    Some(PublishedServiceAssignment {
        service_id: service.id.clone(),
        ports: ports.cloned().collect(),
        rows: service.rows,
        tasks: tasks.collect(),
        service_name: service.spec.name.clone(),
        ingress_vni: ingress.vni,
        mode: floating_ip::mode_of(&service.spec)
            .unwrap_or(IngressMode::Mesh)
            .into(),
        floating_ip: floating_ip::scope_of(service).map(Address::from),
        has_ipv6,
        allowed: AllowLists::from_state(state).for_labels(&service.spec.labels),
        client_affinity: client_affinity::is_by_client(&service.spec),
    })
}

fn floating_ips(state: &ClusterState) -> Vec<FloatingIpAssignment> {
    if state.floating_ips.is_empty() {
        return Vec::new();
    }
    let dedicated_ips: BTreeSet<_> = state
        .services
        .values()
        .filter_map(|s| floating_ip::scope_of(s))
        .collect();
    let reports: BTreeMap<u32, &ProviderReport> = state
        .nodes
        .values()
        .filter_map(|node| Some((node.index, node.description.as_ref()?.provider.as_ref()?)))
        .collect();
    let to_assignment = |address: &FloatingIp| {
        let provider = address.owners.iter().filter_map(|owner| {
            let status = match reports.get(owner)?.addresses.get(&address.index) {
                // Limit the length of the detail text, because it comes from a node.
                Some(status) => ProviderStatus::new(status.state(), &status.detail),
                None => ProviderStatus::default(),
            };
            Some((*owner, status))
        });
        let parsed: Address = address.spec.address.parse().ok()?;
        Some(FloatingIpAssignment {
            id: address.id.clone(),
            index: address.index,
            address: parsed,
            interface: address.spec.interface.clone(),
            epoch: address.epoch,
            owners: address.owners.clone(),
            stale_nodes: address.stale_nodes.clone(),
            is_recovered: address.is_recovered,
            allow_minority: address.spec.allow_minority,
            observers: address.observers.clone(),
            dedicated: dedicated_ips.contains(&parsed.ip()),
            provider: provider.collect(),
        })
    };
    state
        .floating_ips
        .values()
        .filter_map(|a| to_assignment(a))
        .collect()
}

pub fn network_assignment(state: &ClusterState, network: &Network) -> NetworkAssignment {
    NetworkAssignment::new(network, encryption::is_encrypted(state, network))
}

fn ended_task_assignment(task: &Task) -> Option<EndedTaskAssignment> {
    let is_in_history = is_assigned(task) && has_ended(task) && task.desired_state < TaskState::Remove;
    is_in_history.then(|| EndedTaskAssignment {
        task_id: task.id.clone(),
    })
}

/// Builds the assignment of a task for its node. Returns `None` if the task has no node or has ended. A task
/// that should stop and never received connections is marked as `released`, so its node may stop it at once.
fn task_assignment(state: &ClusterState, task: &Task, released: &BTreeSet<TaskId>) -> Option<TaskAssignment> {
    if !is_live(task) {
        return None;
    }
    let node = state.nodes.get(&task.node_id)?;
    let service = state.services.get(&task.service_id);
    let has_host_port = task.ports.iter().any(|p| p.publish_mode() == PublishMode::Host)
        || !address_ports::external(&task.spec.container).is_empty();
    // If the service was removed, use the copy of the service's labels that the task stores.
    let labels = service.map_or(&task.service.labels, |s| &s.spec.labels);
    let mut ports = task.ports.clone();
    fill_dynamic(
        &mut ports,
        task.status.ports.iter().map(|port| port.published_port),
    );
    Some(TaskAssignment {
        id: task.id.clone(),
        service_id: task.service_id.clone(),
        service: default_egress::annotations(state, task),
        slot: task.slot,
        spec: task.spec.clone(),
        desired_state: task.desired_state,
        networks: task.networks.clone(),
        ports,
        observed_state: observed_state(task),
        released: !should_run(task) && (task.withdrawn_at == 0 || released.contains(&task.id)),
        drain: service.map_or(0, |s| match local_volumes::is_stopped_by_move(state, task) {
            true => update_settings::drain_for_move(&s.spec),
            false => update_settings::drain(&s.spec),
        }),
        transfer_drain: service
            .filter(|_| !local_volumes::is_stopped_by_move(state, task))
            .map_or(0, |s| {
                update_settings::transfer_drain(s, task, || !is_up_to_date(s, task, None))
            }),
        runs_when_listening: service.is_some_and(|s| update_settings::runs_when_listening(&s.spec)),
        needs_newest_image: service.is_some_and(|service| needs_newest_image(service, task)),
        is_volume_shared: service.is_some_and(|service| records::duplicates::is_shared(&service.spec)),
        is_slot_running_elsewhere: overlaps::is_slot_running_elsewhere(state, task),
        is_first: service.is_some_and(|service| first_tasks::is_first(service, task)),
        generic: task.generic.clone(),
        workload: service.map(|service| default_egress::local_workload(state, &service.spec)),
        default_log_driver: task.default_log_driver.clone(),
        allowed: match has_host_port {
            true => AllowLists::from_state(state).for_labels(labels),
            false => Vec::new(),
        },
        node_hostname: node
            .description
            .as_ref()
            .map(|d| d.hostname.clone())
            .unwrap_or_default(),
    })
}

/// Whether the task belongs to an update. That includes the replicas which the update adds.
fn needs_newest_image(service: &Service, task: &Task) -> bool {
    let is_added = service.update_state() == UpdateState::Updating
        && task.spec_version == service.spec_version
        && task.status.state < TaskState::Ready;
    task.update != 0 && !task.is_rollback || is_added
}
