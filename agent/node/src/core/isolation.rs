//! Chooses what a node tells its user when it has no session with a manager. Without a session, it cannot
//! know which other nodes are up, or whether it still belongs to the swarm.

use skep_model::api::advice::Advice;
use skep_model::api::finding::Finding;

/// The findings that blame a firewall for the silence of another node.
const CLOSED_PORTS: [&str; 4] = ["peer-probes", "peer-vxlan", "peer-wireguard", "peer-manager"];

/// The finding for a node that a manager has refused as removed. `session_error` has the response of each
/// manager.
pub fn removal(session_error: &str) -> Finding {
    let text = format!("a manager says that this node was removed from the swarm ({session_error})");
    let advice = Advice::new("check that on a manager", "docker node ls").or_last_resort(
        "if that does not list this node, leave the swarm here, to be able to join again",
        "this node's tasks and its copy of the swarm's state",
        "docker swarm leave --force",
    );
    Finding::error("removed", text, advice)
}

/// Drops the advice to open ports. For a node that reaches nobody, the others are more likely to be off.
pub fn drop_closed_ports(findings: &mut Vec<Finding>) {
    findings.retain(|finding| !CLOSED_PORTS.contains(&finding.id.as_str()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_nodes_are_not_blamed_on_a_firewall() {
        let mut findings = ["peer-probes", "clock"]
            .map(|id| Finding::error(id, "", ""))
            .to_vec();
        drop_closed_ports(&mut findings);
        assert_eq!(findings, [Finding::error("clock", "", "")]);
    }
}
