//! Decides whether a router should send clients to this node. `agent/network/src/floating_ip/io/anycast.rs`
//! manages the routes that a BGP daemon exports.

use skep_model::Assignments;

use crate::core::self_report::{Component, SelfReport};

/// Returns why this node must not get traffic, or `None` if it can serve. `is_isolated` means that no other
/// node responds to probes.
///
/// A full disk or an Engine that fails does not withdraw the routes, because the node still forwards connections
/// to other nodes. A stop of Docker does, because the host may be shutting down.
pub fn reason_to_withdraw(
    assignments: &Assignments,
    self_report: &SelfReport,
    is_isolated: bool,
) -> Option<&'static str> {
    if self_report.is_docker_stopped {
        return Some("Docker was stopped");
    }
    let swarm = assignments.swarm.as_ref()?;
    if swarm.is_drained {
        return Some("the node is drained");
    }
    if self_report
        .problem(Component::NetworkStart)
        .or(self_report.problem(Component::Outage))
        .is_some()
    {
        return Some("the node's network is down");
    }
    let peers = assignments
        .peers
        .values()
        .filter(|peer| peer.ready && peer.index != swarm.self_index);
    // If this node has only one peer, unanswered probes prove nothing: the peer may have failed, not this
    // node.
    (is_isolated && peers.count() > 1).then_some("the node reaches no other node")
}

#[cfg(test)]
mod tests {
    use skep_model::{PeerAssignment, SwarmAssignment};

    use super::*;

    fn withdraws(nodes: u32, self_report: &SelfReport, is_isolated: bool) -> bool {
        let mut items = Assignments::single(SwarmAssignment {
            self_index: 1,
            ..SwarmAssignment::default()
        });
        for index in 1..=nodes {
            items.put(PeerAssignment {
                node_id: index.to_string().into(),
                index,
                ready: true,
                ..PeerAssignment::default()
            });
        }
        reason_to_withdraw(&items, self_report, is_isolated).is_some()
    }

    #[test]
    fn an_isolated_node_withdraws_only_if_it_is_a_minority() {
        let self_report = SelfReport::default();
        assert_eq!(
            [1, 2, 3].map(|nodes| withdraws(nodes, &self_report, true)),
            [false, false, true]
        );
    }

    #[test]
    fn only_network_problems_withdraw_anycast() {
        for (part, expected) in [
            (Component::NetworkStart, true),
            (Component::Outage, true),
            (Component::Engine, false),
        ] {
            let mut self_report = SelfReport::default();
            self_report.set_problems(part, ["broken".to_string()]);
            assert_eq!(withdraws(3, &self_report, false), expected, "{part:?}");
        }
    }
}
