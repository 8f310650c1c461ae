//! Places the services so that they see the same files as on one host.
//!
//! Services that share files form a group. A group that uses a host's paths or devices gets a constraint on
//! that node. Any other group gets only the label `skep.volume.group`, so the scheduler chooses its node, and
//! `skep volume move` can move it.

mod group;
mod node;

use std::collections::BTreeSet;

use anyhow::anyhow;
use skep_model::PublishMode;
use skep_orchestrator::labels;
use skep_orchestrator::placement_labels::{
    GROUP_GENERIC_LABEL, GROUP_LABEL, GROUP_RESERVATION_UNITS, IGNORE_CONSTRAINTS_LABEL,
};

use super::context::pin_to;
use super::needs::names_one_node;
use crate::core::desired_stack::{Report, Stack, StackService};
use crate::core::swarm_state::Swarm;
use group::Group;
use node::Choice;

/// Adds constraints and labels to the stack's services, and describes them in `stack.placement`.
pub fn place(stack: &mut Stack, swarm: &Swarm, is_remote: bool, report: &mut Report) {
    warn_about_spread_volumes(&stack.services, report);
    for linked in group::find(&mut stack.services) {
        for mut group in split_if_placed_apart(linked, swarm, report) {
            match node::choose(&group, swarm, report) {
                Ok(choice) => {
                    stack.placement.extend(describe(&group, &choice));
                    if let Some(host) = choice.host.as_ref().filter(|_| swarm.nodes.len() > 1) {
                        let is_inspected = !is_remote && host.node == swarm.node;
                        warn_about_missing_paths(&group, &host.node, is_inspected, report);
                    }
                    if let Err(error) = check_capacity(&group, &choice) {
                        report.error(error.to_string());
                    }
                    apply(&mut group, &choice, swarm);
                    if choice.host.is_none() && group.is_shared() {
                        label_reservations(&mut group);
                    }
                }
                Err(error) => report.error(error.to_string()),
            }
        }
    }
}

fn warn_about_spread_volumes(services: &[StackService], report: &mut Report) {
    for service in services.iter().filter(|service| service.needs.is_spread) {
        for volume in &service.needs.volumes {
            let users = services
                .iter()
                .filter(|other| other.needs.volumes.contains(volume));
            if service.needs.slots > 1 || users.count() > 1 {
                report.warn_of_danger(format!(
                    "the deploy keys let {} run on several nodes, and each node has its own volume {volume}",
                    service.spec.name
                ));
            }
        }
    }
}

/// Warns about paths whose files may be on another node. After `docker stack rm`, the swarm no longer knows
/// where the stack ran. `is_inspected` says whether the command has looked for the paths on `node`.
fn warn_about_missing_paths(group: &Group, node: &str, is_inspected: bool, report: &mut Report) {
    let paths = group.members().flat_map(|member| &member.needs.paths);
    for path in paths.filter(|path| path.may_start_empty).map(|path| &path.path) {
        let text = match is_inspected {
            true => format!("{path} does not exist on {node}, and will be created empty"),
            false => format!("if {path} does not exist on {node}, it will be created empty"),
        };
        report.warn_of_danger(format!(
            "{text}. If another node has its files, name that node in deploy.placement.constraints"
        ));
    }
}

/// Splits a group whose constraints contradict each other, because explicit placement takes precedence.
/// Reports an error if a member has no constraints, since it cannot run with all the others.
fn split_if_placed_apart<'a>(group: Group<'a>, swarm: &Swarm, report: &mut Report) -> Vec<Group<'a>> {
    // A service whose own constraints match no node waits for such a node, as in Swarm.
    let can_run = |member: &StackService| swarm.has_node_for(member.spec.task.constraints());
    if swarm.has_node_for(&group.constraints()) || !group.members().all(can_run) {
        return vec![group];
    }
    let text = format!(
        "{} share {}, but no node meets all their constraints",
        group.names(),
        group.shared_names()
    );
    match group
        .members()
        .find(|member| member.spec.task.constraints().is_empty())
    {
        Some(free) => report.error(format!(
            "{text}. Change the constraints, or choose a node for {} too",
            free.spec.name
        )),
        None => report.warn_of_danger(format!("{text}, so each node has its own files")),
    }
    group.split()
}

/// Fails if the group's tasks must run on one node, and cannot.
fn check_capacity(group: &Group, choice: &Choice) -> anyhow::Result<()> {
    if !group.is_shared() && choice.host.is_none() {
        return Ok(());
    }
    let conflict = |text: String| Err(anyhow!("{} must run on one node, but {text}", group.names()));
    let mut taken = BTreeSet::new();
    for member in group.members() {
        let (spec, slots) = (&member.spec, member.needs.slots);
        let limit = spec
            .task
            .placement
            .as_ref()
            .map_or(0, |placement| placement.max_replicas);
        if limit != 0 && slots > limit {
            return conflict(format!("max_replicas_per_node of {} is {limit}", spec.name));
        }
        let ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
        for port in ports.filter(|port| port.publish_mode() == PublishMode::Host && port.published_port != 0)
        {
            if slots > 1 || !taken.insert((port.protocol, port.published_port)) {
                return conflict(format!(
                    "several tasks need the host's port {}",
                    port.published_port
                ));
            }
        }
    }
    Ok(())
}

/// Returns the group's entry in the plan, or `None` if the group is one task that may run anywhere.
fn describe(group: &Group, choice: &Choice) -> Option<String> {
    let mut lines = Vec::new();
    if group.is_shared() {
        lines.push(format!("the tasks share {}", group.shared_names()));
    }
    lines.extend(choice.host.iter().map(|claim| claim.reason.clone()));
    if lines.is_empty() {
        return None;
    }
    lines.extend(choice.data.iter().map(|claim| claim.reason.clone()));
    if choice.host.is_some() && group.members().all(|member| member.needs.this_host.is_none()) {
        lines.push("deploy.placement.constraints can select other nodes".to_string());
    }
    let claim = choice.data.as_ref().or(choice.host.as_ref());
    let node = claim.map_or("one node", |claim| claim.node.as_str());
    let verb = if group.members.len() == 1 { "runs" } else { "run" };
    Some(format!(
        "{} {verb} on {node}\n    {}",
        group.names(),
        lines.join("\n    ")
    ))
}

fn apply(group: &mut Group, choice: &Choice, swarm: &Swarm) {
    let constraints = group.constraints();
    let is_unpinned = group.is_unpinned();
    // Parts of a split group could get the same label. A service that names its node needs none.
    let is_placed_alone = group.members.len() == 1 && group.members().all(|only| names_one_node(&only.spec));
    let label = (group.is_shared() && !is_placed_alone).then(|| group.label());
    let volumes = group.volumes();
    let listed = swarm
        .records
        .iter()
        .filter(|record| volumes.contains(record.name.as_str()));
    let is_found_by_label = BTreeSet::from_iter(listed.map(|record| &record.node)).len() == 1;
    for member in &mut group.members {
        let StackService {
            spec,
            needs,
            volume_pin,
            ..
        } = &mut **member;
        let is_follower = spec.task.constraints().is_empty() && needs.paths.is_empty();
        if is_unpinned && is_follower && labels::flag(&spec.labels, IGNORE_CONSTRAINTS_LABEL).is_none() {
            spec.labels
                .insert(IGNORE_CONSTRAINTS_LABEL.to_string(), "true".to_string());
        }
        if let Some(label) = &label {
            spec.labels
                .entry(GROUP_LABEL.to_string())
                .or_insert(label.clone());
        }
        if let Some(host) = &choice.host {
            pin_to(spec, &host.node);
            continue;
        }
        // Each member gets the constraints of all. The first task selects the node, and at that time the
        // services that depend on it do not exist yet.
        let own = &mut spec.task.placement.get_or_insert_default().constraints;
        let missing: Vec<String> = constraints
            .iter()
            .filter(|text| !own.contains(text))
            .cloned()
            .collect();
        own.extend(missing);
        // The scheduler finds the node by the recorded volumes in the label. If the data is in other volumes,
        // a temporary constraint leads a new member there.
        let deployed = swarm.service(&spec.name).map(|service| &service.spec.labels);
        let is_new = label.is_some() && deployed.and_then(|labels| labels.get(GROUP_LABEL)) != label.as_ref();
        let needs_pin = !needs.unrecorded.is_empty() || is_new && !is_found_by_label;
        if let Some(data) = choice.data.as_ref().filter(|_| needs_pin) {
            *volume_pin = pin_to(spec, &data.node);
        }
    }
}

/// Tells the scheduler what the whole group reserves, so that its first task selects a node with room for
/// all.
fn label_reservations(group: &mut Group) {
    let totals = group.reservations().into_iter().zip(GROUP_RESERVATION_UNITS);
    let mut values: Vec<(&str, String)> = totals
        .filter(|(total, _)| *total != 0)
        .map(|(total, (label, unit))| (label, total.div_ceil(unit.into()).to_string()))
        .collect();
    let generic = group.generic_resources().into_iter();
    let generic = Vec::from_iter(generic.map(|(kind, total)| format!("{kind}={total}")));
    if !generic.is_empty() {
        values.push((GROUP_GENERIC_LABEL, generic.join(",")));
    }
    for member in &mut group.members {
        for (label, value) in &values {
            let labels = &mut member.spec.labels;
            labels.entry((*label).to_string()).or_insert(value.clone());
        }
    }
}
