//! Connects the gateway's tasks to the networks of services with routes. Disconnects the tasks from networks
//! that nothing else uses. `control/orchestrator/src/gateway.rs` selects the networks.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::*;

use super::round::Round;
use crate::gateway::{gateway, is_network_in_use, required_networks};
use crate::ipam::AddressAllocator;
use crate::state::*;

pub fn connect(round: &mut Round<'_, '_>) {
    let state = round.state;
    let Some(service) = gateway(state) else {
        return;
    };
    let tasks = state.tasks.by(By::Service, &service.id);
    let tasks: Vec<&Task> = tasks
        .map(|task| &**task)
        .filter(|task| should_run(task) && holds_addresses(task))
        .collect();
    let routed = required_networks(state);
    let is_needed = |id: &NetworkId| {
        state.networks.get(id).is_some_and(|network| network.spec.ingress) || is_network_in_use(state, id)
    };
    let mut needed_cache = BTreeMap::new();
    let mut allocator = None;
    for task in tasks {
        let attached = task.networks.iter().map(|network| &network.network_id);
        let present: BTreeSet<&NetworkId> = attached.clone().collect();
        let missing = routed.difference(&present);
        // Skip a network that has no free address. Otherwise every round would plan the same step.
        let joined = missing.filter(|id| {
            let allocator = allocator.get_or_insert_with(|| AddressAllocator::new(state, round.now));
            let network = state.networks.get(**id);
            network.is_some_and(|network| allocator.allocate(network).is_some())
        });
        let joined: Vec<NetworkId> = joined.copied().cloned().collect();
        let left = attached.filter(|id| !*needed_cache.entry(*id).or_insert_with(|| is_needed(id)));
        let left: Vec<NetworkId> = left.cloned().collect();
        if !joined.is_empty() || !left.is_empty() {
            let id = task.id.clone();
            round.add_step(TaskAction::Connect(ConnectTask { id, joined, left }));
        }
    }
}
