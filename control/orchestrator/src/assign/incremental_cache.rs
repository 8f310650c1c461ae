//! Caches the assignments of all nodes, and rebuilds only those whose objects have changed. Each assignment
//! is encoded once for all its nodes. So the cost of a change depends only on the changed objects and on the
//! nodes that receive them.
//!
//! `invalidation.rs` says which objects an assignment depends on. `tests/catalog.rs` compares the catalog
//! with `assign`.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_model::*;

use super::invalidation::StaleSet;
use super::node_view::{NetworkAssignments, NodeAssignments, View};
use super::peers::{Peer, Peers};
use crate::shared_map::{Key, SharedMap};
use crate::state::*;
use crate::{assign, gateway, spare_images};

#[derive(Default)]
pub struct Catalog {
    state: ClusterState,
    /// The catalog's version, which every update increments. A view is current if no later revision has
    /// changed anything for its node.
    revision: u64,
    /// The last revision that changed something for all nodes.
    mod_revision: u64,
    /// See [`Catalog::set_released`].
    released: BTreeSet<TaskId>,
    /// The Raft index at which each task was withdrawn from DNS and load balancing, by task id.
    withdrawn: BTreeMap<TaskId, u64>,
    swarm: SwarmAssignment,
    peers: Peers,
    /// The peer assignments at the time of the catalog's first update. Nodes have probably cached the same
    /// assignments from the previous leader, and then need not receive them again.
    initial_peers: Option<Peers>,
    published: Records<EncodedAssignment, ServiceId>,
    deny_list: Records<EncodedAssignment>,
    common: Arc<Assignments>,
    /// The assignments for nodes that run the gateway. Empty while no node runs it.
    gateway: Arc<Assignments>,
    spare_images: BTreeMap<NodeId, Arc<Assignments>>,
    networks: Records<NetworkAssignments, NetworkId>,
    hosts: SharedMap<NodeId, NodeEntry>,
}

/// The catalog's state for one node.
#[derive(Clone, Default)]
struct NodeEntry {
    /// The last revision that changed something for this node.
    mod_revision: u64,
    assignments: NodeAssignments,
    /// The number of the node's live tasks and attachments on each network, by the network's id.
    networks: BTreeMap<NetworkId, usize>,
    runs_gateway: bool,
}

/// What the catalog's current update has changed so far, and what it must still rebuild.
#[derive(Default)]
struct DirtySet {
    all_nodes: bool,
    /// The ids of the networks whose nodes need an update.
    networks: BTreeSet<NetworkId>,
    /// The ids of the nodes that may now need different networks, secrets, configs or attachments.
    hosts: BTreeSet<NodeId>,
    /// The ids of the services whose published-port assignments are stale.
    services: BTreeSet<ServiceId>,
}

/// Stores or removes an entry. Returns whether anything has changed.
fn set<T, K, Q>(records: &mut Records<T, K>, id: &Q, value: Option<T>) -> bool
where
    T: PartialEq,
    K: RecordKey + Borrow<Q>,
    Q: Key + AsRef<str> + ?Sized,
{
    if records.get(id).map(Arc::as_ref) == value.as_ref() {
        return false;
    }
    match value {
        Some(value) => records.insert(id.as_ref().into(), Arc::new(value)),
        None => records.remove(id),
    };
    true
}

/// Replaces `shared` with `assignments` if the two differ. Returns whether they differed.
fn replace(shared: &mut Arc<Assignments>, assignments: Assignments) -> bool {
    let differs = **shared != assignments;
    if differs {
        *shared = Arc::new(assignments);
    }
    differs
}

/// Whether two versions of a task need the same networks, secrets and configs on their node. This is the
/// common case, because most changes affect only the status.
fn has_same_dependencies(old: &Task, new: &Task) -> bool {
    (&old.node_id, is_live(old), &old.networks) == (&new.node_id, is_live(new), &new.networks)
        && old.spec == new.spec
}

fn encode_peer(node: &Node) -> Peer {
    let assignment = assign::peer_assignment(node);
    Peer {
        without_keys: EncodedAssignment::new(assign::with_keys(&assignment, false)),
        with_keys: EncodedAssignment::new(assignment),
    }
}

impl Catalog {
    /// Brings all assignments up to date with this state.
    pub fn sync(&mut self, state: &ClusterState) {
        let old = std::mem::replace(&mut self.state, state.clone());
        self.update(&old, state, &StaleSet::between(&old, state));
        self.initial_peers.get_or_insert_with(|| self.peers.clone());
        let spares = spare_images::assignments(state).into_iter();
        self.spare_images = spares.map(|(id, spares)| (id, Arc::new(spares))).collect();
        let has_gateway = self.hosts.values().any(|host| host.runs_gateway);
        let gateway = if has_gateway {
            gateway::assignments(state)
        } else {
            Assignments::default()
        };
        if replace(&mut self.gateway, gateway) | replace(&mut self.common, assign::common_assignments(state))
        {
            self.mod_revision = self.revision;
        }
    }

    /// Sets the ids of the stopping tasks to which no node sends new connections.
    pub fn set_released(&mut self, released: &BTreeSet<TaskId>) {
        let state = self.state.clone();
        let before = std::mem::replace(&mut self.released, released.clone());
        let tasks = before.symmetric_difference(released).collect();
        self.update(
            &state,
            &state,
            &StaleSet {
                tasks,
                ..StaleSet::default()
            },
        );
    }

    /// The tasks that are withdrawn ([`assign::is_withdrawn`]), each with the Raft index of its withdrawal.
    pub fn withdrawn(&self) -> &BTreeMap<TaskId, u64> {
        &self.withdrawn
    }

    /// Whether `view` still matches the node's assignments. May return false although they still match.
    pub fn is_current(&self, node_id: &NodeId, view: &View) -> bool {
        let host = self.hosts.get(node_id);
        host.is_some_and(|host| view.revision >= self.mod_revision.max(host.mod_revision))
            && view.volumes == self.volumes(node_id)
            && view.spare_images.as_ref() == self.spare_images.get(node_id)
    }

    /// The node's assignments, equal to the result of [`assign::assign`].
    pub fn view(&self, node_id: &NodeId) -> View {
        let entry = self.state.nodes.get(node_id).zip(self.hosts.get(node_id));
        let Some((node, host)) = entry.filter(|_| self.state.cluster.is_some()) else {
            return View::default();
        };
        View {
            revision: self.revision,
            swarm: Some(assign::with_node_fields(self.swarm.clone(), node)),
            peers: self.peers.clone(),
            published: self.published.clone(),
            deny_list: self.deny_list.clone(),
            networks: host
                .networks
                .keys()
                .filter_map(|id| self.networks.get(id).cloned())
                .collect(),
            node: host.assignments.clone(),
            common: self.common.clone(),
            gateway: host.runs_gateway.then(|| self.gateway.clone()),
            volumes: self.volumes(node_id),
            spare_images: self.spare_images.get(node_id).cloned(),
        }
    }

    /// Returns a view of the peer assignments that a node has cached, identified by their `digest`
    /// ([`Assignments::cached_peers`]). Returns `None` if the catalog does not recognize the digest.
    pub fn cached_peers(&self, digest: &[u8]) -> Option<View> {
        let mut candidates = [&self.peers].into_iter().chain(&self.initial_peers);
        Some(View {
            peers: candidates.find(|peers| peers.digest() == digest)?.clone(),
            ..View::default()
        })
    }

    fn volumes(&self, node_id: &NodeId) -> Option<Arc<Assignments>> {
        let assignments = assign::volume_assignments(&self.state, node_id);
        (!assignments.is_empty()).then(|| Arc::new(assignments))
    }

    fn update(&mut self, old: &ClusterState, new: &ClusterState, stale: &StaleSet) {
        self.revision += 1;
        let mut dirty = DirtySet::default();
        dirty.hosts.extend(stale.hosts.iter().copied().cloned());
        if let Some(cluster) = new.cluster.as_ref().filter(|_| stale.swarm) {
            let swarm = assign::swarm_assignment(new, cluster);
            dirty.all_nodes |= self.swarm != swarm;
            self.swarm = swarm;
        }
        for id in &stale.peers {
            dirty.all_nodes |= self
                .peers
                .set(id, new.nodes.get(*id).map(|node| encode_peer(node)));
            dirty.hosts.insert((*id).clone());
        }
        for (id, _, shard) in old.deny_list.changes_to(&new.deny_list) {
            let shard = shard.map(|shard| EncodedAssignment::new(DenyShard::clone(shard)));
            dirty.all_nodes |= set(&mut self.deny_list, id, shard);
        }
        for id in &stale.networks {
            self.update_network(new, id, &mut dirty);
        }
        for id in &stale.services {
            self.update_service(old, new, id, &mut dirty);
        }
        for id in &stale.tasks {
            self.update_task(old, new, id, &mut dirty);
        }
        for id in &stale.attachments {
            let versions = old
                .attachments
                .get(*id)
                .into_iter()
                .chain(new.attachments.get(*id));
            let endpoint = new
                .attachments
                .get(*id)
                .and_then(|attachment| assign::attachment_endpoint(new, attachment));
            self.put_endpoints(
                id,
                versions.clone().map(|attachment| &attachment.network),
                endpoint.as_slice(),
                &mut dirty,
            );
            dirty
                .hosts
                .extend(versions.map(|attachment| attachment.node_id.clone()));
        }
        for id in &dirty.services {
            let assignment = new
                .services
                .get(id)
                .and_then(|service| assign::published_assignment(new, service));
            dirty.all_nodes |= set(&mut self.published, id, assignment.map(EncodedAssignment::new));
        }
        for id in &dirty.hosts {
            self.update_host(new, id, &mut dirty.networks);
        }
        let networks = dirty.networks.iter().filter_map(|id| self.networks.get(id));
        for id in networks.flat_map(|network| network.hosts.keys()) {
            if let Some(host) = self.hosts.get_mut(id) {
                host.mod_revision = self.revision;
            }
        }
        if dirty.all_nodes {
            self.mod_revision = self.revision;
        }
    }

    fn update_network(&mut self, new: &ClusterState, id: &NetworkId, dirty: &mut DirtySet) {
        let Some(network) = new.networks.get(id) else {
            self.networks.remove(id);
            return;
        };
        let assignment = assign::network_assignment(new, network);
        let mut entry = Arc::unwrap_or_clone(self.networks.remove(id).unwrap_or_default());
        entry.id = id.clone();
        entry.is_encrypted = assignment.encrypted;
        entry.network = EncodedAssignment::new(assignment);
        self.networks.insert(id.clone(), Arc::new(entry));
        dirty.networks.insert(id.clone());
    }

    fn update_service(
        &mut self,
        old: &ClusterState,
        new: &ClusterState,
        id: &ServiceId,
        dirty: &mut DirtySet,
    ) {
        let assignments: Vec<ServiceAssignment> = new
            .services
            .get(id)
            .into_iter()
            .flat_map(|service| assign::service_assignments(new, service))
            .collect();
        let versions = old.services.get(id).into_iter().chain(new.services.get(id));
        for requested in versions.flat_map(|service| networks_of(&service.spec)) {
            let assignment = assignments
                .iter()
                .rfind(|assignment| assignment.network_id == requested.target)
                .cloned();
            if let Some(network) = self.networks.get_mut(&requested.target)
                && set(
                    &mut Arc::make_mut(network).services,
                    id,
                    assignment.map(EncodedAssignment::new),
                )
            {
                dirty.networks.insert(requested.target.clone());
            }
        }
        dirty.services.insert(id.clone());
    }

    fn update_task(&mut self, old: &ClusterState, new: &ClusterState, id: &TaskId, dirty: &mut DirtySet) {
        let task = new.tasks.get(id);
        let before = old.tasks.get(id);
        let versions = before.into_iter().chain(task);
        let endpoints = task
            .map(|task| assign::task_endpoints(new, task))
            .unwrap_or_default();
        self.put_endpoints(
            id,
            versions.clone().flat_map(|task| &task.networks),
            &endpoints,
            dirty,
        );
        dirty
            .services
            .extend(versions.clone().map(|task| task.service_id.clone()));
        let is_similar = before
            .zip(task)
            .is_some_and(|(old, new)| Arc::ptr_eq(old, new) || has_same_dependencies(old, new));
        let node_ids: BTreeSet<&NodeId> = versions.map(|task| &task.node_id).collect();
        for node_id in node_ids.into_iter().filter(|id| new.nodes.contains_key(*id)) {
            let task = task.filter(|task| task.node_id == *node_id);
            let assignment = task.and_then(|task| assign::task_assignment(new, task, &self.released));
            let ended = task.and_then(|task| assign::ended_task_assignment(task));
            let host = self.hosts.get_or_default(node_id);
            if set(
                &mut host.assignments.tasks,
                id,
                assignment.map(EncodedAssignment::new),
            ) | set(&mut host.assignments.ended, id, ended.map(EncodedAssignment::new))
            {
                host.mod_revision = self.revision;
            }
        }
        if !is_similar {
            if let Some(task) = task {
                self.count_task(task, 1, dirty);
            }
            if let Some(before) = before {
                self.count_task(before, -1, dirty);
            }
        }
        match task.filter(|task| assign::is_withdrawn(task)) {
            Some(task) => self.withdrawn.insert(id.clone(), task.withdrawn_at),
            None => self.withdrawn.remove(id),
        };
    }

    /// Replaces the endpoints of a task or attachment with `endpoints`. `networks` lists both its old and its
    /// new networks.
    fn put_endpoints<'a>(
        &mut self,
        id: &str,
        networks: impl Iterator<Item = &'a NetworkAttachment>,
        endpoints: &[EndpointAssignment],
        dirty: &mut DirtySet,
    ) {
        for network_id in BTreeSet::from_iter(networks.map(|attachment| &attachment.network_id)) {
            let endpoint = endpoints
                .iter()
                .rfind(|endpoint| endpoint.network_id == *network_id);
            let endpoint = endpoint.cloned().map(EncodedAssignment::new);
            // Skip the write if nothing has changed. A write clones the network's assignments, which would
            // then have to be compared for every node on the network.
            let current = self
                .networks
                .get(network_id)
                .and_then(|network| network.endpoints.get(id));
            if current.map(Arc::as_ref) != endpoint.as_ref()
                && let Some(network) = self.networks.get_mut(network_id)
            {
                set(&mut Arc::make_mut(network).endpoints, id, endpoint);
                dirty.networks.insert(network_id.clone());
            }
        }
    }

    /// Updates the number of tasks that the task's node has on each network. `delta` is 1 for an added task
    /// and -1 for a removed task. If the task has secrets or configs or runs the gateway, the node is instead
    /// marked as dirty, so that [`Catalog::update_host`] recomputes it.
    fn count_task(&mut self, task: &Task, delta: isize, dirty: &mut DirtySet) {
        let Some(host) = self.hosts.get_mut(&task.node_id).filter(|_| is_live(task)) else {
            return;
        };
        if assign::runs_gateway(task) || task.spec.container.references().next().is_some() {
            dirty.hosts.insert(task.node_id.clone());
        }
        if dirty.hosts.contains(&task.node_id) {
            return;
        }
        for id in task.networks.iter().map(|attachment| &attachment.network_id) {
            let users = host.networks.remove(id).unwrap_or(0).saturating_add_signed(delta);
            host.networks.extend((users > 0).then(|| (id.clone(), users)));
            set_host(
                &mut self.networks,
                id,
                &task.node_id,
                users > 0,
                &mut dirty.networks,
            );
        }
    }

    /// Recomputes which networks, secrets, configs and attachments the node needs, and whether it runs the
    /// gateway. Adds to `networks` each network whose set of WireGuard peers changes.
    fn update_host(&mut self, new: &ClusterState, id: &NodeId, networks: &mut BTreeSet<NetworkId>) {
        let exists = new.nodes.contains_key(id);
        let mut host = self.hosts.remove(id).unwrap_or_default();
        let mut hosted = BTreeMap::new();
        for attachment in assign::network_attachments(new, id).filter(|_| exists) {
            *hosted.entry(attachment.network_id.clone()).or_default() += 1;
        }
        for network_id in hosted.keys().chain(host.networks.keys()) {
            set_host(
                &mut self.networks,
                network_id,
                id,
                hosted.contains_key(network_id),
                networks,
            );
        }
        if exists {
            replace(&mut host.assignments.dependencies, assign::dependencies(new, id));
            host.networks = hosted;
            host.runs_gateway = assign::live_tasks(new, id).any(assign::runs_gateway);
            host.mod_revision = self.revision;
            self.hosts.insert(id.clone(), host);
        }
    }
}

/// Records whether the node takes part in the network `id`. If that has changed and the network is encrypted,
/// adds the network to `dirty`, because its nodes now need different WireGuard keys.
fn set_host(
    networks: &mut Records<NetworkAssignments, NetworkId>,
    id: &NetworkId,
    node_id: &NodeId,
    is_host: bool,
    dirty: &mut BTreeSet<NetworkId>,
) {
    if networks
        .get(id)
        .is_some_and(|network| network.hosts.contains_key(node_id) != is_host)
        && let Some(network) = networks.get_mut(id).map(Arc::make_mut)
    {
        set(&mut network.hosts, node_id, is_host.then_some(()));
        dirty.extend(network.is_encrypted.then(|| id.clone()));
    }
}
