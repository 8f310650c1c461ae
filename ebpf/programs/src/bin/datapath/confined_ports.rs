//! Finds the connections to published ports that a confined container may not open, because the firewall
//! cannot give them a confined source address:
//!
//! - That translation exists only for IPv4. The firewall refuses IPv6 too, but cannot report or audit it.
//! - The firewall redirects the connection to this node's published port. At an address that only a worker
//!   has reported, the worker could then divert the traffic for any outside server.

use skep_ebpf_common::{DropReason, PolicyFlags, PublishedKey};
use skep_ebpf_programs::policy_decision::Decision;

use crate::family::Family;
use crate::global_functions::global;
use crate::maps::{LOCAL_ADDRESSES, NODE_ADDRESSES, OWN_ADDRESSES, PUBLISHED, RESTRICTED_PORTS, ReadMap};
use crate::policy_rules::is_swarm_address;
use crate::scratch::Scratch;

global! {
    /// Decides on a packet whose sender is confined, also in audit mode.
    pub fn evaluate_port(scratch) -> Decision = port_decision
}

#[inline(always)]
fn port_decision<A: Family>(scratch: &mut Scratch<A>) -> Decision {
    let is_audited = !scratch.sender.policy.contains(PolicyFlags::CONFINED);
    let headers = &scratch.packet.headers;
    let mut key = PublishedKey {
        address: headers.destination_be.address(),
        protocol: u16::from(headers.protocol),
        port_be: headers.tuple.destination_port_be,
    };
    let address = &key.address;
    if A::IS_IPV6 && headers.opens() {
        if !is_swarm_address(&scratch.network, address) {
            return Decision::ALLOW;
        }
        key.address = Default::default();
        let key = &key;
        let is_published = PUBLISHED.read(key).is_some()
            || RESTRICTED_PORTS
                .read(key)
                .is_some_and(|flags| flags.contains(PolicyFlags::HOST_MODE_PORT));
        return match is_published {
            true => Decision::violation(DropReason::ConfinedIpv6, is_audited),
            false => Decision::ALLOW,
        };
    }
    let is_unconfirmed = NODE_ADDRESSES.read(address).is_some_and(|value| *value != 0);
    // A worker may also report a floating IP, or an address that this node has too.
    if !is_unconfirmed
        || headers.destination_be == scratch.network.gateway_be
        || LOCAL_ADDRESSES.read(address).is_some()
        || OWN_ADDRESSES.read(address).is_some()
    {
        return Decision::ALLOW;
    }
    key.address = Default::default();
    match PUBLISHED.read(key) {
        Some(_) => Decision::violation(DropReason::UnconfirmedAddress, is_audited),
        None => Decision::ALLOW,
    }
}
