//! Builds TCP packets for tests, without the code that the tests check.

use super::virtio::Header;

#[derive(Debug, Clone, Copy)]
pub struct Form {
    pub has_vxlan: bool,
    pub is_ipv6: bool,
}

pub const FORMS: [Form; 4] = [
    Form {
        has_vxlan: false,
        is_ipv6: false,
    },
    Form {
        has_vxlan: false,
        is_ipv6: true,
    },
    Form {
        has_vxlan: true,
        is_ipv6: false,
    },
    Form {
        has_vxlan: true,
        is_ipv6: true,
    },
];

const SEGMENT_SIZE: usize = 1000;
/// The length of a TCP header with timestamps.
const TCP_LEN: usize = 32;

/// A part of a stream whose segments have `SEGMENT_SIZE` bytes. Sequence numbers and IP IDs wrap early.
#[derive(Clone, Copy)]
pub struct Segment {
    pub form: Form,
    pub number: u16,
    pub length: usize,
    pub flags: u8,
    pub port: u8,
}

impl Segment {
    pub fn new(form: Form, number: u16, length: usize) -> Self {
        Self {
            form,
            number,
            length,
            flags: 0x10,
            port: 80,
        }
    }

    pub fn build(&self) -> Vec<u8> {
        let offset = usize::from(self.number) * SEGMENT_SIZE;
        let sequence = (u32::MAX - 1500).wrapping_add(offset as u32);
        let mut tcp = vec![0x80, 0, 0, self.port];
        tcp.extend(sequence.to_be_bytes());
        tcp.extend([0, 0, 0, 9, 0x80, self.flags, 1, 0, 0, 0, 0, 0]);
        tcp.extend([1, 1, 8, 10, 0, 0, 0, 5, 0, 0, 0, 6]);
        tcp.extend((offset..offset + self.length).map(|at| (at % 251) as u8));
        let checksum = !slow_sum(&[self.pseudo_header(), tcp.clone()].concat());
        tcp[16..18].copy_from_slice(&checksum.to_be_bytes());

        let id = u16::MAX.wrapping_add(self.number);
        let (ethertype, packet) = if self.form.is_ipv6 {
            let [high, low] = (tcp.len() as u16).to_be_bytes();
            let start = vec![0x60, 0, 0, 0, high, low, 6, 64];
            ([0x86, 0xdd], [start, self.addresses(), tcp].concat())
        } else {
            ([8, 0], ipv4(&self.addresses(), 6, id, &tcp))
        };
        if !self.form.has_vxlan {
            return packet;
        }
        let [high, low] = (packet.len() as u16 + 30).to_be_bytes();
        let mut udp = vec![0x90, 0, 0x12, 0xb5, high, low, 0, 0];
        udp.extend([8, 0, 0, 0, 0, 0x10, 1, 0]);
        udp.extend([2; 12]);
        udp.extend(ethertype);
        udp.extend(packet);
        ipv4(&[240, 0, 0, 1, 240, 0, 0, 2], 17, id, &udp)
    }

    /// Returns the packet as the kernel passes it to a device that segments.
    pub fn offloaded(&self) -> (Header, Vec<u8>) {
        let mut packet = self.build();
        let tcp = packet.len() - self.length - TCP_LEN;
        packet[tcp + 16..tcp + 18].copy_from_slice(&slow_sum(&self.pseudo_header()).to_be_bytes());
        let tunnel = if self.form.has_vxlan { 0x20 } else { 0 };
        let family = if self.form.is_ipv6 { 4 } else { 1 };
        let header = Header {
            needs_checksum: true,
            gso_type: tunnel | family,
            headers_len: tcp + TCP_LEN,
            gso_size: SEGMENT_SIZE,
            checksum_start: tcp,
            checksum_offset: 16,
            outer_udp: 20,
            inner_ip: 50,
        };
        (header, packet)
    }

    fn addresses(&self) -> Vec<u8> {
        let length = if self.form.is_ipv6 { 32 } else { 8 };
        (10..10 + length).collect()
    }

    fn pseudo_header(&self) -> Vec<u8> {
        let [high, low] = ((TCP_LEN + self.length) as u16).to_be_bytes();
        [self.addresses(), vec![0, 6, high, low]].concat()
    }
}

/// Builds an IPv4 packet with DF set. `addresses` holds the source and the destination.
pub fn ipv4(addresses: &[u8], protocol: u8, id: u16, payload: &[u8]) -> Vec<u8> {
    let mut packet = vec![0x45, 0];
    packet.extend((payload.len() as u16 + 20).to_be_bytes());
    packet.extend(id.to_be_bytes());
    packet.extend([0x40, 0, 64, protocol, 0, 0]);
    packet.extend_from_slice(addresses);
    let checksum = !slow_sum(&packet);
    packet[10..12].copy_from_slice(&checksum.to_be_bytes());
    packet.extend_from_slice(payload);
    packet
}

/// The ones' complement sum, word by word.
pub fn slow_sum(bytes: &[u8]) -> u16 {
    bytes.chunks(2).fold(0_u16, |total, pair| {
        let word = u16::from_be_bytes([pair[0], pair.get(1).copied().unwrap_or(0)]);
        let (total, carry) = total.overflowing_add(word);
        total + u16::from(carry)
    })
}
