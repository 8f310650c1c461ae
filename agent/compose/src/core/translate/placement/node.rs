//! Determines which node a group needs, and refuses a group that needs two.

use anyhow::bail;
use skep_model::api::stack::RecordedVolume;
use skep_orchestrator::state::is_job;

use super::group::{Group, shares_path};
use crate::core::desired_stack::{Report, StackService};
use crate::core::swarm_state::Swarm;

/// One reason why a group needs a certain node.
pub struct Claim {
    /// The node's host name.
    pub node: String,
    /// A clause for the plan and for errors. It names the node.
    pub reason: String,
}

#[derive(Default)]
pub struct Choice {
    /// Set if the group uses a host's paths or devices. It cannot leave that node.
    pub host: Option<Claim>,
    /// Set if the group's volumes exist. It can leave that node together with them.
    pub data: Option<Claim>,
}

/// Returns the node that the group needs, if any.
///
/// # Errors
/// The group needs two nodes, or its constraints exclude the node that it needs.
pub fn choose(group: &Group, swarm: &Swarm, report: &mut Report) -> anyhow::Result<Choice> {
    let constraints = group.constraints();
    let mut hosts = host_claims(group, swarm);
    let mut unrecorded = unrecorded_claims(group);
    let is_one_task = group
        .members()
        .all(|member| member.needs.slots == 1 && !member.needs.is_spread);
    let mut recorded = match is_one_task || group.is_shared() || !hosts.is_empty() {
        true => recorded_claims(group, swarm, &constraints),
        false => Vec::new(),
    };
    check_same_node(group, hosts.iter().chain(&unrecorded))?;
    check_same_node(group, unrecorded.iter().chain(&recorded))?;
    if let Some(claim) =
        (hosts.iter().chain(&unrecorded)).find(|claim| !swarm.meets(&claim.node, &constraints))
    {
        bail!(
            "{}, but the constraints of {} exclude that node, or it has left the swarm",
            claim.reason,
            group.names()
        );
    }
    if !group.is_unpinned() {
        check_same_node(group, hosts.iter().chain(&recorded))?;
        // Only warn, because changing the constraints is the first step of a move.
        if let Some(claim) = recorded
            .first()
            .filter(|claim| !swarm.meets(&claim.node, &constraints))
        {
            report.warn_of_danger(format!(
                "{}, which the constraints of {} exclude. Take the data along with 'skep volume move'",
                claim.reason,
                group.names()
            ));
        }
    }
    unrecorded.append(&mut recorded);
    Ok(Choice {
        host: hosts.drain(..).next(),
        data: unrecorded.into_iter().next(),
    })
}

fn check_same_node<'a>(group: &Group, mut claims: impl Iterator<Item = &'a Claim>) -> anyhow::Result<()> {
    let Some(first) = claims.next() else {
        return Ok(());
    };
    let Some(other) = claims.find(|claim| claim.node != first.node) else {
        return Ok(());
    };
    let sharing = match group.is_shared() {
        true => format!(", because the tasks share {}", group.shared_names()),
        false => String::new(),
    };
    bail!(
        "{} must run on one node{sharing}. But {}, and {}. \
        Bring the data to one node first: see 'skep volume ls' and 'skep volume move'",
        group.names(),
        first.reason,
        other.reason
    )
}

/// Returns the claims of the members that use a host. The project's files are on this host. Other paths and
/// devices are on the node where the group already uses them, so that a deployment through another manager
/// moves nothing.
fn host_claims(group: &Group, swarm: &Swarm) -> Vec<Claim> {
    let users = group
        .members()
        .filter_map(|member| Some((member, host_use(group, member)?)));
    let users: Vec<(&StackService, String)> = users.collect();
    let known = |member: &StackService| match member.needs.this_host {
        Some(_) => Some(swarm.node.clone()),
        None => member.needs.previous_node.clone(),
    };
    let default = users.iter().find_map(|(member, _)| known(member));
    let default = default.unwrap_or_else(|| swarm.node.clone());
    let claim = |(member, text): &(&StackService, String)| {
        let node = known(member).unwrap_or_else(|| default.clone());
        let reason = format!("{} {text} on {node}", member.spec.name);
        Claim { node, reason }
    };
    users.iter().map(claim).collect()
}

/// Describes how the member uses a host, unless placement keys say which nodes have what it uses.
fn host_use(group: &Group, member: &StackService) -> Option<String> {
    let needs = &member.needs;
    let placed = || group.members().filter(|other| other.needs.is_placed);
    if needs.this_host.is_some() || needs.is_placed {
        return needs.this_host.clone();
    }
    let mut paths = needs.paths.iter();
    match paths.find(|path| placed().all(|other| !shares_path(path, &other.needs))) {
        Some(path) if path.path.is_empty() => Some("mounts /".to_string()),
        Some(path) => Some(format!("mounts {}", path.path)),
        None => needs.host_access.map(str::to_string),
    }
}

fn data_claim(volume: &str, node: &str) -> Claim {
    Claim {
        node: node.to_string(),
        reason: format!("{volume} has data on {node}"),
    }
}

fn unrecorded_claims(group: &Group) -> Vec<Claim> {
    let locations = group.members().flat_map(|member| &member.needs.unrecorded);
    locations
        .map(|found| data_claim(&found.volume, &found.node))
        .collect()
}

fn recorded_claims(group: &Group, swarm: &Swarm, constraints: &[String]) -> Vec<Claim> {
    let mut names = group.volumes();
    let of_slots = group.members().flat_map(|member| &member.needs.slot_volumes);
    names.extend(of_slots.map(String::as_str));
    let is_own = |record: &&RecordedVolume| {
        let mut users = record.users.iter();
        users.any(|user| group.members().any(|member| is_slot_of(member, user)))
            || group.is_shared() && group.members().any(|member| writes_to(member, record, swarm))
    };
    let mut claims = Vec::new();
    for name in names {
        let mut records: Vec<&RecordedVolume> = swarm
            .records
            .iter()
            .filter(|record| record.name == name)
            .collect();
        // Several nodes may have a volume of this name. Those that the group has used take precedence. A
        // task that shares nothing is not pinned to a volume without users, like that of a global service.
        if records.iter().any(is_own) {
            records.retain(is_own);
        } else if records.len() > 1 {
            records.retain(|record| {
                (group.is_shared() || !record.users.is_empty()) && swarm.meets(&record.node, constraints)
            });
        }
        claims.extend(records.iter().map(|record| data_claim(name, &record.node)));
    }
    claims
}

/// Whether `user`, which has the form `SERVICE.SLOT`, is a slot of a member that is not a job. A job may have
/// run on any node.
fn is_slot_of(member: &StackService, user: &str) -> bool {
    user.rsplit_once('.').is_some_and(|(name, slot)| {
        let exists = slot.parse::<u64>().is_ok_and(|slot| slot <= member.needs.slots);
        name == member.spec.name && exists && !is_job(&member.spec)
    })
}

/// Whether a deployed task of the member writes to the volume. Further replicas do that without being users.
fn writes_to(member: &StackService, record: &RecordedVolume, swarm: &Swarm) -> bool {
    swarm.service(&member.spec.name).is_some_and(|service| {
        let mut mounts = service.spec.task.container.mounts.iter();
        mounts.any(|mount| mount.source == record.name && !mount.read_only)
            && swarm.nodes_running(&service.id).contains(record.node.as_str())
    })
}
