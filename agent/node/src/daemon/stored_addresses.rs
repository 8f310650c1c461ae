//! Records which network interfaces have this node's addresses. When an interface's address changes, stores
//! the new address. `address_change.rs` watches for such a change, and `core/replacement_address.rs` chooses
//! the new address.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use skep_common::blocking::in_place;
use skep_host::core::nat_addresses::Nat;
use skep_host::error_format::chain;
use skep_manager::{MemberInfo, state_dir};
use skep_model::desired_state::DesiredState;
use skep_network::links::core::interfaces::Snapshot;

use crate::core::replacement_address::{AddressChange, detect_change, update_nics};
use crate::io::assignment_cache::AssignmentCache;
use crate::io::interface_record::InterfaceFile;
use crate::io::nat;
use crate::state::AgentContext;

/// Replaces the stored addresses with the node's current ones. An address without a known replacement is left
/// unchanged.
pub async fn update_addresses(
    context: &AgentContext,
    member_info: &mut MemberInfo,
    desired: &mut DesiredState,
) {
    let snapshot = match context.driver.links().snapshot().await {
        Ok(snapshot) => snapshot,
        Err(error) => return tracing::warn!(error = %chain(&error), "list this node's addresses"),
    };
    let interfaces = InterfaceFile::new(&context.state_dir).load();
    let next = |address: IpAddr| match detect_change(address, &interfaces, &snapshot) {
        AddressChange::Replaced(next) => Some(next),
        AddressChange::Unchanged(_) | AddressChange::Gone => None,
    };
    let mut errors = Vec::new();
    let data_path: Option<IpAddr> = desired
        .underlay_of(&desired.node_id)
        .and_then(|text| text.parse().ok());
    if let Some(address) = data_path.and_then(next) {
        desired.set_own_address(address.to_string());
        let stored = AssignmentCache::new(&context.state_dir).store(desired);
        errors.extend(stored.err().map(|error| chain(&error)));
    }
    let advertised: Option<SocketAddr> = member_info.advertise.parse().ok();
    if let Some(before) = advertised
        && let Some(address) = next(before.ip())
    {
        tracing::info!(before = %before.ip(), %address, "this node has another address");
        if member_info.listen.ip() == before.ip() {
            member_info.listen.set_ip(address);
        }
        member_info.advertise = SocketAddr::new(address, before.port()).to_string();
        let stored = in_place(|| state_dir::store_member_info(&context.state_dir, member_info));
        errors.extend(stored.err().map(|error| chain(&error)));
    }
    let mut nat = nat::load(&context.state_dir);
    if let Some(nat) = &mut nat
        && let Some(address) = next(nat.local)
    {
        if member_info.listen.ip() == nat.local {
            member_info.listen.set_ip(address);
            let stored = in_place(|| state_dir::store_member_info(&context.state_dir, member_info));
            errors.extend(stored.err().map(|error| chain(&error)));
        }
        nat.local = address;
        let stored = in_place(|| nat::store(&context.state_dir, Some(*nat)));
        errors.extend(stored.err().map(|error| chain(&error)));
    }
    for error in errors {
        // A failure to store the address is only logged, because the next start finds the address again.
        tracing::warn!(error, "store the new address");
    }
    // Record the interface of each new address now. `address_change.rs` also records the interfaces, but only
    // later, and an address may change again in the meantime.
    let advertised = member_info
        .advertise
        .parse()
        .map(|socket: SocketAddr| socket.ip().to_string());
    let data_path = desired.underlay_of(&desired.node_id).unwrap_or_default();
    let local_addresses = addresses(&advertised.unwrap_or_default(), data_path, nat);
    record_interfaces(context, &local_addresses, &BTreeSet::new(), &snapshot);
}

/// The addresses by which others reach this node.
pub fn addresses(address: &str, data_path: &str, nat: Option<Nat>) -> BTreeSet<IpAddr> {
    let texts = [address, data_path].into_iter();
    texts
        .filter_map(|text| text.parse().ok())
        .chain(nat.map(|nat| nat.local))
        .collect()
}

/// Records which interfaces have this node's addresses. Returns `true` if an address was replaced by another.
pub fn record_interfaces(
    context: &AgentContext,
    local_addresses: &BTreeSet<IpAddr>,
    settled: &BTreeSet<IpAddr>,
    snapshot: &Snapshot,
) -> bool {
    let file = InterfaceFile::new(&context.state_dir);
    let recorded = file.load();
    let (interfaces, has_moved) = update_nics(local_addresses, settled, &recorded, snapshot);
    if interfaces != recorded
        && let Err(error) = file.store(&interfaces)
    {
        tracing::warn!(error = %chain(&error), "record which network interface has this node's address");
    }
    has_moved
}
