//! Merges this node's findings with those of the swarm, and applies the silences, for `skep status` and
//! `skep doctor`.

use skep_doctor::io::nightly_backup;
use skep_model::Silence;
use skep_model::api::condition::Condition;
use skep_model::api::finding::{Finding, FindingId};
use skep_model::api::status::Overview;
use skep_monitoring::health;
use skep_monitoring::stats::disks;
use skep_orchestrator::conditions::silences::object_name;
use skep_orchestrator::conditions::{assess, disk_finding, fullest_disk};
use skep_orchestrator::swarm_summary::overview;

use super::{Daemon, node_problems};
use crate::state::MemberChannels;

#[derive(Default)]
pub struct Summary {
    /// The findings that are not silenced.
    pub findings: Vec<Finding>,
    pub silenced: Vec<Finding>,
    /// The ids of the findings that are silenced on this node.
    pub silenced_checks: Vec<FindingId>,
    /// Only a manager has an overview and conditions.
    pub overview: Option<Overview>,
    pub conditions: Vec<Condition>,
    node_name: String,
    /// How many entries at the start of `findings` and of `silenced` come from this node's own checks.
    own_counts: [usize; 2],
}

impl Summary {
    /// Names this node as the object of the findings that concern it.
    pub fn with_node_name(mut self) -> Summary {
        for (list, count) in [&mut self.findings, &mut self.silenced]
            .into_iter()
            .zip(self.own_counts)
        {
            for finding in list.iter_mut().take(count).filter(|one| one.object.is_empty()) {
                finding.object.clone_from(&self.node_name);
            }
        }
        self
    }
}

/// `own` holds the findings of this node's checks. Those of its backup and its disks are added here.
pub async fn summarize(daemon: &Daemon, mut own: Vec<Finding>) -> Summary {
    own.extend(nightly_backup::check().await);
    let Some(channels) = daemon.channels() else {
        return Summary {
            findings: own,
            ..Summary::default()
        };
    };
    let node_id = channels.node_id.as_str();
    let node_name = hostname(&channels).unwrap_or_else(|| node_id.to_string());
    let disk = fullest_disk(&disks(&daemon.context.host_context()).await);
    let rotates_logs =
        (channels.desired.borrow().assignments.swarm.as_ref()).is_none_or(|swarm| swarm.rotates_logs);
    own.extend(disk.map(|disk| disk_finding(&node_name, &disk, rotates_logs)));
    // Ignore a manager that has stopped, was removed or waits for its disk, because its state is stale.
    let is_removed = node_problems::removal(&channels).is_some();
    let manager = (channels.manager()).filter(|manager| !is_removed && manager.halted().borrow().is_none());
    let manager = manager.filter(|manager| manager.hung_disk().is_none());
    let state = manager.as_ref().map(|manager| manager.state().borrow().clone());
    // A manager has a new silence before its assignments do.
    let silences = match state.as_ref().and_then(|state| state.cluster.as_ref()) {
        Some(cluster) => cluster.silences.clone(),
        None => assigned_silences(&channels),
    };
    let now = daemon.context.clock.now();
    let active = || silences.iter().filter(|silence| silence.is_active(now));
    let (silenced, findings): (Vec<_>, Vec<_>) = own.iter().cloned().partition(|finding| {
        let object = if finding.object.is_empty() {
            node_id
        } else {
            &finding.object
        };
        active().any(|silence| silence.matches(finding.id.as_str(), object))
    });
    let on_node = active().filter(|silence| silence.object == node_id);
    let mut summary = Summary {
        own_counts: [findings.len(), silenced.len()],
        findings,
        silenced,
        silenced_checks: on_node.map(|silence| silence.check.as_str().into()).collect(),
        node_name,
        ..Summary::default()
    };
    if let Some((manager, state)) = manager.zip(state) {
        let now = daemon.context.clock.now_s();
        let cache = &mut health::Cache::default();
        let evidence = health::gather_evidence(&channels.node_context(), &manager, &state, cache, now);
        let swarm = assess(&state, &evidence);
        let local = state.nodes.get(node_id).map(|node| &**node);
        (summary.findings).extend(health::to_findings(swarm.issues, local, &own));
        // The other managers are silent only for this one, which reports that it is cut off.
        if manager.peer_with_leader().is_some() {
            summary
                .findings
                .retain(|finding| finding.id != FindingId::Managers);
        }
        (summary.silenced).extend(health::to_findings(swarm.silenced, local, &own));
        summary.overview = Some(overview(&state, &evidence.reachable_managers));
        summary.conditions = swarm.conditions;
        summary.node_name = object_name(&state, node_id).to_string();
    }
    summary
}

fn assigned_silences(channels: &MemberChannels) -> Vec<Silence> {
    let desired = channels.desired.borrow();
    let swarm = desired.assignments.swarm.as_ref();
    swarm.map(|swarm| swarm.silences.clone()).unwrap_or_default()
}

pub fn hostname(channels: &MemberChannels) -> Option<String> {
    let desired = channels.desired.borrow();
    Some(desired.assignments.peers.get(&channels.node_id)?.hostname.clone())
}
