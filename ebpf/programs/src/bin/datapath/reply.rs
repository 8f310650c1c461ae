//! Answers a refused packet with a TCP reset or an ICMP error ("port unreachable", "packet too big"). Also answers pings to virtual
//! IPs and ingress addresses. This file decides which packets get no answer, and how much of a packet an ICMP error quotes.
//! `src/answer.rs` builds the headers.

use skep_ebpf_common::{DropReason, MeshHeader};
use skep_ebpf_programs::answer::{icmp_error, reset};
use skep_ebpf_programs::checksum::{fold, sum};
use skep_ebpf_programs::family::Complaint;
use skep_ebpf_programs::headers::{FORM_ERROR, FORM_FIRST_FRAGMENT, FORM_LATER_FRAGMENT, TCP, TCP_RST};
use skep_ebpf_programs::packet::{L3, Packet, Refused};

use crate::family::Family;
use crate::global::global;
use crate::maps::{mesh_vni, node};
use crate::send::{into_peer, out_of, to_mesh_node};
use crate::skb::Skb;
use crate::verdict::{Code, REDIRECTED, TOO_BIG, answered, drop, is_refusal, unanswered};
use crate::work::{BACK_MESH, BACK_PEER, QUOTED_FRAGMENT, Work};
use crate::{mesh, tunnel};

/// What an ICMP error quotes: the IP header and 8 bytes of transport.
const QUOTED: usize = 28;
const QUOTED_V6: usize = 48;

/// Sends the answer that a program asked for with its outcome.
#[inline(always)]
pub fn settle<A: Family>(skb: &mut Skb, work: &mut Work<A>, code: Code) -> Code {
    if code == TOO_BIG || is_refusal(code) {
        answer(skb, work, code)
    } else {
        code
    }
}

global! {
    /// Turns a refused packet into its answer, and sends the answer back.
    fn answer(skb, work, refusal) = make_and_send
}

#[inline(always)]
fn make_and_send<A: Family>(skb: &mut Skb, work: &mut Work<A>, refusal: Code) -> Code {
    let is_made = if refusal == TOO_BIG {
        tell_mtu(skb, work)
    } else {
        make_refusal(skb, work)
    };
    if is_made == 0 {
        return unanswered(refusal);
    }
    back(skb, work, refusal)
}

/// Tells the sender that nobody is there: RST for TCP, port unreachable otherwise. 0: the packet gets no answer.
/// This is a separate function, so that its stack is free again when the answer is sent.
#[inline(never)]
fn make_refusal<A: Family>(skb: &mut Skb, work: &mut Work<A>) -> u32 {
    let made = if work.headers.protocol == TCP && work.headers.form != FORM_ERROR {
        make_reset(skb, work)
    } else {
        make_error(skb, work, Complaint::Port, work.headers.destination_be)
    };
    u32::from(made.is_ok())
}

/// Tells the sender the largest packet that fits (RFC 1191). 0: the packet gets no answer.
#[inline(never)]
fn tell_mtu<A: Family>(skb: &mut Skb, work: &mut Work<A>) -> u32 {
    let mtu = work.mtu.max(A::SMALLEST_MTU);
    u32::from(make_error(skb, work, Complaint::TooBig(mtu), work.teller_be).is_ok())
}

/// Answers an echo request in the name of its destination.
#[inline(always)]
pub fn echo<A: Family>(skb: &mut Skb, work: &mut Work<A>) -> Code {
    let l4 = work.headers.l4 as usize;
    let request = u16::from_ne_bytes([A::ECHO_REQUEST, 0]);
    let reply = u16::from_ne_bytes([A::ECHO_REPLY, 0]);
    let (source, destination) = (&work.headers.source_be, &work.headers.destination_be);
    let made = skb
        .replace_l4_word(l4 + 2, request, reply, false)
        .and_then(|()| skb.store(l4, &[A::ECHO_REPLY]))
        .and_then(|()| A::turn(skb, source, destination));
    if made.is_err() {
        return drop(DropReason::ReplyFailed);
    }
    send_back(skb, work)
}

/// A packet with IP options is refused without a word: the answer has none, and an offloaded checksum is tied to its place.
#[inline(always)]
fn has_options<A: Family>(work: &Work<A>) -> bool {
    work.headers.l4 as usize != L3 + A::HEADER
}

#[inline(always)]
fn make_reset<A: Family>(skb: &mut Skb, work: &Work<A>) -> Result<(), Refused> {
    let headers = &work.headers;
    if has_options(work) || headers.form == FORM_LATER_FRAGMENT || headers.tcp_flags & TCP_RST != 0 {
        return Err(Refused);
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
    work: &mut Work<A>,
    complaint: Complaint,
    source_be: A,
) -> Result<(), Refused> {
    let headers = &work.headers;
    let is_echo = headers.icmp_type == A::ECHO_REQUEST || headers.icmp_type == A::ECHO_REPLY;
    let about_error = headers.form == FORM_ERROR || (headers.protocol == A::ICMP && !is_echo);
    // Checksums of fragments are complete.
    let is_fragment = A::SIDE != 0 && headers.form == FORM_FIRST_FRAGMENT;
    if (has_options(work) && !is_fragment) || about_error || headers.form == FORM_LATER_FRAGMENT {
        return Err(Refused);
    }
    if A::SIDE == 0 {
        write_error::<A, QUOTED>(skb, work, complaint, source_be)
    } else if is_fragment {
        write_error::<A, QUOTED_FRAGMENT>(skb, work, complaint, source_be)
    } else {
        write_error::<A, QUOTED_V6>(skb, work, complaint, source_be)
    }
}

#[inline(always)]
fn write_error<A: Family, const LENGTH: usize>(
    skb: &mut Skb,
    work: &mut Work<A>,
    complaint: Complaint,
    source_be: A,
) -> Result<(), Refused> {
    let quoted = work.quoted.first_chunk_mut::<LENGTH>().ok_or(Refused)?;
    skb.load_into(L3, quoted)?;
    let (length, destination_be) = (LENGTH as u16, &work.headers.source_be);
    let icmp = icmp_error(complaint, source_be, *destination_be, sum(quoted, 0), length);
    let l4 = L3 + A::HEADER;
    skb.resize((l4 + 8 + LENGTH) as u32)?;
    A::write_header(skb, A::ICMP, 8 + length, &source_be, destination_be)?;
    skb.store(l4, &icmp)?;
    skb.store(l4 + 8, quoted)
}

#[inline(never)]
fn back<A: Family>(skb: &mut Skb, work: &mut Work<A>, refusal: Code) -> Code {
    let code = send_back(skb, work);
    match tunnel::settle(skb, code) {
        REDIRECTED => answered(refusal),
        code => code,
    }
}

/// The packet is an answer now: the way it came, MACs swapped, or to the node the client came in through.
#[inline(always)]
fn send_back<A: Family>(skb: &mut Skb, work: &mut Work<A>) -> Code {
    if work.back == BACK_MESH {
        let (dialed_be, client_be) = (work.headers.destination_be, work.headers.source_be);
        let exit = mesh::exit(work, work.flags, dialed_be, work.entry);
        if exit == node() {
            return mesh::leave(skb, dialed_be, client_be);
        }
        return to_mesh_node(skb, work, mesh_vni(), exit, MeshHeader::reply(node()));
    }
    if swap_macs(skb).is_err() {
        return drop(DropReason::ReplyFailed);
    }
    let ifindex = skb.ifindex();
    if work.back == BACK_PEER {
        into_peer(skb, ifindex)
    } else {
        out_of(skb, ifindex)
    }
}

#[inline(always)]
pub fn swap_macs(skb: &mut Skb) -> Result<(), Refused> {
    let m = skb.load::<12>(0)?;
    let swapped = [
        m[6], m[7], m[8], m[9], m[10], m[11], m[0], m[1], m[2], m[3], m[4], m[5],
    ];
    skb.store(0, &swapped)
}
