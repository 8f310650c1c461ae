//! Resets the receiver of a TCP segment in a connection that a new rule forbids. `reject.rs` resets the
//! sender. Without this reset, a server would keep its locks, and a client would wait for its response.
//!
//! The reset enters the sender's interface as if the sender had sent it. It thus gets the same translation
//! and encapsulation as the connection's other segments, and closes their flows. `policy.rs` lets it pass.

use aya_ebpf::bindings::BPF_F_INGRESS;
use aya_ebpf::helpers::bpf_clone_redirect;
use skep_ebpf_programs::checksum::fold;
use skep_ebpf_programs::headers::{FORM_UNFRAGMENTED, Headers, TCP, TCP_ACK, TCP_RST, TCP_SYN};
use skep_ebpf_programs::packet::{AccessError, L3, Packet};
use skep_ebpf_programs::response::reset;

use crate::family::Family;
use crate::global_functions::global;
use crate::scratch::Scratch;
use crate::skb::Skb;

/// The length of a TCP header without options, in bytes.
const TCP_HEADER: usize = 20;

/// Whether the packet is a reset without options or data.
#[inline(always)]
pub fn is_bare_reset<A: Family>(headers: &Headers<A>) -> bool {
    is_whole_segment(headers)
        && headers.tcp_flags & (TCP_SYN | TCP_RST) == TCP_RST
        && usize::from(headers.length) == A::HEADER + TCP_HEADER
}

#[inline(always)]
fn is_whole_segment<A: Family>(headers: &Headers<A>) -> bool {
    headers.protocol == TCP && headers.form == FORM_UNFRAGMENTED && usize::from(headers.l4) == L3 + A::HEADER
}

global! {
    /// Sends a reset in place of a container's segment, if the segment is part of an open connection. The
    /// packet keeps the fields that `reject.rs` reads. Returns 0 on failure, and the packet must then be
    /// dropped.
    pub fn send(skb, scratch) -> u32 = send_if_open
}

#[inline(always)]
fn send_if_open<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> u32 {
    let headers = &scratch.packet.headers;
    if !is_whole_segment(headers) || headers.tcp_flags & (TCP_SYN | TCP_RST | TCP_ACK) != TCP_ACK {
        return 1;
    }
    u32::from(inject(skb, headers).is_ok())
}

#[inline(always)]
fn inject<A: Family>(skb: &mut Skb, headers: &Headers<A>) -> Result<(), AccessError> {
    let l4 = L3 + A::HEADER;
    let middle: [u8; 12] = skb.load(l4 + 4)?;
    // The receiver expects this segment's sequence number. So build the response to an ACK of that number.
    let [a, b, c, d] = headers.sequence.to_be_bytes();
    let reset = reset(
        &headers.tuple.reversed(),
        &[0, 0, 0, 0, a, b, c, d, 0, TCP_ACK, 0, 0],
        0,
    );
    skb.resize((l4 + TCP_HEADER) as u32)?;
    A::write_header(
        skb,
        TCP,
        TCP_HEADER as u16,
        &headers.source_be,
        &headers.destination_be,
    )?;
    skb.store(l4, &reset.tcp)?;
    skb.add_to_checksum(l4 + 16, fold(reset.remainder).to_be())?;
    // SAFETY: the context is the program's own.
    if unsafe { bpf_clone_redirect(skb.raw(), skb.ifindex(), u64::from(BPF_F_INGRESS)) } != 0 {
        return Err(AccessError);
    }
    skb.store(l4 + 4, &middle)
}
