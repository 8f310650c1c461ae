//! Lets the node's firewall decide about new connections to the routing mesh, on a host with its own
//! rules. The firewall sends the packets that it admits into the node's own veth pair
//! (`agent/network/src/firewall/core/docker_user.rs`).
//!
//! The other packets of a TCP connection need no check, because they cannot open a flow on any node.

use skep_ebpf_common::{
    ADMITTED_MARK, ADMITTED_WITHOUT_DF, Address, DropReason, ORIGIN_UPLINK, OwnAddressFlags, PublishedFlags,
};
use skep_ebpf_programs::headers::Headers;
use skep_ebpf_programs::packet::{AccessError, L3, Packet};
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::maps::{OWN_ADDRESSES, ReadMap, node};
use crate::scratch::{FROM_OUTSIDE, PortScratch, ReturnPath, Scratch};
use crate::skb::Skb;
use crate::{flows, mesh};

/// Whether a packet from an uplink must pass the firewall. Call this only after `mesh::find_port` has
/// succeeded.
#[inline(always)]
pub fn applies<A: Family>(port: &PortScratch, headers: &Headers<A>) -> bool {
    port.published.flags.contains(PublishedFlags::DOCKER_USER) && headers.opens()
}

/// Whether a packet on the node's own veth pair is one that the firewall has admitted.
#[inline(always)]
pub fn is_admitted(skb: &Skb) -> bool {
    skb.mark() & !ADMITTED_WITHOUT_DF == ADMITTED_MARK
}

/// Sends a packet that the firewall has admitted into the mesh. `uplink.rs` has already checked its client.
#[inline(always)]
pub fn resume(skb: &mut Skb, scratch: &mut Scratch<u32>) -> Verdict {
    if skb.mark() & ADMITTED_WITHOUT_DF != 0 {
        if clear_dont_fragment(skb).is_err() {
            return Verdict::drop(DropReason::RewriteFailed);
        }
        scratch.packet.headers.dont_fragment = 0;
    }
    skb.set_mark(0);
    let Some(own) = OWN_ADDRESSES.read(Address::v4(scratch.packet.headers.destination_be)) else {
        return Verdict::drop(DropReason::HostToOverlay);
    };
    let is_floating_ip = own.flags.contains(OwnAddressFlags::FLOATING_IP);
    scratch.mesh.set_floating_ip(is_floating_ip);
    scratch.port.dedicated = (own.flags & OwnAddressFlags::DEDICATED).bits();
    scratch.network.vni = 0;
    if !flows::fragment_ports(&mut scratch.packet, &scratch.network) {
        return Verdict::drop(DropReason::FragmentUnknown);
    }
    if !mesh::find_port(scratch) {
        return Verdict::drop(DropReason::NoBackend);
    }
    scratch.history.select(FROM_OUTSIDE, scratch.network.vni);
    scratch.mesh.entry = node();
    scratch.mesh.origin = u32::from(ORIGIN_UPLINK);
    let verdict = mesh::forward(skb, scratch);
    // The receiving interface does not lead to the client, so a refusal must take the path of a task's reply.
    // Setting this earlier would make `mesh::forward` take the packet for another node's.
    scratch.reply.return_path = ReturnPath::Mesh;
    verdict
}

#[inline(always)]
fn clear_dont_fragment(skb: &mut Skb) -> Result<(), AccessError> {
    /// The offsets of the IPv4 header's word with the ID and the flags, and of its checksum.
    const WORD: usize = L3 + 4;
    const CHECKSUM: usize = L3 + 10;
    const DF_BE: u32 = 0x4000_u32.to_be();
    let from_be = u32::from_ne_bytes(skb.load::<4>(WORD)?);
    let to_be = from_be & !DF_BE;
    skb.replace_l3(CHECKSUM, from_be, to_be)?;
    skb.store(WORD, &to_be.to_ne_bytes())
}
