//! Finds connections to a published port at an address that only a worker has reported. For a confined
//! container, the firewall would redirect such a connection to this node's published port. A worker could
//! then divert the traffic for any outside server. Without the redirection, the container would appear as its
//! node. So the connection is refused.

use skep_ebpf_common::PublishedKey;

use crate::family::Family;
use crate::global_functions::global;
use crate::maps::{LOCAL_ADDRESSES, NODE_ADDRESSES, OWN_ADDRESSES, PUBLISHED};
use crate::scratch::Scratch;

global! {
    /// Returns 1 if the packet is for a published port at an unconfirmed address.
    pub fn is_dialed(scratch) -> u32 = find_port
}

#[inline(always)]
fn find_port<A: Family>(scratch: &mut Scratch<A>) -> u32 {
    let headers = &scratch.packet.headers;
    let mut key = PublishedKey {
        address: headers.destination_be.address(),
        protocol: u16::from(headers.protocol),
        port_be: headers.tuple.destination_port_be,
    };
    let address = &key.address;
    // SAFETY, here and below: the values are plain integers, and user space replaces entries atomically.
    let is_unconfirmed = unsafe { NODE_ADDRESSES.get(address) }.is_some_and(|value| *value != 0);
    // A worker may also report a floating IP, or an address that this node has too.
    if !is_unconfirmed
        || headers.destination_be == scratch.network.gateway_be
        || unsafe { LOCAL_ADDRESSES.get(address) }.is_some()
        || unsafe { OWN_ADDRESSES.get(address) }.is_some()
    {
        return 0;
    }
    key.address = Default::default();
    u32::from(unsafe { PUBLISHED.get(key) }.is_some())
}
