//! The header that precedes each packet on a TUN device, and describes the packet's offloads. Linux calls it
//! `virtio_net_hdr_v1_hash_tunnel`. Kernels before 6.17 use its first ten bytes, and skip the rest.

/// The length of the encoded header, in bytes.
pub const HEADER_LEN: usize = 24;

pub const GSO_NONE: u8 = 0;
pub const GSO_TCPV4: u8 = 1;
pub const GSO_TCPV6: u8 = 4;
/// A flag in `gso_type`: the TCP packet is inside a UDP tunnel over IPv4.
pub const GSO_UDP_TUNNEL_IPV4: u8 = 0x20;

const FLAG_NEEDS_CHECKSUM: u8 = 1;

/// The default describes a complete packet. Offsets count from the start of the packet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Header {
    /// Whether the checksum field holds only the sum of the pseudo-header.
    pub needs_checksum: bool,
    pub gso_type: u8,
    /// The length of all headers of the packet. It is only a hint.
    pub headers_len: usize,
    /// The length of each segment's payload. The last one may be shorter.
    pub gso_size: usize,
    /// The offset of the data that the checksum covers.
    pub checksum_start: usize,
    /// The offset of the checksum field from `checksum_start`.
    pub checksum_offset: usize,
    /// The offset of a tunnel's UDP header.
    pub outer_udp: usize,
    /// The offset of the IP header inside a tunnel.
    pub inner_ip: usize,
}

impl Header {
    pub fn decode(bytes: &[u8; HEADER_LEN]) -> Self {
        let field = |at: usize| usize::from(u16::from_le_bytes([bytes[at], bytes[at + 1]]));
        Self {
            needs_checksum: bytes[0] & FLAG_NEEDS_CHECKSUM != 0,
            gso_type: bytes[1],
            headers_len: field(2),
            gso_size: field(4),
            checksum_start: field(6),
            checksum_offset: field(8),
            outer_udp: field(20),
            inner_ip: field(22),
        }
    }

    pub fn encode(&self) -> [u8; HEADER_LEN] {
        let mut bytes = [0; HEADER_LEN];
        if self.needs_checksum {
            bytes[0] = FLAG_NEEDS_CHECKSUM;
        }
        bytes[1] = self.gso_type;
        for (at, value) in [
            (2, self.headers_len),
            (4, self.gso_size),
            (6, self.checksum_start),
            (8, self.checksum_offset),
            (20, self.outer_udp),
            (22, self.inner_ip),
        ] {
            bytes[at..at + 2].copy_from_slice(&(value as u16).to_le_bytes());
        }
        bytes
    }
}
