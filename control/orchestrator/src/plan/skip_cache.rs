//! Speeds up planning. A service is skipped if it needed no work last time, and neither the service nor its
//! nodes have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_model::*;

use super::round::{MAX_STEPS_PER_ROUND, Plan};
use crate::data_rules;
use crate::scheduler::node_loads::Loads;
use crate::state::{By, ClusterState};

/// Remembers which services the planner may skip. Holds the last state that was planned completely, and the
/// services that needed work in that state.
#[derive(Clone, Debug, Default)]
pub struct SkipCache {
    state: Option<Arc<ClusterState>>,
    busy: BTreeSet<ServiceId>,
    /// The time at which each service must be planned again, even if the state does not change.
    wakeups: BTreeMap<ServiceId, Timestamp>,
    pub(super) loads: Loads,
}

/// The services that need planning because something has changed since the state in [`SkipCache`].
pub enum DirtyServices<'a> {
    /// The change affects all services.
    All,
    Only(BTreeSet<&'a ServiceId>),
}

impl SkipCache {
    /// Precomputes the node loads for the state that is planned next. Without this call, both the planner and
    /// [`SkipCache::record`] compute them.
    pub fn prepare(&mut self, state: &ClusterState) {
        self.loads = self.loads.updated(state);
    }

    /// Records that `plan` was made from `state`. Services without a step in the plan may be skipped until
    /// they change. The plan need not be empty, because in a busy swarm some service always needs work.
    pub fn record(&mut self, state: Arc<ClusterState>, plan: &Plan) {
        self.loads = self.loads.updated(&state);
        let actions = || plan.steps.iter().filter_map(|step| step.action.as_ref());
        // Do not update the cache if the plan may have been cut off at the step limit, or if the next round
        // must sum a node's reservations again.
        if plan.steps.len() >= MAX_STEPS_PER_ROUND
            || actions().any(|action| self.needs_recount(&state, action))
        {
            return;
        }
        self.busy = actions()
            .filter_map(|action| service_of(&state, action))
            .cloned()
            .collect();
        self.wakeups.clone_from(&plan.wakeups);
        self.state = Some(state);
    }

    /// Whether the next round must sum a node's reservations again, because the node may be overbooked after
    /// this step. `constraint_enforcer.rs` sums them only if the node differs from the cached state, and its
    /// sum leaves out the tasks that start in the same round.
    fn needs_recount(&self, state: &ClusterState, action: &TaskAction) -> bool {
        let has_changed = |node: &Arc<Node>| {
            let before = self.state.as_ref().and_then(|before| before.nodes.get(&node.id));
            before.is_none_or(|before| !Arc::ptr_eq(before, node))
        };
        match action {
            TaskAction::Evict(_) => true,
            TaskAction::SetDesiredState(step) if step.desired_state <= TaskState::Complete => {
                let task = state.tasks.get(&step.id);
                task.and_then(|task| state.nodes.get(&task.node_id))
                    .is_some_and(has_changed)
            }
            _ => false,
        }
    }

    /// The wake-up times of the services that are not in `dirty`.
    pub(super) fn pending_wakeups<'a>(
        &'a self,
        dirty: &DirtyServices<'a>,
    ) -> impl Iterator<Item = (&'a ServiceId, Timestamp)> {
        let all = self.wakeups.iter().map(|(id, at)| (id, *at));
        all.filter(|(id, _)| !dirty.contains(id))
    }

    pub(super) fn have_nodes_changed(&self, state: &ClusterState) -> bool {
        self.state
            .as_ref()
            .is_none_or(|before| before.nodes.changes_to(&state.nodes).next().is_some())
    }

    pub(super) fn dirty_services<'a>(&'a self, state: &'a ClusterState, now: Timestamp) -> DirtyServices<'a> {
        let Some(before) = &self.state else {
            return DirtyServices::All;
        };
        if !has_same_settings(before, state) {
            return DirtyServices::All;
        }
        let due = self.wakeups.iter().filter(|(_, at)| **at <= now);
        let mut services: BTreeSet<&ServiceId> = due.map(|(id, _)| id).collect();
        services.extend(&self.busy);
        services.extend(
            before
                .services
                .changed(&state.services)
                .map(|service| &service.id),
        );
        services.extend(before.tasks.changed(&state.tasks).map(|task| &task.service_id));
        for (id, ..) in before.nodes.changes_to(&state.nodes) {
            services.extend(state.tasks.by(By::Node, id).map(|task| &task.service_id));
        }
        if self.have_nodes_changed(state) {
            services.extend(state.services.marked(By::Global).map(|service| &service.id));
            // Whether tasks leave a node without an Engine depends on the state of all nodes.
            for node in state
                .nodes
                .values()
                .filter(|node| (Outage::Brief..Outage::Total).contains(&node.outage()))
            {
                services.extend(state.tasks.by(By::Node, &node.id).map(|task| &task.service_id));
            }
        }
        // A task that waits for its data depends on a node and on volumes that its service has no task on.
        // An update with a pending task depends on the room that other services leave.
        let is_updating = |id| {
            state
                .services
                .get(id)
                .is_some_and(|s| s.update_state().is_in_progress())
        };
        let waiting = state.tasks.marked(By::Waiting);
        let dependent = waiting.filter(|t| !t.spec.container.mounts.is_empty() || is_updating(&t.service_id));
        services.extend(dependent.map(|task| &task.service_id));
        let users = before
            .volumes
            .changed(&state.volumes)
            .flat_map(|record| &record.users);
        services.extend(users.filter_map(|user| Some(&data_rules::slot_of(state, user)?.0.id)));
        // Services with `skep.rebalance` are never skipped, because they depend on the resources that other
        // services leave free.
        services.extend(state.services.marked(By::Rebalanced).map(|service| &service.id));
        DirtyServices::Only(services)
    }
}

impl DirtyServices<'_> {
    pub fn contains(&self, service_id: &ServiceId) -> bool {
        match self {
            DirtyServices::All => true,
            DirtyServices::Only(services) => services.contains(service_id),
        }
    }

    /// The services that need planning and still exist, ordered by id.
    pub fn services<'a>(&self, state: &'a ClusterState) -> Vec<&'a Arc<Service>> {
        match self {
            DirtyServices::All => state.services.values().collect(),
            DirtyServices::Only(ids) => ids.iter().filter_map(|id| state.services.get(*id)).collect(),
        }
    }

    /// The tasks of the services that need planning.
    pub fn tasks<'a>(&self, state: &'a ClusterState) -> Vec<&'a Arc<Task>> {
        match self {
            DirtyServices::All => state.tasks.values().collect(),
            DirtyServices::Only(ids) => ids
                .iter()
                .flat_map(|id| state.tasks.by(By::Service, id))
                .collect(),
        }
    }

    /// Whether all services must be planned, for example because the swarm's settings have changed.
    pub fn is_all(&self) -> bool {
        matches!(self, DirtyServices::All)
    }
}

fn has_same_settings(before: &ClusterState, after: &ClusterState) -> bool {
    let cluster = match (&before.cluster, &after.cluster) {
        (Some(before), Some(after)) => Arc::ptr_eq(before, after),
        (before, after) => before.is_none() && after.is_none(),
    };
    // A new network affects no existing service.
    let mut networks = before.networks.changes_to(&after.networks);
    cluster && networks.all(|(_, old, _)| old.is_none())
}

/// The service whose planning produced this step. `None` if the step comes from a planner that never skips
/// services.
fn service_of<'a>(state: &'a ClusterState, action: &'a TaskAction) -> Option<&'a ServiceId> {
    match action {
        TaskAction::Create(step) => Some(&step.service_id),
        TaskAction::UpdateStatus(step) => Some(&step.service_id),
        TaskAction::Run(step) => Some(&step.service_id),
        TaskAction::SetDesiredState(SetDesiredState { id, .. })
        | TaskAction::Delete(id)
        | TaskAction::Orphan(id)
        | TaskAction::Evict(id) => Some(&state.tasks.get(id)?.service_id),
        TaskAction::Allocate(_)
        | TaskAction::Assign(_)
        | TaskAction::Explain(_)
        | TaskAction::Connect(_)
        | TaskAction::Move(_)
        | TaskAction::RecoverVolume(_) => None,
    }
}
