//! Finds a swarm network by name or id, together with the local Docker network that represents it. Checks
//! whether a network is in use. Also finds the manager that creates new networks.

use std::collections::BTreeMap;
use std::sync::Arc;

use hyper::StatusCode;
use skep_manager::Manager;
use skep_model::{NetworkAssignment, NetworkId};
use skep_orchestrator::assign::network_assignment;
use skep_orchestrator::state::ClusterState;

use crate::Api;
use crate::core::local_networks::LocalNetworks;
use crate::core::name_lookup;
use crate::daemon::{ApiError, Membership, NodeDaemon};
use crate::response::{api_error, bad_request, lookup, require_manager};

/// Docker's error for the scope `swarm` on a node that is not in a swarm.
pub(super) const NO_SWARM_MESSAGE: &str = "cannot create a swarm scoped network when swarm is not active";

/// Returns the overlays that this node knows, and the local Docker networks that represent them. A manager
/// knows all overlays of the swarm. A worker knows only those that are in use on it.
pub fn known_networks(daemon: &dyn NodeDaemon) -> LocalNetworks {
    let overlays: BTreeMap<NetworkId, NetworkAssignment> = match daemon.membership() {
        Membership::Manager(_, manager) => {
            let state = manager.state().borrow().clone();
            let overlays = state
                .networks
                .values()
                .map(|network| network_assignment(&state, network));
            overlays
                .map(|overlay| (overlay.network_id.clone(), overlay))
                .collect()
        }
        _ => daemon.assignments().networks.clone(),
    };
    LocalNetworks::new(daemon.local_network_ids(), overlays)
}

/// Finds an overlay by its full id, its name, or a prefix of its local network's id. If `reference` matches
/// in one of these ways, it cannot also name another network of the Engine. The caller therefore need not ask
/// the Engine first.
pub fn find_overlay<'a>(local_networks: &'a LocalNetworks, reference: &str) -> Option<&'a NetworkAssignment> {
    local_networks
        .find_exact(reference)
        .or_else(|| local_networks.by_engine_prefix(reference))
}

/// Finds an overlay by id prefix. Call this only after the Engine has reported that it has no such network.
pub(super) async fn find_overlay_by_prefix(
    api: &Api,
    reference: &str,
) -> Result<Option<NetworkAssignment>, ApiError> {
    let found: Vec<NetworkAssignment> = known_networks(api.daemon.as_ref())
        .by_prefix(reference)
        .cloned()
        .collect();
    match found.as_slice() {
        [] => {}
        [overlay] => return Ok(Some(overlay.clone())),
        many => {
            return Err(bad_request(format!(
                "network {reference} is ambiguous ({} matches found)",
                many.len()
            )));
        }
    }
    let Membership::Manager(_, manager) = api.daemon.membership() else {
        return Ok(None);
    };
    let found = lookup(&manager, |state| name_lookup::network(state, reference)).await;
    Ok(found
        .ok()
        .map(|(state, network)| network_assignment(&state, &network)))
}

/// Returns a predicate that checks whether any service, task or container of the swarm uses a network. On a
/// worker, the predicate is always true, because a worker knows only networks that are in use.
pub(super) fn used_networks(api: &Api) -> Box<dyn Fn(&str) -> bool + Send + Sync> {
    let Membership::Manager(_, manager) = api.daemon.membership() else {
        return Box::new(|_| true);
    };
    let state = manager.state().borrow().clone();
    Box::new(move |id| is_used(&state, &id.into()))
}

fn is_used(state: &ClusterState, id: &NetworkId) -> bool {
    let uses_network = |service: &skep_model::ServiceSpec| {
        let mut all = service.task.networks.iter().chain(&service.networks);
        all.any(|network| network.target == id)
    };
    state.services.values().any(|service| uses_network(&service.spec))
        || state
            .tasks
            .values()
            .any(|task| task.networks.iter().any(|n| n.network_id == id))
        || state
            .attachments
            .values()
            .any(|attachment| attachment.network.network_id == id)
}

/// Returns this node's manager, which is needed to create a network of scope `swarm`. On a node without a
/// manager, returns Docker's error (moby daemon/libnetwork/controller.go).
pub(super) fn manager_for_scope(api: &Api) -> Result<Arc<Manager>, ApiError> {
    let message = match api.daemon.membership() {
        Membership::Inactive => NO_SWARM_MESSAGE,
        Membership::Worker(_) => {
            "Cannot create a multi-host network from a worker node. Please create the network from a manager node."
        }
        other => return require_manager(other),
    };
    Err(api_error(StatusCode::FORBIDDEN, message))
}
