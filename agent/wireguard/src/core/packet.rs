//! The fields and checksums of IP and TCP headers that `split.rs` and `merge.rs` share.

use std::net::Ipv4Addr;

pub const IPV4_LEN: usize = 20;
pub const IPV6_LEN: usize = 40;
pub const UDP_LEN: usize = 8;
const TCP_LEN: usize = 20;

pub const PROTOCOL_TCP: u8 = 6;
pub const PROTOCOL_UDP: u8 = 17;

/// The offsets of fields in the TCP header.
pub const TCP_SEQUENCE: usize = 4;
pub const TCP_FLAGS: usize = 13;
pub const TCP_CHECKSUM: usize = 16;

pub const FIN: u8 = 0x01;
pub const PSH: u8 = 0x08;
pub const ACK: u8 = 0x10;
pub const CWR: u8 = 0x80;

pub fn get_u16(bytes: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([bytes[at], bytes[at + 1]])
}

pub fn set_u16(bytes: &mut [u8], at: usize, value: u16) {
    bytes[at..at + 2].copy_from_slice(&value.to_be_bytes());
}

pub fn get_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

/// Returns the ones' complement sum of `bytes` and `initial` (RFC 1071). The sum of data with a correct
/// checksum is `u16::MAX`.
pub fn sum(bytes: &[u8], initial: usize) -> u16 {
    let (words, rest) = bytes.as_chunks::<4>();
    let mut last = [0; 4];
    last[..rest.len()].copy_from_slice(rest);
    // The sum does not depend on the byte order, so its bytes are swapped only once, at the end.
    let add = |total: u64, word: &[u8; 4]| total.wrapping_add(u64::from(u32::from_le_bytes(*word)));
    let total = words.iter().fold(add(0, &last), add);
    fold(u64::from(fold(total).swap_bytes()) + initial as u64)
}

fn fold(mut total: u64) -> u16 {
    while total > 0xffff {
        total = (total >> 16) + (total & 0xffff);
    }
    total as u16
}

/// The addresses and the length of an IPv4 packet.
pub struct Ipv4 {
    pub source: Ipv4Addr,
    pub destination: Ipv4Addr,
    pub length: usize,
}

impl Ipv4 {
    /// Returns `None` unless `bytes` start with a complete IPv4 packet.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let header = bytes.get(..IPV4_LEN)?;
        let length = usize::from(get_u16(header, 2));
        (header[0] >> 4 == 4 && (IPV4_LEN..=bytes.len()).contains(&length)).then(|| Self {
            source: Ipv4Addr::from(get_u32(header, 12)),
            destination: Ipv4Addr::from(get_u32(header, 16)),
            length,
        })
    }
}

/// The offsets of the headers in a TCP packet, which may be inside a UDP tunnel over IPv4.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    /// `None` without a tunnel.
    pub outer_udp: Option<usize>,
    pub ip: usize,
    pub is_ipv6: bool,
    pub tcp: usize,
    pub payload: usize,
}

impl Layout {
    /// Returns `None` if the headers overlap or exceed the packet. If `tcp` is `None`, the TCP header must
    /// follow the IP header.
    pub fn new(packet: &[u8], outer_udp: Option<usize>, ip: usize, tcp: Option<usize>) -> Option<Self> {
        let header = packet.get(ip..ip + IPV4_LEN)?;
        let (is_ipv6, ip_len, protocol) = match header[0] >> 4 {
            4 => (false, usize::from(header[0] & 0x0f) * 4, header[9]),
            6 => (true, IPV6_LEN, header[6]),
            _ => return None,
        };
        let tcp = tcp.or((protocol == PROTOCOL_TCP).then_some(ip + ip_len))?;
        let payload = tcp + usize::from(*packet.get(tcp + 12)? >> 4) * 4;
        let is_valid = outer_udp.is_none_or(|udp| udp >= IPV4_LEN && udp + UDP_LEN <= ip)
            && ip_len >= IPV4_LEN
            && tcp >= ip + ip_len
            && (tcp + TCP_LEN..=packet.len()).contains(&payload);
        is_valid.then_some(Self {
            outer_udp,
            ip,
            is_ipv6,
            tcp,
            payload,
        })
    }

    /// Returns the sum of TCP's pseudo-header.
    pub fn pseudo_header_sum(&self, packet: &[u8]) -> u16 {
        let addresses = if self.is_ipv6 { 8..IPV6_LEN } else { 12..IPV4_LEN };
        let rest = usize::from(PROTOCOL_TCP) + packet.len() - self.tcp;
        sum(&packet[self.ip..][addresses], rest)
    }

    /// Writes the packet's length into its IP and UDP headers, and updates the IPv4 checksums.
    pub fn set_lengths(&self, packet: &mut [u8]) {
        let length = packet.len();
        if let Some(udp) = self.outer_udp {
            set_ipv4_length(&mut packet[..udp], length);
            set_u16(packet, udp + 4, (length - udp) as u16);
        }
        if self.is_ipv6 {
            set_u16(packet, self.ip + 4, (length - self.ip - IPV6_LEN) as u16);
        } else {
            set_ipv4_length(&mut packet[self.ip..self.tcp], length - self.ip);
        }
    }

    /// Returns the offsets of the packet's IPv4 headers.
    pub fn ipv4_headers(&self) -> impl Iterator<Item = usize> {
        let outer = self.outer_udp.map(|_| 0);
        outer.into_iter().chain((!self.is_ipv6).then_some(self.ip))
    }
}

fn set_ipv4_length(header: &mut [u8], length: usize) {
    set_u16(header, 2, length as u16);
    set_u16(header, 10, 0);
    let checksum = !sum(header, 0);
    set_u16(header, 10, checksum);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::fixtures::slow_sum;

    #[test]
    fn sums_data_of_any_length() {
        // RFC 1071, section 3.
        assert_eq!(sum(&[0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7], 0), 0xddf2);
        let bytes: Vec<u8> = (0..=255).rev().collect();
        for length in 0..bytes.len() {
            let expected = slow_sum(&[&[0xfe, 0xdc][..], &bytes[..length]].concat());
            assert_eq!(sum(&bytes[..length], 0xfedc), expected, "{length} bytes");
        }
    }
}
