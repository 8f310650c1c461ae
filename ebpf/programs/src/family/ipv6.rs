//! Reads and writes IPv6 headers, and limits their extension headers. Chooses the type and code of ICMPv6
//! errors. Recognizes loopback and multicast addresses. `bin/datapath/reject.rs` decides when an ICMP error
//! is sent.

use skep_ebpf_common::Address;

use super::{IcmpError, Ip, QuotedHeader};
use crate::headers::{
    ETHERTYPE_IPV6, FORM_FIRST_FRAGMENT, FORM_LATER_FRAGMENT, FORM_OVERLAPPING, FORM_UNFRAGMENTED, Headers,
    ICMPV6, TCP, Tuple, UDP,
};
use crate::packet::{AccessError, L3, Packet};

/// The extension headers that the parser skips.
const HOP_BY_HOP: u8 = 0;
const ROUTING: u8 = 43;
const FRAGMENT: u8 = 44;
const DESTINATION_OPTIONS: u8 = 60;
/// The max number of extension headers. Normal packets have at most two.
const MAX_EXTENSIONS: usize = 4;
/// The max offset of the transport header in a frame.
const MAX_L4: u16 = 200;

const UNREACHABLE: u8 = 1;
const TOO_BIG: u8 = 2;
const TIME_EXCEEDED: u8 = 3;
const PARAMETER: u8 = 4;

/// Skips the extension headers. Returns `None` if they are truncated or exceed the limits.
#[inline(always)]
fn walk<P: Packet>(packet: &P, headers: &mut Headers<Address>) -> Option<()> {
    for _ in 0..=MAX_EXTENSIONS {
        let is_fragment = headers.protocol == FRAGMENT;
        if !is_fragment && !matches!(headers.protocol, HOP_BY_HOP | ROUTING | DESTINATION_OPTIONS) {
            return Some(());
        }
        let b: [u8; 8] = packet.load(headers.l4 as usize).ok()?;
        let length = if is_fragment { 0 } else { u16::from(b[1]) };
        let next = u16::from(headers.l4) + (length + 1) * 8;
        if next > MAX_L4 {
            return None;
        }
        headers.l4 = next as u8;
        headers.protocol = b[0];
        if !is_fragment {
            continue;
        }
        headers.datagram = u32::from_ne_bytes([b[4], b[5], b[6], b[7]]);
        match u16::from_be_bytes([b[2], b[3]]) & 0xfff8 {
            0 if b[3] & 1 != 0 => headers.form = FORM_FIRST_FRAGMENT,
            0 => {}
            offset => {
                let overlaps = b[0] == TCP && offset < 20;
                headers.form = if overlaps {
                    FORM_OVERLAPPING
                } else {
                    FORM_LATER_FRAGMENT
                };
                return Some(());
            }
        }
    }
    None
}

impl Ip for Address {
    const ETHERTYPE: u16 = ETHERTYPE_IPV6;
    const HEADER: usize = 40;
    const SOURCE: usize = 8;
    const DESTINATION: usize = 24;
    const ICMP: u8 = ICMPV6;
    const ECHO_REQUEST: u8 = 128;
    const ECHO_REPLY: u8 = 129;
    const ICMP_COVERS_ADDRESSES: bool = true;

    #[inline(always)]
    fn address(self) -> Address {
        self
    }

    #[inline(always)]
    fn of(address: &Address) -> Self {
        *address
    }

    #[inline(always)]
    fn is_none(self) -> bool {
        Address::is_none(self)
    }

    #[inline(always)]
    fn sum(self) -> u32 {
        let [a, b, c, d] = self.words_be;
        Ip::sum(a) + Ip::sum(b) + Ip::sum(c) + Ip::sum(d)
    }

    #[inline(always)]
    fn digest_be(self) -> u32 {
        let [a, b, c, d] = self.words_be;
        a ^ b ^ c ^ d
    }

    /// Matches `::`, `::1` and IPv4-mapped addresses. The maps would mistake the latter for IPv4 addresses.
    #[inline(always)]
    fn is_host_local(self) -> bool {
        let [a, b, c, d] = self.words_be;
        a == 0 && b == 0 && (c == 0xffff_u32.to_be() || (c == 0 && u32::from_be(d) <= 1))
    }

    #[inline(always)]
    fn is_multicast(self) -> bool {
        self.words_be[0].to_ne_bytes()[0] == 0xff
    }

    #[inline(always)]
    fn read<P: Packet>(packet: &P, headers: &mut Headers<Self>) -> Option<()> {
        let b: [u8; 8] = packet.load(L3).ok()?;
        if b[0] >> 4 != 6 {
            return None;
        }
        *headers = Headers {
            length: u16::from_be_bytes([b[4], b[5]]).saturating_add(40),
            protocol: b[6],
            l4: (L3 + 40) as u8,
            // In IPv6, routers never fragment packets.
            dont_fragment: 1,
            form: FORM_UNFRAGMENTED,
            ..Headers::default()
        };
        packet
            .load_ipv6_address(L3 + Self::SOURCE, &mut headers.source_be)
            .ok()?;
        packet
            .load_ipv6_address(L3 + Self::DESTINATION, &mut headers.destination_be)
            .ok()?;
        walk(packet, headers)?;
        // The ports must be within the packet's stated length. Otherwise, the receiver discards them and
        // takes unchecked ports from the next fragment (RFC 7112).
        let has_ports = usize::from(headers.l4) + 8 <= L3 + usize::from(headers.length);
        (has_ports || headers.form != FORM_FIRST_FRAGMENT).then_some(())
    }

    #[inline(always)]
    fn is_error(icmp_type: u8) -> bool {
        matches!(icmp_type, UNREACHABLE | TOO_BIG | TIME_EXCEEDED | PARAMETER)
    }

    #[inline(always)]
    fn quoted_header<P: Packet>(
        packet: &P,
        start: usize,
        response: &mut Tuple<Self>,
    ) -> Option<QuotedHeader> {
        let b: [u8; 8] = packet.load(start).ok()?;
        let mut quoted_header = QuotedHeader {
            protocol: b[6],
            header: 0,
        };
        if b[0] >> 4 == 6 && matches!(b[6], TCP | UDP) {
            quoted_header.header = 40;
            packet
                .load_ipv6_address(start + Self::SOURCE, &mut response.destination_be)
                .ok()?;
            packet
                .load_ipv6_address(start + Self::DESTINATION, &mut response.source_be)
                .ok()?;
        }
        Some(quoted_header)
    }

    #[inline(always)]
    fn error_header(error: IcmpError) -> [u8; 8] {
        match error {
            IcmpError::Port => [UNREACHABLE, 4, 0, 0, 0, 0, 0, 0],
            IcmpError::TooBig(mtu) => {
                let m = mtu.to_be_bytes();
                [TOO_BIG, 0, 0, 0, m[0], m[1], m[2], m[3]]
            }
        }
    }

    /// Uses the hop limit 255, which neighbour discovery requires (RFC 4861, 7.1).
    #[inline(always)]
    fn write_header<P: Packet>(
        packet: &mut P,
        protocol: u8,
        length: u16,
        source: &Self,
        destination: &Self,
    ) -> Result<(), AccessError> {
        let l = length.to_be_bytes();
        packet.store(L3, &[0x60, 0, 0, 0, l[0], l[1], protocol, 255])?;
        packet.store_ipv6_address(L3 + Self::SOURCE, source)?;
        packet.store_ipv6_address(L3 + Self::DESTINATION, destination)
    }

    #[inline(always)]
    fn swap_addresses<P: Packet>(
        packet: &mut P,
        source: &Self,
        destination: &Self,
    ) -> Result<(), AccessError> {
        packet.store_ipv6_address(L3 + Self::SOURCE, destination)?;
        packet.store_ipv6_address(L3 + Self::DESTINATION, source)
    }

    #[inline(always)]
    fn replace_sum<P: Packet>(
        packet: &mut P,
        field: usize,
        from: &Self,
        to: &Self,
        udp: bool,
    ) -> Result<(), AccessError> {
        packet.replace_l4_ipv6_address(field, from, to, udp)
    }

    #[inline(always)]
    fn replace<P: Packet>(packet: &mut P, offset: usize, _from: &Self, to: &Self) -> Result<(), AccessError> {
        packet.replace_ipv6_address(L3 + offset, to)
    }

    #[inline(always)]
    fn replace_quoted<P: Packet>(
        packet: &mut P,
        icmp_checksum: usize,
        start: usize,
        offset: usize,
        from: &Self,
        to: &Self,
    ) -> Result<(), AccessError> {
        packet.replace_l4_data(icmp_checksum, from, to)?;
        packet.store_ipv6_address(start + offset, to)
    }
}

#[cfg(test)]
mod tests {
    extern crate std;
    use super::*;
    use crate::packet::memory::MemoryPacket;
    use crate::parse;
    use std::vec::Vec;

    fn frame(next: u8, rest: &[u8]) -> MemoryPacket {
        let mut b = std::vec![0_u8; 54];
        b[12..14].copy_from_slice(&[0x86, 0xdd]);
        b[14] = 0x60;
        b[18..20].copy_from_slice(&(rest.len() as u16).to_be_bytes());
        b[20] = next;
        b.extend_from_slice(rest);
        MemoryPacket(b)
    }

    fn chain(parts: &[&[u8]]) -> Vec<u8> {
        parts.concat()
    }

    #[test]
    fn ports_are_found_behind_extension_headers() {
        let udp = [0, 7, 0, 9, 0, 8, 0, 0];
        let options = [UDP, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        let hop = [DESTINATION_OPTIONS, 0, 0, 0, 0, 0, 0, 0];
        let headers = parse::ip::<Address, _>(&frame(HOP_BY_HOP, &chain(&[&hop, &options, &udp]))).unwrap();
        assert_eq!((headers.protocol, headers.l4), (UDP, 54 + 24));
        assert_eq!(headers.tuple.destination_port_be, 9_u16.to_be());
    }

    #[test]
    fn classifies_fragments() {
        let udp = [0, 7, 0, 9, 0, 8, 0, 0];
        let form = |next, field: u16| {
            let [high, low] = field.to_be_bytes();
            let fragment = [next, 0, high, low, 1, 2, 3, 4];
            let headers = parse::ip::<Address, _>(&frame(FRAGMENT, &chain(&[&fragment, &udp, &udp, &udp])));
            let headers = headers.unwrap();
            assert_eq!(headers.datagram, u32::from_ne_bytes([1, 2, 3, 4]));
            headers.form
        };
        assert_eq!(form(UDP, 0), FORM_UNFRAGMENTED);
        assert_eq!(form(UDP, 1), FORM_FIRST_FRAGMENT);
        assert_eq!(form(UDP, 8), FORM_LATER_FRAGMENT);
        assert_eq!(form(TCP, 8), FORM_OVERLAPPING);
        assert_eq!(form(TCP, 24), FORM_LATER_FRAGMENT);
    }

    #[test]
    fn ports_beyond_first_fragment_are_ignored() {
        let fragment = [DESTINATION_OPTIONS, 0, 0, 1, 1, 2, 3, 4];
        let options = |next| [next, 0, 0, 0, 0, 0, 0, 0];
        let udp = [0, 7, 0, 9, 0, 8, 0, 0];
        let rest = chain(&[&fragment, &options(DESTINATION_OPTIONS), &options(UDP), &udp]);
        for (length, is_read) in [(16, false), (24, false), (32, true)] {
            let mut frame = frame(FRAGMENT, &rest);
            frame.0[19] = length;
            assert_eq!(parse::ip::<Address, _>(&frame).is_some(), is_read, "{length}");
        }
    }

    #[test]
    fn extension_header_chain_is_bounded() {
        let hop = [HOP_BY_HOP, 0, 0, 0, 0, 0, 0, 0];
        let rest = chain(&[&hop, &hop, &hop, &hop, &hop, &hop]);
        assert_eq!(parse::ip::<Address, _>(&frame(HOP_BY_HOP, &rest)), None);
        let long = [UDP, 255, 0, 0, 0, 0, 0, 0];
        assert_eq!(parse::ip::<Address, _>(&frame(HOP_BY_HOP, &long)), None);
    }

    #[test]
    fn ipv4_mapped_addresses_are_invalid_in_packets() {
        assert!(Address::v4(0x0100_000a).is_host_local());
        let address = |last: u32| Address {
            words_be: [0, 0, 0, last.to_be()],
        };
        assert!(address(0).is_host_local() && address(1).is_host_local() && !address(2).is_host_local());
    }
}
