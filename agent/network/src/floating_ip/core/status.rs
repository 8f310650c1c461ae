//! Builds the rows of `skep floating-ip ls`. A row says which node holds an address, since when and why,
//! which node held it before, and which nodes may hold it. `agent/cli/src/commands/tables.rs` names the
//! columns, and `ingress/failover/src/core/held.rs` has the texts of the reasons.

use std::collections::BTreeMap;

use jiff::Timestamp;
use skep_failover::Held;
use skep_model::api::ingress::{AddressStatus, ProviderInfo};
use skep_model::{Assignments, FloatingIpAssignment, ProviderState};

use crate::core::floating_ips::Placements;

/// Returns one row per floating IP, sorted by the address's text.
pub fn status_rows(
    items: &Assignments,
    placements: &Placements,
    held: &BTreeMap<u32, Held>,
) -> Vec<AddressStatus> {
    let name = |node: u32| node_name(items, node).unwrap_or_else(|| format!("node {node}"));
    let mut rows: Vec<AddressStatus> = items
        .floating_ips
        .values()
        .map(|item| {
            let placement = placements.get(&item.index);
            let interface = placement.and_then(|placement| placement.interface.as_ref());
            let held = held.get(&item.index);
            AddressStatus {
                address: item.address.to_string(),
                holder: held.and_then(|held| held.holder).map(name),
                since: held.and_then(since),
                reason: held.map(|held| held.reason.text(name)),
                previous: held.and_then(|held| held.previous).map(name),
                interface: interface
                    .map_or(&item.interface, |interface| &interface.name)
                    .clone(),
                owners: item.owners.iter().copied().map(name).collect(),
                epoch: item.epoch,
                provider: held.and_then(|held| provider(item, held.holder?)),
            }
        })
        .collect();
    rows.sort_by(|one, other| one.address.cmp(&other.address));
    rows
}

/// The provider's status, as the active node reported it. `None` if no owner has an ingress hook.
fn provider(item: &FloatingIpAssignment, holder: u32) -> Option<ProviderInfo> {
    if item.provider.is_empty() {
        return None;
    }
    let status = item.provider.get(&holder);
    let state = match status.map(|status| status.state()) {
        None if item.owners.contains(&holder) => "no-hook",
        None | Some(ProviderState::Unknown) => "checking",
        Some(ProviderState::Moving) => "moving",
        Some(ProviderState::Assigned) => "assigned",
        Some(ProviderState::Failed) => "failed",
    };
    Some(ProviderInfo {
        state: state.to_string(),
        detail: status.map(|status| status.detail.clone()).unwrap_or_default(),
    })
}

/// The time of the last takeover, in RFC 3339.
fn since(held: &Held) -> Option<String> {
    let at = i64::try_from(held.since_unix_ms).ok()?;
    Some(Timestamp::from_millisecond(at).ok()?.to_string())
}

/// Hostname of a node.
pub fn node_name(items: &Assignments, node: u32) -> Option<String> {
    let peer = items.peers.values().find(|peer| peer.index == node);
    peer.map(|peer| peer.hostname.clone())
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
                node_id: format!("id{index}"),
                index,
                hostname: format!("host{index}"),
                ..PeerAssignment::default()
            })
        };
        let address = |id: &str, index, address: &str| {
            Assignments::single(FloatingIpAssignment {
                id: id.to_string(),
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
    fn holders_are_named_and_unknown_ones_left_open() {
        let held = Held {
            holder: Some(2),
            since_unix_ms: 1_700_000_000_123,
            previous: Some(3),
            reason: Reason::LeaseEnded(3),
        };
        let rows = status_rows(&items(), &Placements::new(), &BTreeMap::from([(9, held)]));
        let expected = json!([
            {
                "address": "192.168.50.100/24", "holder": null, "since": null, "reason": null, "previous": null,
                "interface": "eth1", "owners": ["host2", "host1"], "epoch": 4, "provider": null,
            },
            {
                "address": "192.168.50.101/24", "holder": "host2", "since": "2023-11-14T22:13:20.123Z",
                "reason": "lease of node 3 ended", "previous": "node 3",
                "interface": "eth1", "owners": ["host2", "host1"], "epoch": 4, "provider": null,
            },
        ]);
        assert_eq!(json!(rows), expected);
    }
}
