//! Merges consecutive segments of a TCP stream into one large packet, so that the kernel's stack runs once
//! for all of them. The stream may be inside VXLAN. Other packets pass unchanged, and all keep their order.

use super::packet::{
    ACK, IPV4_LEN, IPV6_LEN, Layout, PROTOCOL_UDP, PSH, TCP_CHECKSUM, TCP_FLAGS, TCP_SEQUENCE, UDP_LEN,
    get_u16, get_u32, set_u16, sum,
};
use super::virtio::{GSO_TCPV4, GSO_TCPV6, GSO_UDP_TUNNEL_IPV4, Header};

/// The offset of the inner IP header, after the headers of IPv4, UDP, VXLAN and Ethernet.
const INNER_IP: usize = IPV4_LEN + UDP_LEN + 8 + 14;
/// The max length of all headers: with IPv6, and the longest TCP header.
const MAX_HEADERS_LEN: usize = INNER_IP + IPV6_LEN + 60;
/// The length of the empty IP options in a merged VXLAN packet. Linux rejects a UDP header before offset 34,
/// because it counts an Ethernet header even on a TUN device (`virtio_net_hdr_tnl_to_skb`).
const PADDING: usize = 16;
const MAX_MERGED_LEN: usize = u16::MAX as usize - PADDING;
const DONT_FRAGMENT: u16 = 0x4000;

#[derive(Default)]
pub struct Merger {
    /// The first segment of the pending packet.
    first: Option<Segment>,
    /// `PADDING` spare bytes, the first segment, and the payloads of the following segments.
    buffer: Vec<u8>,
}

/// A TCP segment that may be merged.
struct Segment {
    layout: Layout,
    /// The headers, with zeros in the fields that differ between consecutive segments.
    shared_headers: [u8; MAX_HEADERS_LEN],
    sequence: u32,
    payload_len: usize,
}

impl Merger {
    /// Adds a packet, and calls `emit` with the packets that are now complete.
    pub fn push(&mut self, packet: &[u8], mut emit: impl FnMut(&Header, &[u8])) {
        let Some(segment) = Segment::parse(packet) else {
            self.flush(&mut emit);
            emit(&Header::default(), packet);
            return;
        };
        let Layout { tcp, payload, .. } = segment.layout;
        let push_flag = packet[tcp + TCP_FLAGS] & PSH;
        let mut is_last = push_flag != 0;
        match &self.first {
            Some(first) if first.is_continued_by(&segment, self.buffer.len() - PADDING) => {
                is_last |= segment.payload_len < first.payload_len;
                self.buffer.extend_from_slice(&packet[payload..]);
                self.buffer[PADDING + tcp + TCP_FLAGS] |= push_flag;
            }
            _ => {
                self.flush(&mut emit);
                self.buffer.resize(PADDING, 0);
                self.buffer.extend_from_slice(packet);
                self.first = Some(segment);
            }
        }
        if is_last {
            self.flush(emit);
        }
    }

    /// Calls `emit` with the pending packet, if there is one.
    pub fn flush(&mut self, mut emit: impl FnMut(&Header, &[u8])) {
        let Some(first) = self.first.take() else {
            return;
        };
        if self.buffer.len() == PADDING + first.layout.payload + first.payload_len {
            emit(&Header::default(), &self.buffer[PADDING..]);
            return;
        }
        let mut layout = first.layout;
        let mut gso_type = if layout.is_ipv6 { GSO_TCPV6 } else { GSO_TCPV4 };
        let packet = if layout.outer_udp.is_some() {
            gso_type |= GSO_UDP_TUNNEL_IPV4;
            layout = pad_outer_header(&mut self.buffer, layout);
            &mut self.buffer[..]
        } else {
            &mut self.buffer[PADDING..]
        };
        layout.set_lengths(packet);
        let pseudo_header = layout.pseudo_header_sum(packet);
        set_u16(packet, layout.tcp + TCP_CHECKSUM, pseudo_header);
        let header = Header {
            needs_checksum: true,
            gso_type,
            headers_len: layout.payload,
            gso_size: first.payload_len,
            checksum_start: layout.tcp,
            checksum_offset: TCP_CHECKSUM,
            outer_udp: layout.outer_udp.unwrap_or(0),
            inner_ip: layout.ip,
        };
        emit(&header, packet);
    }
}

/// Turns the spare bytes at the start of `buffer` into options of the outer IP header.
fn pad_outer_header(buffer: &mut [u8], layout: Layout) -> Layout {
    let udp = IPV4_LEN + PADDING;
    buffer.copy_within(PADDING..udp, 0);
    buffer[IPV4_LEN..udp].fill(0);
    buffer[0] = 0x40 | (udp / 4) as u8;
    Layout {
        outer_udp: Some(udp),
        ip: layout.ip + PADDING,
        tcp: layout.tcp + PADDING,
        payload: layout.payload + PADDING,
        ..layout
    }
}

impl Segment {
    /// Verifies all lengths and checksums, because the kernel sees only those of the merged packet.
    fn parse(packet: &[u8]) -> Option<Self> {
        let layout = if is_vxlan(packet) {
            Layout::new(packet, Some(IPV4_LEN), INNER_IP, None)?
        } else {
            Layout::new(packet, None, 0, None)?
        };
        let Layout { ip, tcp, payload, .. } = layout;
        let is_ip_valid = if layout.is_ipv6 {
            ip + IPV6_LEN + usize::from(get_u16(packet, ip + 4)) == packet.len()
        } else {
            // Merging loses the IP IDs. They have no meaning only if DF is set (RFC 6864).
            is_plain_ipv4(&packet[ip..]) && get_u16(packet, ip + 6) == DONT_FRAGMENT
        };
        let is_data = payload < packet.len() && packet[tcp + TCP_FLAGS] & !PSH == ACK;
        if !is_ip_valid
            || !is_data
            || sum(&packet[tcp..], usize::from(layout.pseudo_header_sum(packet))) != u16::MAX
        {
            return None;
        }
        Some(Self {
            layout,
            shared_headers: shared_headers(&packet[..payload], &layout),
            sequence: get_u32(packet, tcp + TCP_SEQUENCE),
            payload_len: packet.len() - payload,
        })
    }

    /// Whether `next` may be appended to the packet of `length` bytes that starts with this segment.
    fn is_continued_by(&self, next: &Segment, length: usize) -> bool {
        next.sequence == self.sequence.wrapping_add((length - self.layout.payload) as u32)
            && next.payload_len <= self.payload_len
            && length + next.payload_len <= MAX_MERGED_LEN
            && next.shared_headers == self.shared_headers
    }
}

fn shared_headers(headers: &[u8], layout: &Layout) -> [u8; MAX_HEADERS_LEN] {
    let mut shared = [0; MAX_HEADERS_LEN];
    shared[..headers.len()].copy_from_slice(headers);
    // Clear the lengths, IDs and checksums.
    for ip in layout.ipv4_headers() {
        shared[ip + 2..ip + 6].fill(0);
        set_u16(&mut shared, ip + 10, 0);
    }
    if let Some(udp) = layout.outer_udp {
        set_u16(&mut shared, udp + 4, 0);
    }
    if layout.is_ipv6 {
        set_u16(&mut shared, layout.ip + 4, 0);
    }
    shared[layout.tcp + TCP_SEQUENCE..][..4].fill(0);
    shared[layout.tcp + TCP_FLAGS] &= !PSH;
    set_u16(&mut shared, layout.tcp + TCP_CHECKSUM, 0);
    shared
}

/// Whether `packet` is exactly one IPv4 packet without options, and with a correct header checksum.
fn is_plain_ipv4(packet: &[u8]) -> bool {
    packet.len() >= IPV4_LEN
        && packet[0] == 0x45
        && usize::from(get_u16(packet, 2)) == packet.len()
        && sum(&packet[..IPV4_LEN], 0) == u16::MAX
}

/// Whether `packet` is unfragmented VXLAN without a UDP checksum, and carries an IP packet.
fn is_vxlan(packet: &[u8]) -> bool {
    const HAS_VNI: u32 = 0x0800_0000;
    packet.len() > INNER_IP
        && packet[9] == PROTOCOL_UDP
        && is_plain_ipv4(packet)
        && get_u16(packet, 6) & !DONT_FRAGMENT == 0
        && usize::from(get_u16(packet, IPV4_LEN + 4)) == packet.len() - IPV4_LEN
        && get_u16(packet, IPV4_LEN + 6) == 0
        && get_u32(packet, IPV4_LEN + UDP_LEN) == HAS_VNI
        && matches!(
            (get_u16(packet, INNER_IP - 2), packet[INNER_IP] >> 4),
            (0x0800, 4) | (0x86dd, 6)
        )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::fixtures::{FORMS, Form, Segment, slow_sum};
    use crate::core::packet::FIN;
    use crate::core::split::split;

    fn merge(packets: &[Vec<u8>]) -> Vec<(Header, Vec<u8>)> {
        let mut merged = Vec::new();
        let mut emit = |header: &Header, packet: &[u8]| merged.push((*header, packet.to_vec()));
        let mut merger = Merger::default();
        for packet in packets {
            merger.push(packet, &mut emit);
        }
        merger.flush(&mut emit);
        merged
    }

    fn assert_unchanged(packets: &[Vec<u8>], case: &str) {
        let expected = packets.iter().map(|packet| (Header::default(), packet.clone()));
        assert_eq!(merge(packets), expected.collect::<Vec<_>>(), "{case}");
    }

    #[test]
    fn splitting_restores_the_merged_segments() {
        for form in FORMS {
            // The first packet ends at the max size, the second at PSH, and the third at a short segment.
            let segment = |number: u16| Segment {
                flags: if number == 70 { ACK | PSH } else { ACK },
                ..Segment::new(form, number, if number == 79 { 333 } else { 1000 })
            };
            let segments: Vec<_> = (0..80).map(|number| segment(number).build()).collect();
            let (original_udp, merged_udp) = if form.has_vxlan { (20, 36) } else { (0, 0) };
            let mut originals = segments.iter();
            let mut counts = Vec::new();
            for (header, packet) in merge(&segments) {
                assert_eq!(header.outer_udp, merged_udp);
                if form.has_vxlan {
                    assert_eq!((packet[0], slow_sum(&packet[..36])), (0x49, u16::MAX));
                    assert_eq!(usize::from(get_u16(&packet, 2)), packet.len());
                }
                let mut count = 0;
                split(&header, &packet, |restored| {
                    assert_eq!(restored[merged_udp..], originals.next().unwrap()[original_udp..]);
                    count += 1;
                })
                .unwrap();
                counts.push(count);
            }
            assert_eq!(counts, [65, 6, 9], "{form:?}");
        }
    }

    #[test]
    fn merges_only_consecutive_data_of_one_stream() {
        for form in FORMS {
            let first = Segment::new(form, 0, 1000).build();
            let next = Segment::new(form, 1, 1000);
            assert_eq!(merge(&[first.clone(), next.build()]).len(), 1);
            for (case, other) in [
                ("a gap", Segment::new(form, 2, 1000)),
                ("a longer segment", Segment::new(form, 1, 1001)),
                ("no data", Segment::new(form, 1, 0)),
                (
                    "FIN",
                    Segment {
                        flags: ACK | FIN,
                        ..next
                    },
                ),
                ("another port", Segment { port: 81, ..next }),
            ] {
                assert_unchanged(&[first.clone(), other.build()], case);
            }
        }
    }

    /// Covers wrong checksums and lengths, and the fields without a checksum: the VNI and the MAC addresses.
    #[test]
    fn does_not_merge_segment_with_any_changed_byte() {
        for is_ipv6 in [false, true] {
            let form = Form {
                has_vxlan: true,
                is_ipv6,
            };
            let first = Segment::new(form, 0, 1000).build();
            let next = Segment::new(form, 1, 20).build();
            for at in 0..next.len() {
                let mut changed = next.clone();
                changed[at] ^= 1;
                assert_unchanged(&[first.clone(), changed], &format!("byte {at}"));
                assert_unchanged(&[first.clone(), next[..at].to_vec()], &format!("{at} bytes"));
            }
        }
    }
}
