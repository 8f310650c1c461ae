//! Chooses a node for a spare copy of each image that needs a registry login. Such a login may expire within
//! minutes, and the service could then start nowhere else.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::*;

use crate::constraint::{self, Constraint, fits_platform};
use crate::state::{By, ClusterState, has_ended, is_assigned, is_job, should_run};
use crate::trusted_roots::digest;
use crate::volume_data::records::lookup;
use crate::volume_data::records::placement::DataPlacement;

/// `{}` in base64. The docker CLI sends it for a registry at which its user is not logged in.
const EMPTY_LOGIN: &str = "e30=";

/// Identifies an image in [`SpareImages`].
pub fn hash(image: &str) -> u64 {
    let digest = digest(image);
    u64::from_le_bytes(std::array::from_fn(|index| digest[index]))
}

fn report(node: &Node) -> Option<&SpareImages> {
    node.description.as_ref()?.spare_images.as_ref()
}

/// Clears the node's report if the swarm may have a manager that cannot store it.
pub fn check_level(state: &ClusterState, node: &mut Node) {
    if state.level() < feature_level::UNATTENDED
        && let Some(description) = &mut node.description
    {
        description.spare_images = None;
    }
}

/// The nodes that can hold spare copies.
pub struct Holders<'a> {
    state: &'a ClusterState,
    nodes: Vec<&'a Node>,
    by_image: BTreeMap<u64, Vec<&'a Node>>,
}

impl<'a> Holders<'a> {
    pub fn new(state: &'a ClusterState) -> Self {
        let ready = state.ready_nodes().map(|node| &**node);
        let nodes = Vec::from_iter(ready.filter(|node| node.spec.availability() == Availability::Active));
        let mut by_image: BTreeMap<u64, Vec<&Node>> = BTreeMap::new();
        for node in nodes.iter().copied() {
            for image in report(node).into_iter().flat_map(|report| &report.present) {
                by_image.entry(*image).or_default().push(node);
            }
        }
        Holders {
            state,
            nodes,
            by_image,
        }
    }

    /// Returns the node for the service's spare copy, or `None` if the service needs none or cannot move. That
    /// node has no task of the service, so the scheduler's spreading agrees with it after a failure.
    pub fn choose(&self, service: &Service) -> Option<&'a Node> {
        let (state, spec) = (self.state, &service.spec.task);
        let tasks = Vec::from_iter(active_tasks(state, service));
        let is_in_use = service.cron.is_some() || !is_job(&service.spec) && !tasks.is_empty();
        let constraints = constraint::parse_all(spec.constraints())?;
        if !is_in_use
            || tasks.iter().any(|task| task.preassigned)
            || constraints.iter().any(Constraint::is_pin)
        {
            return None;
        }
        let busy = BTreeSet::from_iter(tasks.iter().map(|task| &task.node_id));
        let platforms = spec
            .placement
            .as_ref()
            .map_or(&[][..], |placement| &placement.platforms);
        let is_eligible = |node: &&Node| {
            !busy.contains(&node.id)
                && constraint::all_met(&constraints, node)
                && fits_platform(node, platforms)
        };
        let with_mounts = tasks
            .first()
            .filter(|task| !task.spec.container.mounts.is_empty());
        let data = with_mounts.map(|task| DataPlacement::for_task(state, task));
        if let Some(data) = data.filter(|data| data.node_id().is_some()) {
            // A pinned task moves only to its standby, or with its backup.
            let record = data.record.filter(|record| lookup::is_protected(state, record))?;
            if let Some(standby) = lookup::newest_standby(state, record) {
                let nodes = self.nodes.iter().copied();
                return nodes.filter(is_eligible).find(|node| node.id == standby.to);
            }
        }
        let holders = self.by_image.get(&hash(&spec.container.image));
        // The search starts at the same node for all versions of the service, because they share layers.
        let start = hash(&service.id).checked_rem(self.nodes.len() as u64)? as usize;
        let (before, after) = self.nodes.split_at(start);
        let mut others = after.iter().chain(before).copied().filter(is_eligible);
        let has_space = |node: &&Node| report(node).is_none_or(|report| !report.lacks_space);
        (holders.into_iter().flatten().copied().find(is_eligible))
            .or_else(|| others.clone().find(has_space))
            .or_else(|| others.next())
    }
}

fn active_tasks<'a>(state: &'a ClusterState, service: &Service) -> impl Iterator<Item = &'a Task> + use<'a> {
    let tasks = state.tasks.by(By::Service, &service.id).map(|task| &**task);
    tasks.filter(|task| should_run(task) && is_assigned(task) && !has_ended(task))
}

/// The login of a spec whose image comes from a registry.
fn login(spec: &TaskSpec) -> Option<&String> {
    let auth = spec.container.registry_auth.as_ref();
    auth.filter(|auth| *auth != EMPTY_LOGIN && spec.container.local_image.is_none())
}

/// Returns the spare copies of each node that has some.
pub fn assignments(state: &ClusterState) -> BTreeMap<NodeId, Assignments> {
    let mut all: BTreeMap<NodeId, Assignments> = BTreeMap::new();
    let mut holders = None;
    let services = state.services.values();
    for service in services.filter(|_| state.level() >= feature_level::UNATTENDED) {
        if let Some(auth) = login(&service.spec.task)
            && let Some(node) = holders.get_or_insert_with(|| Holders::new(state)).choose(service)
        {
            let (spares, image) = (
                all.entry(node.id.clone()).or_default(),
                &service.spec.task.container.image,
            );
            let revision = if image_name::is_pinned(image) {
                0
            } else {
                service.user_version
            };
            // If services share a tag, the last deployment decides the login and the revision.
            if spares
                .spare_images
                .get(image)
                .is_none_or(|other| other.revision <= revision)
            {
                spares.put(SpareImageAssignment {
                    image: image.clone(),
                    auth: auth.clone(),
                    revision,
                });
            }
        }
    }
    all
}

/// Returns a node whose pull of the service's image was refused, if the service runs on only one node and has
/// no spare copy.
pub fn refused_on<'a>(state: &'a ClusterState, service: &Service) -> Option<&'a Node> {
    login(&service.spec.task)?;
    let image = hash(&service.spec.task.container.image);
    let is_refused = |node: &Node| report(node).is_some_and(|report| report.refused.contains(&image));
    state.ready_nodes().find(|node| is_refused(node))?;
    let nodes = BTreeSet::from_iter(active_tasks(state, service).map(|task| &task.node_id));
    let spare = Holders::new(state).choose(service);
    spare.filter(|node| nodes.len() < 2 && is_refused(node))
}

/// The nodes that have a task's image, if that needs a login.
#[derive(Default)]
pub struct Copies<'a> {
    nodes: BTreeSet<&'a NodeId>,
    /// Whether the task that ended last could not pull the image.
    pub has_failed_pull: bool,
}

impl<'a> Copies<'a> {
    pub fn for_task(state: &'a ClusterState, task: &Task) -> Self {
        if login(&task.spec).is_none() || task.preassigned {
            return Copies::default();
        }
        let name = &task.spec.container.image;
        let image = hash(name);
        let tasks = state.tasks.by(By::Service, &task.service_id);
        let tasks = Vec::from_iter(tasks.filter(|other| other.spec.container.image == *name));
        let users = tasks.iter().copied().filter(|other| other.ran_at.is_some());
        let holders = state
            .ready_nodes()
            .filter(|node| report(node).is_some_and(|report| report.present.contains(&image)));
        let nodes = (users.map(|other| &other.node_id)).chain(holders.map(|node| &node.id));
        let ended = tasks.iter().filter(|other| has_ended(other));
        let last = ended.max_by_key(|other| other.status.timestamp);
        Copies {
            nodes: nodes.filter(|id| state.is_ready(id)).collect(),
            has_failed_pull: last.is_some_and(|last| last.status.reason() == ErrorReason::NoImage),
        }
    }

    /// Whether another node has the image, and this one may not.
    pub fn lacks(&self, node_id: &NodeId) -> bool {
        !self.nodes.is_empty() && !self.nodes.contains(node_id)
    }
}
