//! Responds to a refused packet with a TCP reset or an ICMP error ("port unreachable", "packet too big").
//! Also responds to pings to virtual IPs and floating IPs. This file decides which packets get no response,
//! and how much of a packet an ICMP error quotes. `src/response.rs` builds the headers.

use skep_ebpf_common::{DropReason, MeshHeader};
use skep_ebpf_programs::checksum::{fold, sum};
use skep_ebpf_programs::family::IcmpError;
use skep_ebpf_programs::headers::{
    FORM_ERROR, FORM_FIRST_FRAGMENT, FORM_LATER_FRAGMENT, Headers, TCP, TCP_RST,
};
use skep_ebpf_programs::packet::{AccessError, L3, Packet};
use skep_ebpf_programs::response::{icmp_error, reset};
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::global_functions::global;
use crate::maps::{mesh_vni, node};
use crate::scratch::{QUOTED_FRAGMENT, ReplyScratch, ReturnPath, Scratch};
use crate::skb::Skb;
use crate::transmit::{into_peer, out_of, to_mesh_node};
use crate::{mesh, peer_reset, transmit_vxlan};

/// The number of bytes that an ICMP error quotes: the IP header and 8 bytes of the transport header.
const QUOTED: usize = 28;
const QUOTED_V6: usize = 48;

/// Sends a reset or an ICMP error if `verdict` requests one.
#[inline(always)]
pub fn complete<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>, verdict: Verdict) -> Verdict {
    if verdict.needs_reply() {
        respond(skb, scratch, verdict)
    } else {
        verdict
    }
}

global! {
    /// Rewrites a refused packet into its response, and sends it back.
    fn respond(skb, scratch, refusal: Verdict) -> Verdict = make_and_send
}

#[inline(always)]
fn make_and_send<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>, refusal: Verdict) -> Verdict {
    // After a failure, the sender retransmits its segment, which repeats the attempt.
    if refusal.resets_peer() && peer_reset::send(skb, scratch) == 0 {
        return refusal.unreplied();
    }
    let is_made = if refusal == Verdict::TOO_BIG {
        make_too_big(skb, scratch)
    } else {
        make_refusal(skb, scratch)
    };
    if is_made == 0 {
        return refusal.unreplied();
    }
    send_refusal(skb, scratch, refusal)
}

/// Builds a reset for TCP, or "port unreachable" otherwise. Returns 0 if the packet gets no response. This is
/// a separate function to save stack.
#[inline(never)]
fn make_refusal<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> u32 {
    let made = if scratch.packet.headers.protocol == TCP && scratch.packet.headers.form != FORM_ERROR {
        make_reset(skb, &scratch.packet.headers)
    } else {
        make_error(
            skb,
            &scratch.packet.headers,
            &mut scratch.reply,
            IcmpError::Port,
            scratch.packet.headers.destination_be,
        )
    };
    u32::from(made.is_ok())
}

/// Builds an ICMP error with the path MTU (RFC 1191). Returns 0 if the packet gets no response.
#[inline(never)]
fn make_too_big<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> u32 {
    let mtu = scratch.network.mtu.max(A::MIN_MTU);
    let source_be = scratch.reply.icmp_source_be;
    u32::from(
        make_error(
            skb,
            &scratch.packet.headers,
            &mut scratch.reply,
            IcmpError::TooBig(mtu),
            source_be,
        )
        .is_ok(),
    )
}

/// Answers an echo request on behalf of its destination.
#[inline(always)]
pub fn echo<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    let l4 = scratch.packet.headers.l4 as usize;
    let request = u16::from_ne_bytes([A::ECHO_REQUEST, 0]);
    let reply = u16::from_ne_bytes([A::ECHO_REPLY, 0]);
    let source = &scratch.packet.headers.source_be;
    let destination = &scratch.packet.headers.destination_be;
    let made = skb
        .replace_l4_word(l4 + 2, request, reply, false)
        .and_then(|()| skb.store(l4, &[A::ECHO_REPLY]))
        .and_then(|()| A::swap_addresses(skb, source, destination));
    if made.is_err() {
        return Verdict::drop(DropReason::ReplyFailed);
    }
    send_back(skb, scratch)
}

/// Whether the packet has IP options. Such a packet gets no response: a response has no options, and removing
/// them would move an offloaded checksum, whose offset cannot change.
#[inline(always)]
fn has_options<A: Family>(headers: &Headers<A>) -> bool {
    headers.l4 as usize != L3 + A::HEADER
}

#[inline(always)]
fn make_reset<A: Family>(skb: &mut Skb, headers: &Headers<A>) -> Result<(), AccessError> {
    if has_options(headers) || headers.form == FORM_LATER_FRAGMENT || headers.tcp_flags & TCP_RST != 0 {
        return Err(AccessError);
    }
    let l4 = L3 + A::HEADER;
    let middle: [u8; 12] = skb.load(l4 + 4)?;
    let payload = headers
        .length
        .saturating_sub(A::HEADER as u16 + u16::from(headers.l4_header));
    let reset = reset(&headers.tuple, &middle, payload);
    skb.resize((l4 + 20) as u32)?;
    A::write_header(skb, TCP, 20, &headers.destination_be, &headers.source_be)?;
    skb.store(l4, &reset.tcp)?;
    skb.add_to_checksum(l4 + 16, fold(reset.remainder).to_be())
}

#[inline(always)]
fn make_error<A: Family>(
    skb: &mut Skb,
    headers: &Headers<A>,
    reply: &mut ReplyScratch<A>,
    error: IcmpError,
    source_be: A,
) -> Result<(), AccessError> {
    let is_echo = headers.icmp_type == A::ECHO_REQUEST || headers.icmp_type == A::ECHO_REPLY;
    let about_error = headers.form == FORM_ERROR || (headers.protocol == A::ICMP && !is_echo);
    // An IPv6 fragment header counts as an option, which normally prevents a response. A first fragment is
    // exempt, because it has no offloaded checksum whose offset would have to move.
    let is_fragment = A::IS_IPV6 && headers.form == FORM_FIRST_FRAGMENT;
    if (has_options(headers) && !is_fragment) || about_error || headers.form == FORM_LATER_FRAGMENT {
        return Err(AccessError);
    }
    if !A::IS_IPV6 {
        write_error::<A, QUOTED>(skb, headers, reply, error, source_be)
    } else if is_fragment {
        write_error::<A, QUOTED_FRAGMENT>(skb, headers, reply, error, source_be)
    } else {
        write_error::<A, QUOTED_V6>(skb, headers, reply, error, source_be)
    }
}

#[inline(always)]
fn write_error<A: Family, const LENGTH: usize>(
    skb: &mut Skb,
    headers: &Headers<A>,
    reply: &mut ReplyScratch<A>,
    error: IcmpError,
    source_be: A,
) -> Result<(), AccessError> {
    let quoted = reply.quoted.first_chunk_mut::<LENGTH>().ok_or(AccessError)?;
    skb.load_into(L3, quoted)?;
    let length = LENGTH as u16;
    let destination_be = &headers.source_be;
    let icmp = icmp_error(error, source_be, *destination_be, sum(quoted, 0), length);
    let l4 = L3 + A::HEADER;
    skb.resize((l4 + 8 + LENGTH) as u32)?;
    A::write_header(skb, A::ICMP, 8 + length, &source_be, destination_be)?;
    skb.store(l4, &icmp)?;
    skb.store(l4 + 8, quoted)
}

#[inline(never)]
fn send_refusal<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>, refusal: Verdict) -> Verdict {
    let verdict = send_back(skb, scratch);
    match transmit_vxlan::complete(skb, verdict) {
        Verdict::REDIRECTED => refusal.replied(),
        verdict => verdict,
    }
}

/// Sends a response back through the receiving interface. If the packet came through the routing mesh, the
/// response leaves through the same node as a task's reply would.
#[inline(always)]
fn send_back<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    if scratch.reply.return_path == ReturnPath::Mesh {
        let dialed_be = scratch.packet.headers.destination_be;
        let client_be = scratch.packet.headers.source_be;
        let exit = mesh::exit_node(
            &scratch.packet,
            scratch.mesh.flow_flags(),
            dialed_be,
            scratch.mesh.entry,
        );
        if exit == node() {
            return mesh::send_to_client(skb, dialed_be, client_be);
        }
        return to_mesh_node(
            skb,
            &mut scratch.network,
            mesh_vni(),
            exit,
            MeshHeader::reply(node()),
        );
    }
    if swap_macs(skb).is_err() {
        return Verdict::drop(DropReason::ReplyFailed);
    }
    let ifindex = skb.ifindex();
    if scratch.reply.return_path == ReturnPath::Peer {
        into_peer(skb, ifindex)
    } else {
        out_of(skb, ifindex)
    }
}

#[inline(always)]
pub fn swap_macs(skb: &mut Skb) -> Result<(), AccessError> {
    let m = skb.load::<12>(0)?;
    let swapped = [
        m[6], m[7], m[8], m[9], m[10], m[11], m[0], m[1], m[2], m[3], m[4], m[5],
    ];
    skb.store(0, &swapped)
}
