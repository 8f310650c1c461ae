//! Collects this node's problems for `docker info` and `skep status`, such as faults between nodes, a wrong
//! clock or a subnet that is used twice. `agent/network/src/connectivity/io/tester.rs` runs the checks that
//! find these problems.

use std::collections::BTreeSet;

use skep_model::Assignments;
use skep_model::api::advice::Advice;
use skep_model::api::finding::{Finding, FindingId};
use skep_network::connectivity::core::messages::FaultFormatter;
use skep_orchestrator::clock_skew;
use skep_orchestrator::network::encryption;

use crate::core::local_networks::overlaps;
use crate::state::MemberChannels;

/// Whether to list the lost packets of this node that their receiver reports, too.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Outbound {
    Include,
    Omit,
}

pub fn findings(channels: &MemberChannels, outbound: Outbound) -> Vec<Finding> {
    let network = channels.network();
    let report = network
        .map(|network| network.connectivity().borrow().clone())
        .unwrap_or_default();
    let assignments = channels.desired.borrow().assignments.clone();
    let mut findings = report.findings.clone();
    if let Some(swarm) = &assignments.swarm {
        let formatter = FaultFormatter {
            assignments: &assignments,
            self_index: swarm.self_index,
        };
        if outbound == Outbound::Include {
            let self_reporting = self_reporting_nodes(channels);
            let is_self_reported =
                |node: Option<u32>| node.is_some_and(|node| self_reporting.contains(&node));
            let faults =
                (report.outbound.iter()).filter(|fault| !is_self_reported(fault.receiver(swarm.self_index)));
            findings.extend(formatter.findings(&faults.cloned().collect()));
        }
        if channels.has_data_plane && has_unencrypted_network(channels, &assignments) {
            findings.extend(formatter.unencrypted_warning());
        }
    }
    findings.extend(overlaps(
        &assignments,
        &channels.self_report.borrow().local_networks,
    ));
    let clock = assignments
        .swarm
        .as_ref()
        .and_then(|swarm| clock_skew::format_skew(swarm.clock_ahead_s));
    findings.extend(clock.and_then(|text| {
        let (text, remedy) = text.split_once(": ")?;
        Some(Finding::error(
            FindingId::Clock,
            format!("the clock of this host is {text}"),
            Advice::new(format!("{remedy} (timedatectl set-ntp true)"), "timedatectl"),
        ))
    }));
    findings
}

/// Whether any network is unencrypted. A manager checks all overlay networks. A worker knows only the routing
/// mesh and the networks of its containers.
fn has_unencrypted_network(channels: &MemberChannels, assignments: &Assignments) -> bool {
    if let Some(manager) = channels.manager() {
        let state = manager.state().borrow().clone();
        let mut networks = state.networks.values();
        return networks
            .any(|network| !network.spec.is_node_local() && !encryption::is_encrypted(&state, network));
    }
    let swarm = assignments.swarm.as_ref();
    swarm.is_some_and(|swarm| !swarm.ingress_network_id.is_empty() && !swarm.mesh_encrypted)
        || assignments
            .networks
            .values()
            .any(|network| !network.is_node_local() && !network.encrypted)
}

/// Indexes of the nodes that report their own problems to the managers. Empty on a worker, which does not see
/// those reports.
fn self_reporting_nodes(channels: &MemberChannels) -> BTreeSet<u32> {
    let Some(manager) = channels.manager() else {
        return BTreeSet::new();
    };
    let state = manager.state().borrow().clone();
    let reporting = state.nodes.values().filter(|node| !node.message.is_empty());
    reporting.map(|node| node.index).collect()
}
