//! Decides how published ports apply to the sockets of a node's own processes: which `connect` calls are
//! redirected to the routing mesh, and which `bind` calls are refused. `bin/datapath/socket_hooks.rs` applies
//! the rules.
//!
//! A process keeps its port if it was listening before the port was published. DNS resolvers on loopback
//! and on bridges can always bind their port.

use skep_ebpf_common::{Address, DIALED_SLOTS, Dialed, DialedValue, LocalAddressValue};

/// The DNS port, in network order. A published DNS port is reserved only on the addresses that outside
/// clients use, because local resolvers listen on loopback and on bridges.
pub const DNS_PORT_BE: u16 = 53_u16.to_be();

/// Lazy lookups of the node's state.
pub trait Node {
    /// Looks up a node address or a floating IP. Loopback addresses have no entry.
    fn local(&mut self, address: &Address) -> Option<LocalAddressValue>;
    /// Returns the link-local address to which connections to a loopback address are redirected.
    fn mesh_address(&mut self) -> u32;
    /// Whether the port is published on `address_be`, the link-local placeholder to which a connection would
    /// be redirected.
    fn is_published(&mut self, protocol: u16, address_be: u32, port_be: u16) -> bool;
    /// Whether a local process listens on this address and port. Sockets that the agent holds only to reserve
    /// a port do not count.
    fn has_listener(&mut self, protocol: u16, address: &Address, port_be: u16) -> bool;
}

/// Returns the translated destination if the socket dials a published port.
#[inline(always)]
pub fn destination<N: Node>(node: &mut N, protocol: u16, address: &Address, port_be: u16) -> Option<u32> {
    if port_be == DNS_PORT_BE && is_resolved_stub(address) {
        return None;
    }
    let placeholder = placeholder_for(node, address)?;
    if !node.is_published(protocol, placeholder, port_be) {
        return None;
    }
    // Do not redirect the connection if a local process, such as a resolver on loopback, already listens on
    // this address and port.
    if node.has_listener(protocol, address, port_be) {
        return None;
    }
    Some(placeholder)
}

/// Whether systemd-resolved listens at this address. It binds its sockets to an interface, so
/// [`Node::has_listener`] does not find them.
#[inline(always)]
fn is_resolved_stub(address: &Address) -> bool {
    matches!(address.to_v4().map(u32::to_ne_bytes), Some([127, 0, 0, 53 | 54]))
}

#[inline(always)]
fn placeholder_for<N: Node>(node: &mut N, address: &Address) -> Option<u32> {
    if is_loopback(address) {
        return Some(node.mesh_address());
    }
    node.local(address).map(|local| local.placeholder_be)
}

/// Whether a bind must be refused because it conflicts with a published port.
#[inline(always)]
pub fn is_reserved<N: Node>(node: &mut N, protocol: u16, address: &Address, port_be: u16) -> bool {
    if port_be == 0 {
        return false;
    }
    let dns = port_be == DNS_PORT_BE;
    let placeholder = match node.local(address) {
        Some(local) if local.outside != 0 || !dns => local.placeholder_be,
        None if is_any(address) => node.mesh_address(),
        None if !dns && (is_loopback(address) || address.to_v4().is_some()) => node.mesh_address(),
        _ => return false,
    };
    node.is_published(protocol, placeholder, port_be)
}

/// Whether the address is in 127.0.0.0/8, or is ::1.
#[inline(always)]
pub fn is_loopback(address: &Address) -> bool {
    match address.to_v4() {
        Some(address_be) => address_be.to_ne_bytes()[0] == 127,
        None => has_zero_prefix(address) && address.words_be[3] == 1_u32.to_be(),
    }
}

#[inline(always)]
fn is_any(address: &Address) -> bool {
    address.is_none() || address.to_v4() == Some(0)
}

#[inline(always)]
fn has_zero_prefix(address: &Address) -> bool {
    address.words_be[0] == 0 && address.words_be[1] == 0 && address.words_be[2] == 0
}

/// Records the address that a socket dialed before it was redirected to `placeholder_be`. A reply can be
/// matched only by its placeholder and port, so only the latest dialed address is kept for each pair of
/// placeholder and port.
#[inline(always)]
pub fn record_destination(value: &mut DialedValue, address: &Address, placeholder_be: u32, port_be: u16) {
    let new = Dialed {
        address: *address,
        placeholder_be,
        port_be,
        used: 1,
    };
    for slot in &mut value.slots {
        if is_slot_for(slot, placeholder_be, port_be) {
            slot.address = new.address;
            return;
        }
    }
    let next = value.next;
    value.next = (next + 1) % DIALED_SLOTS as u32;
    for (at, slot) in (0_u32..).zip(&mut value.slots) {
        if at == next {
            *slot = new;
        }
    }
}

/// The original destination for a reply from this placeholder and port.
#[inline(always)]
pub fn original_destination(value: &DialedValue, placeholder_be: u32, port_be: u16) -> Option<Address> {
    for slot in &value.slots {
        if is_slot_for(slot, placeholder_be, port_be) {
            return Some(slot.address);
        }
    }
    None
}

#[inline(always)]
fn is_slot_for(slot: &Dialed, placeholder_be: u32, port_be: u16) -> bool {
    slot.used != 0 && slot.port_be == port_be && slot.placeholder_be == placeholder_be
}

#[cfg(test)]
mod tests;
