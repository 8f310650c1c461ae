//! Reads and writes IPv4 headers, and detects malformed ones. Chooses the type and code of ICMP errors.
//! Recognizes loopback, multicast and broadcast addresses. `bin/datapath/reject.rs` decides when an ICMP
//! error is sent.

use skep_ebpf_common::Address;

use super::{IcmpError, Ip, QuotedHeader};
use crate::checksum::{finish, sum};
use crate::headers::{
    ETHERTYPE_IPV4, FORM_FIRST_FRAGMENT, FORM_LATER_FRAGMENT, FORM_OVERLAPPING, FORM_UNFRAGMENTED, Headers,
    ICMP, ICMP_ECHO_REPLY, ICMP_ECHO_REQUEST, ICMP_PARAMETER, ICMP_TIME_EXCEEDED, ICMP_UNREACHABLE, TCP,
    Tuple, UDP,
};
use crate::packet::{AccessError, L3, Packet};

const CHECKSUM: usize = 10;

impl Ip for u32 {
    const ETHERTYPE: u16 = ETHERTYPE_IPV4;
    const HEADER: usize = 20;
    const SOURCE: usize = 12;
    const DESTINATION: usize = 16;
    const ICMP: u8 = ICMP;
    const ECHO_REQUEST: u8 = ICMP_ECHO_REQUEST;
    const ECHO_REPLY: u8 = ICMP_ECHO_REPLY;
    const ICMP_COVERS_ADDRESSES: bool = false;

    #[inline(always)]
    fn address(self) -> Address {
        Address::v4(self)
    }

    #[inline(always)]
    fn of(address: &Address) -> Self {
        address.words_be[3]
    }

    #[inline(always)]
    fn is_none(self) -> bool {
        self == 0
    }

    #[inline(always)]
    fn sum(self) -> u32 {
        let address = u32::from_be(self);
        (address >> 16) + (address & 0xffff)
    }

    #[inline(always)]
    fn digest_be(self) -> u32 {
        self
    }

    /// Matches 0.0.0.0/8 and 127.0.0.0/8 (RFC 1122, 3.2.1.3).
    #[inline(always)]
    fn is_host_local(self) -> bool {
        let first = self.to_ne_bytes()[0];
        first == 0 || first == 127
    }

    #[inline(always)]
    fn is_multicast(self) -> bool {
        self.to_ne_bytes()[0] >= 224
    }

    #[inline(always)]
    fn read<P: Packet>(packet: &P, headers: &mut Headers<Self>) -> Option<()> {
        let b: [u8; 20] = packet.load(L3).ok()?;
        let header = (b[0] & 0x0f) << 2;
        if b[0] >> 4 != 4 || header < 20 {
            return None;
        }
        let fragment = u16::from_be_bytes([b[6], b[7]]);
        let length = u16::from_be_bytes([b[2], b[3]]);
        let offset = (fragment & 0x1fff) as u32 * 8;
        if length < header as u16 || offset + length as u32 - header as u32 > u16::MAX as u32 {
            return None;
        }
        *headers = Headers {
            source_be: u32::from_ne_bytes([b[12], b[13], b[14], b[15]]),
            destination_be: u32::from_ne_bytes([b[16], b[17], b[18], b[19]]),
            length,
            datagram: u32::from(u16::from_ne_bytes([b[4], b[5]])) | u32::from(b[9]) << 16,
            protocol: b[9],
            l4: L3 as u8 + header,
            dont_fragment: (fragment & 0x4000 != 0) as u8,
            form: if offset != 0 && b[9] == TCP && offset < 20 {
                FORM_OVERLAPPING
            } else if offset != 0 {
                FORM_LATER_FRAGMENT
            } else if fragment & 0x2000 != 0 {
                FORM_FIRST_FRAGMENT
            } else {
                FORM_UNFRAGMENTED
            },
            ..Headers::default()
        };
        Some(())
    }

    #[inline(always)]
    fn is_error(icmp_type: u8) -> bool {
        matches!(icmp_type, ICMP_UNREACHABLE | ICMP_TIME_EXCEEDED | ICMP_PARAMETER)
    }

    #[inline(always)]
    fn quoted_header<P: Packet>(
        packet: &P,
        start: usize,
        response: &mut Tuple<Self>,
    ) -> Option<QuotedHeader> {
        let b: [u8; 20] = packet.load(start).ok()?;
        let header = (b[0] & 0x0f) << 2;
        let later_fragment = u16::from_be_bytes([b[6], b[7]]) & 0x1fff != 0;
        if b[0] >> 4 != 4 || header < 20 || later_fragment || !matches!(b[9], TCP | UDP) {
            return Some(QuotedHeader {
                protocol: b[9],
                header: 0,
            });
        }
        response.destination_be = u32::from_ne_bytes([b[12], b[13], b[14], b[15]]);
        response.source_be = u32::from_ne_bytes([b[16], b[17], b[18], b[19]]);
        Some(QuotedHeader {
            protocol: b[9],
            header,
        })
    }

    /// Builds a "destination unreachable" header. Its code is 3 for "port unreachable", and 4 for
    /// "fragmentation needed" (RFC 1191).
    #[inline(always)]
    fn error_header(error: IcmpError) -> [u8; 8] {
        match error {
            IcmpError::Port => [ICMP_UNREACHABLE, 3, 0, 0, 0, 0, 0, 0],
            IcmpError::TooBig(mtu) => {
                let [.., high, low] = mtu.to_be_bytes();
                [ICMP_UNREACHABLE, 4, 0, 0, 0, 0, high, low]
            }
        }
    }

    #[inline(always)]
    fn write_header<P: Packet>(
        packet: &mut P,
        protocol: u8,
        length: u16,
        source: &Self,
        destination: &Self,
    ) -> Result<(), AccessError> {
        let mut h = [0_u8; 20];
        h[0] = 0x45;
        [h[2], h[3]] = (20 + length).to_be_bytes();
        h[6] = 0x40;
        h[8] = 64;
        h[9] = protocol;
        [h[12], h[13], h[14], h[15]] = source.to_ne_bytes();
        [h[16], h[17], h[18], h[19]] = destination.to_ne_bytes();
        [h[10], h[11]] = finish(sum(&h, 0)).to_be_bytes();
        packet.store(L3, &h)
    }

    #[inline(always)]
    fn swap_addresses<P: Packet>(
        packet: &mut P,
        source: &Self,
        destination: &Self,
    ) -> Result<(), AccessError> {
        let [d0, d1, d2, d3] = destination.to_ne_bytes();
        let [s0, s1, s2, s3] = source.to_ne_bytes();
        packet.store(L3 + Self::SOURCE, &[d0, d1, d2, d3, s0, s1, s2, s3])
    }

    #[inline(always)]
    fn replace_sum<P: Packet>(
        packet: &mut P,
        field: usize,
        from: &Self,
        to: &Self,
        udp: bool,
    ) -> Result<(), AccessError> {
        packet.replace_l4_address(field, *from, *to, udp)
    }

    #[inline(always)]
    fn replace<P: Packet>(packet: &mut P, offset: usize, from: &Self, to: &Self) -> Result<(), AccessError> {
        packet.replace_l3(L3 + CHECKSUM, *from, *to)?;
        packet.store(L3 + offset, &to.to_ne_bytes())
    }

    /// Replaces the address, and updates the quoted IP header's checksum. The two changes cancel each other
    /// out, so the ICMP checksum needs no update.
    #[inline(always)]
    fn replace_quoted<P: Packet>(
        packet: &mut P,
        _icmp_checksum: usize,
        start: usize,
        offset: usize,
        from: &Self,
        to: &Self,
    ) -> Result<(), AccessError> {
        packet.replace_l3(start + CHECKSUM, *from, *to)?;
        packet.store(start + offset, &to.to_ne_bytes())
    }
}
