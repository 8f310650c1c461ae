//! Chooses what a node does and says when it has no session with a manager. Without a session, it cannot
//! know which other nodes are up, or whether it still belongs to the swarm.

use std::sync::Arc;

use skep_model::TaskState;
use skep_model::api::advice::Advice;
use skep_model::api::finding::{Finding, FindingId};
use skep_model::desired_state::DesiredState;

/// The findings that blame a firewall for the silence of another node.
const CLOSED_PORTS: [FindingId; 4] = [
    FindingId::PeerProbes,
    FindingId::PeerVxlan,
    FindingId::PeerWireguard,
    FindingId::PeerManager,
];

/// The finding for a node that a manager has refused as removed. `session_error` has the response of each
/// manager.
pub fn removal(session_error: &str) -> Finding {
    let text = format!("a manager says that this node was removed from the swarm ({session_error})");
    let advice = Advice::new("check that on a manager", "docker node ls").or_last_resort(
        "if that does not list this node, leave the swarm here, to be able to join again",
        "this node's tasks and its copy of the swarm's state",
        "docker swarm leave --force",
    );
    Finding::error(FindingId::Removed, text, advice)
}

/// Returns the assignments of a node after `docker node rm`. Its tasks stop at once, because their replacements
/// may already write to the same data. Their containers and volumes stay.
pub fn with_tasks_stopped(desired: &DesiredState) -> DesiredState {
    let mut desired = desired.clone();
    for task in Arc::make_mut(&mut desired.assignments).tasks.values_mut() {
        task.desired_state = task.desired_state.max(TaskState::Shutdown.into());
        task.released = true;
        (task.drain, task.transfer_drain) = (0, 0);
    }
    desired
}

/// Drops the advice to open ports. For a node that reaches nobody, the others are more likely to be off.
pub fn drop_closed_ports(findings: &mut Vec<Finding>) {
    findings.retain(|finding| !CLOSED_PORTS.contains(&finding.id));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_nodes_are_not_blamed_on_a_firewall() {
        let mut findings = [FindingId::PeerProbes, FindingId::Clock]
            .map(|id| Finding::error(id, "", ""))
            .to_vec();
        drop_closed_ports(&mut findings);
        assert_eq!(findings, [Finding::error(FindingId::Clock, "", "")]);
    }
}
