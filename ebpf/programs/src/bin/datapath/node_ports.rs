//! Keeps the packets of containers and clients away from the ports that nodes use among themselves: VXLAN,
//! probes and control. Such a packet would arrive from a node's address, and other nodes trust that address.
//!
//! The VXLAN port is closed at every address, because its socket also receives on addresses that the swarm
//! does not know, such as a subnet's broadcast address.

use skep_ebpf_programs::headers::{FORM_ERROR, Headers, TCP, UDP};

use crate::family::Family;
use crate::global_functions::global;
use crate::maps::{
    LOCAL_ADDRESSES, NODE_ADDRESSES, OWN_ADDRESSES, ReadMap, control_port_be, data_port_be, probe_port_be,
};
use crate::scratch::Scratch;

/// Whether the packet is for one of these ports, or is an ICMP error that a node could apply to them. Such an
/// error could lower the path MTU between nodes, or make a dead node look alive.
#[inline(always)]
pub fn is_target<A: Family>(headers: &Headers<A>) -> bool {
    let (protocol, port_be) = (headers.protocol, headers.tuple.destination_port_be);
    (has_number(protocol, port_be) || is_suspect_error(headers))
        && (is_vxlan(protocol, port_be) || is_node(headers.destination_be))
}

#[inline(always)]
fn is_suspect_error<A: Family>(headers: &Headers<A>) -> bool {
    if headers.form == FORM_ERROR {
        return has_number(headers.protocol, headers.tuple.source_port_be)
            || headers.tuple.source_be != headers.source_be;
    }
    // The quoted packet seems to have no ports. Linux checks less than `parse.rs`, and may find some
    // (`icmp_socket_deliver`). It also takes a path MTU from an error about an echo reply (`icmp_err`).
    headers.protocol == A::ICMP && headers.l4_header != 0 && A::is_error(headers.icmp_type)
}

/// Whether the replies to a client of a published port would go to one of these ports.
#[inline(always)]
pub fn is_client<A: Family>(scratch: &mut Scratch<A>) -> bool {
    let headers = &scratch.packet.headers;
    let (protocol, port_be) = (headers.protocol, headers.tuple.source_port_be);
    has_number(protocol, port_be) && (is_vxlan(protocol, port_be) || is_client_a_node(scratch))
}

global! {
    fn is_client_a_node(scratch) -> bool = look_up_client
}

#[inline(always)]
fn look_up_client<A: Family>(scratch: &mut Scratch<A>) -> bool {
    is_node(scratch.packet.headers.tuple.source_be)
}

#[inline(always)]
fn has_number(protocol: u8, port_be: u16) -> bool {
    match protocol {
        UDP => port_be == data_port_be() || port_be == probe_port_be(),
        TCP => port_be == control_port_be(),
        _ => false,
    }
}

#[inline(always)]
fn is_vxlan(protocol: u8, port_be: u16) -> bool {
    protocol == UDP && port_be == data_port_be()
}

/// Whether the address belongs to this node or to another node.
#[inline(always)]
fn is_node<A: Family>(address_be: A) -> bool {
    let address = address_be.address();
    LOCAL_ADDRESSES.read(address).is_some()
        || NODE_ADDRESSES.read(address).is_some()
        // `LOCAL_ADDRESSES` may lack the IPv6 addresses.
        || A::IS_IPV6 && OWN_ADDRESSES.read(address).is_some()
}
