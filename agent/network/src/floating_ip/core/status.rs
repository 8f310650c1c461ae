//! Builds the rows of `skep floating-ip ls`. A row says which node holds an address, since when and why,
//! which node held it before, and which nodes may hold it. `agent/cli/src/commands/tables.rs` names the
//! columns, and `ingress/failover/src/core/lease_status.rs` has the texts of the reasons.

use std::collections::BTreeMap;

use jiff::Timestamp;
use skep_failover::LeaseStatus;
use skep_model::api::ingress::{FloatingIpStatus, HookState, ProviderInfo};
use skep_model::{Assignments, FloatingIpAssignment, ProviderState};

use crate::floating_ip::core::placement::Placements;

/// Returns one row per floating IP, sorted by the address's text.
pub fn status_rows(
    assignments: &Assignments,
    placements: &Placements,
    leases: &BTreeMap<u32, LeaseStatus>,
) -> Vec<FloatingIpStatus> {
    let name = |node: u32| node_name(assignments, node);
    let mut rows: Vec<FloatingIpStatus> = assignments
        .floating_ips
        .values()
        .map(|assignment| {
            let placement = placements.get(&assignment.index);
            let interface = placement.and_then(|placement| placement.interface.as_ref());
            let lease = leases.get(&assignment.index);
            FloatingIpStatus {
                address: assignment.address.to_string(),
                active_node: lease.and_then(|lease| lease.holder).map(name),
                since: lease.and_then(since),
                reason: lease.map(|lease| lease.reason.text(name)),
                previous: lease.and_then(|lease| lease.previous).map(name),
                interface: interface
                    .map_or(&assignment.interface, |interface| &interface.name)
                    .clone(),
                owners: assignment.owners.iter().copied().map(name).collect(),
                epoch: assignment.epoch,
                provider: lease.and_then(|lease| provider(assignment, lease.holder?)),
            }
        })
        .collect();
    rows.sort_by(|row, other| row.address.cmp(&other.address));
    rows
}

/// Returns the address's status at the cloud provider, as the active node reported it. Returns `None` if no
/// node that may hold the address has a `--floating-ip-hook`.
fn provider(assignment: &FloatingIpAssignment, active_node: u32) -> Option<ProviderInfo> {
    if assignment.provider.is_empty() {
        return None;
    }
    let status = assignment.provider.get(&active_node);
    let state = match status.map(|status| status.state()) {
        None if assignment.owners.contains(&active_node) => HookState::NoHook,
        None | Some(ProviderState::Unknown) => HookState::Checking,
        Some(ProviderState::Moving) => HookState::Moving,
        Some(ProviderState::Assigned) => HookState::Assigned,
        Some(ProviderState::Failed) => HookState::Failed,
    };
    Some(ProviderInfo {
        state,
        detail: status.map(|status| status.detail.clone()).unwrap_or_default(),
    })
}

/// The time of the last takeover, in RFC 3339. `None` if no node has had the address yet.
fn since(lease: &LeaseStatus) -> Option<String> {
    let at = i64::try_from(lease.since_unix_ms).ok().filter(|at| *at != 0)?;
    Some(Timestamp::from_millisecond(at).ok()?.to_string())
}

/// Returns the hostname of a node, or `node <index>` if the node is unknown.
pub fn node_name(assignments: &Assignments, node: u32) -> String {
    let peer = assignments.peers.values().find(|peer| peer.index == node);
    peer.map_or_else(|| format!("node {node}"), |peer| peer.hostname.clone())
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skep_failover::Reason;
    use skep_model::PeerAssignment;

    use super::*;

    fn items() -> Assignments {
        let peer = |index: u32| {
            Assignments::single(PeerAssignment {
                node_id: format!("id{index}").into(),
                index,
                hostname: format!("host{index}"),
                ..PeerAssignment::default()
            })
        };
        let address = |id: &str, index, address: &str| {
            Assignments::single(FloatingIpAssignment {
                id: id.into(),
                index,
                address: address.parse().unwrap(),
                interface: "eth1".to_string(),
                epoch: 4,
                owners: vec![2, 1],
                ..FloatingIpAssignment::default()
            })
        };
        Assignments::from_iter([
            peer(1),
            peer(2),
            address("a", 9, "192.168.50.101/24"),
            address("b", 8, "192.168.50.100/24"),
        ])
    }

    #[test]
    fn rows_name_active_node_if_known() {
        let held = LeaseStatus {
            holder: Some(2),
            since_unix_ms: 1_700_000_000_123,
            previous: Some(3),
            reason: Reason::LeaseEnded(3),
        };
        let rows = status_rows(&items(), &Placements::new(), &BTreeMap::from([(9, held)]));
        let expected = json!([
            {
                "address": "192.168.50.100/24", "active_node": null, "since": null, "reason": null, "previous": null,
                "interface": "eth1", "owners": ["host2", "host1"], "epoch": 4, "provider": null,
            },
            {
                "address": "192.168.50.101/24", "active_node": "host2", "since": "2023-11-14T22:13:20.123Z",
                "reason": "lease of node 3 ended", "previous": "node 3",
                "interface": "eth1", "owners": ["host2", "host1"], "epoch": 4, "provider": null,
            },
        ]);
        assert_eq!(json!(rows), expected);
    }
}
