//! Finds the published ports that would lose clients to a rule of ufw. Docker ignores such rules, and Skep applies
//! them.

use std::sync::Arc;

use skep_migrate_common::loss::Loss;
use skep_network::core::ports::describe;
use skep_network::firewall::core::ufw::plan::{Plan, Target};
use skep_network::firewall::core::ufw::rules::Rules;
use skep_orchestrator::state::ClusterState;

use super::firewall::HostRules;
use super::loss_notes::Notes;

/// Adds a loss for each service and host. A task can move, so its host ports count on every host.
pub fn note_closed_ports(state: &ClusterState, hosts: &[HostRules], notes: &mut Notes) {
    for host in hosts {
        // Skep reads only the variant of iptables that is in use.
        let Some(saved) = host.filters.first() else {
            continue;
        };
        let rules = Arc::new(Rules::parse(saved));
        for service in state.services.values() {
            let targets = Vec::from_iter(service.ports.iter().filter_map(Target::of_service));
            let plan = Plan::new(rules.clone(), &targets);
            let affected = plan.affected();
            let ports = describe(&affected.keys().copied().collect());
            if let Some((ports, rule)) = ports.zip(affected.values().next()) {
                let text = format!(
                    "service {}: on {}, port {ports} will refuse the clients that ufw denies, which Docker serves: {rule}",
                    service.spec.name, host.host
                );
                notes.add_loss(Loss::Ports, text);
            }
        }
    }
}
