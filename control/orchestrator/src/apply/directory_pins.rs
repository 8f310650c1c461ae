//! Stores the pins of databases in bind mounts. `volume_data/directory_pins.rs` reads them.
//!
//! The pins come from [`NodeDescription::databases`]. Below feature level 2 that list is not stored, so no
//! pin exists and the other functions change nothing.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use skep_model::*;

use super::context::ApplyResult;
use crate::constraint;
use crate::errors::{failed_precondition, invalid, not_found};
use crate::state::{By, ClusterState, is_live, node_name, replicas_of, should_run};
use crate::volume_data::directory_pins::{self, Directory};
use crate::volume_data::image_name::repository;
use crate::volume_data::{affinity, local_volumes};

/// The max number of pins of removed services. Nodes do not report that a directory was deleted.
const MAX_UNUSED_PINS: usize = 1000;

/// Clears the node's list of databases if the swarm may have a manager that cannot store it.
pub fn check_level(state: &ClusterState, node: &mut Node) {
    if state.level() < feature_level::DATABASES
        && let Some(description) = &mut node.description
    {
        description.databases.clear();
    }
}

/// Updates the pins of the databases that the node runs. Call this after a report of the node.
pub fn sync_node(state: &mut ClusterState, node_id: &NodeId) {
    let Some(node) = state.nodes.get(node_id).cloned() else {
        return;
    };
    for database in node.description.iter().flat_map(|one| &one.databases) {
        sync_database(state, &node, database);
    }
}

/// Updates the service's pins. Call this after the service has got a new spec, and after a scale-down.
pub fn sync_service(state: &mut ClusterState, service: &Service) {
    let mut mounts = service.spec.task.container.mounts.iter();
    if affinity::is_disabled(&service.spec) {
        let pins = state.directory_pins.by(By::Service, &service.spec.name);
        let ids = pins.map(|pin| pin.id.clone()).collect();
        remove(state, ids);
    } else if mounts.any(|mount| directory_pins::written_path(mount, state.level()).is_some()) {
        let tasks = state.tasks.by(By::Service, &service.id);
        let live = tasks.filter(|task| is_live(task));
        for node_id in BTreeSet::from_iter(live.map(|task| task.node_id.clone())) {
            sync_node(state, &node_id);
        }
    }
}

fn sync_database(state: &mut ClusterState, node: &Node, database: &DatabaseMount) {
    // A task that is about to leave the node must not take its pin back.
    let task = state.tasks.get(&database.task_id);
    let task = task.filter(|task| task.node_id == node.id && should_run(task) && is_live(task));
    let Some(task) = task.cloned() else { return };
    let service = state.services.get(&task.service_id);
    let service = service.filter(|service| {
        directory_pins::applies_to(service) && constraint::allows_node(&service.spec.task, node)
    });
    let Some(service) = service.cloned() else { return };
    let source = directory_pins::normalized(&database.source);
    let is_reported = |directory: &Directory| {
        directory_pins::normalized(&local_volumes::expanded(state, &task, &directory.mount.source)) == source
    };
    let Some(directory) = directory_pins::directories(state, &task)
        .into_iter()
        .find(is_reported)
    else {
        return;
    };
    let own = Vec::from_iter(directory_pins::own_pins(
        state,
        &service,
        task.slot,
        &directory.path,
    ));
    // If the database does not come up on another node, a rollback must return to the old one.
    if task.status.state() != TaskState::Running && own.iter().any(|pin| pin.node_id != node.id) {
        return;
    }
    let is_pinned = database.is_local
        && !directory_pins::is_volume(state, &task, &directory)
        && (!own.is_empty() || directory.is_per_slot || is_only_replica(state, &service, &task));
    let mut replaced = BTreeSet::from_iter(own.iter().map(|pin| pin.id.clone()));
    if is_pinned || !database.is_local {
        // The slot takes over from the service's earlier slots, and from its earlier names.
        let earlier = state.directory_pins.by(By::Name, &directory.path).filter(|pin| {
            let is_here = directory_pins::node_of(state, pin).is_some_and(|other| other.id == node.id);
            pin.service == service.spec.name || is_here && state.service_named(&pin.service).is_none()
        });
        replaced.extend(earlier.map(|pin| pin.id.clone()));
    }
    if is_pinned {
        let pin = DirectoryPin {
            id: format!("{}.{}:{}", service.spec.name, task.slot, directory.path),
            directory: directory.path,
            service: service.spec.name.clone(),
            slot: task.slot,
            node_id: node.id.clone(),
            hostname: node_name(node).to_string(),
            repository: repository(&task.spec.container.image).to_string(),
            constraints: service.spec.task.constraints().to_vec(),
            used_at: task.meta.created_at,
        };
        replaced.remove(&pin.id);
        store(state, pin);
    }
    remove(state, replaced);
}

/// False during a scale-down, until the planner has chosen which replica remains.
fn is_only_replica(state: &ClusterState, service: &Service, task: &Task) -> bool {
    let mut tasks = state.tasks.by(By::Service, &service.id);
    replicas_of(&service.spec) <= 1 && tasks.all(|other| other.slot == task.slot || !should_run(other))
}

fn store(state: &mut ClusterState, pin: DirectoryPin) {
    if state
        .directory_pins
        .get(&pin.id)
        .is_some_and(|stored| **stored == pin)
    {
        return;
    }
    if state
        .directory_pins
        .insert(pin.id.clone(), Arc::new(pin))
        .is_none()
    {
        let pins = state.directory_pins.values();
        let mut unused = Vec::from_iter(pins.filter(|pin| state.service_named(&pin.service).is_none()));
        unused.sort_by_key(|pin| Reverse(pin.used_at));
        let oldest = unused.iter().skip(MAX_UNUSED_PINS);
        let ids = oldest.map(|pin| pin.id.clone()).collect();
        remove(state, ids);
    }
}

fn remove(state: &mut ClusterState, ids: BTreeSet<String>) {
    for id in ids {
        state.directory_pins.remove(&id);
    }
}

/// Applies `skep volume choose`: moves the pin, and the other pins of its slot, to the chosen node.
pub fn choose(state: &mut ClusterState, pin: &DirectoryPin, c: &ChooseVolume) -> ApplyResult {
    if c.source() != VolumeSource::Existing {
        return Err(invalid("a choice for a directory needs a node"));
    }
    let chosen = state.nodes.get(&c.node_id);
    let hostname = node_name(chosen.ok_or_else(|| not_found("node", &c.node_id))?).to_string();
    let is_sibling = |other: &DirectoryPin| {
        (&other.service, other.slot, &other.node_id) == (&pin.service, pin.slot, &pin.node_id)
    };
    // Such a task would go on writing to the old directory, and its next report would undo the choice.
    let old = directory_pins::node_of(state, pin).filter(|old| old.id != c.node_id && state.may_run(&old.id));
    let tasks = old
        .into_iter()
        .flat_map(|old| state.tasks.by(By::LiveOn, &old.id));
    let is_user = |task: &Task| directory_pins::find(state, task).is_some_and(|found| is_sibling(found.pin));
    if let Some(task) = tasks.into_iter().find(|task| should_run(task) && is_user(task)) {
        return Err(failed_precondition(format!(
            "service {} uses {} on {}: scale it to 0 first",
            task.service.name,
            pin.directory,
            state.name_of_node(&task.node_id)
        )));
    }
    let pins = state.directory_pins.by(By::Service, &pin.service);
    let moved = pins.filter(|other| is_sibling(other)).map(|other| DirectoryPin {
        node_id: c.node_id.clone(),
        hostname: hostname.clone(),
        ..DirectoryPin::clone(other)
    });
    for pin in Vec::from_iter(moved) {
        store(state, pin);
    }
    Ok(Applied::default())
}
