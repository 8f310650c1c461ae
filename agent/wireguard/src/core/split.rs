//! Does the work that the kernel leaves to a TUN device with offloads: splits a large TCP packet into
//! segments, and completes checksums. `merge.rs` does the reverse.

use super::packet::{
    CWR, FIN, Layout, PSH, TCP_CHECKSUM, TCP_FLAGS, TCP_SEQUENCE, get_u16, get_u32, set_u16, sum,
};
use super::virtio::{GSO_NONE, GSO_TCPV4, GSO_TCPV6, GSO_UDP_TUNNEL_IPV4, Header};

#[derive(Debug, thiserror::Error)]
#[error("the packet does not match its offload header: {0:?}")]
pub struct Malformed(Header);

/// Calls `emit` with each complete packet that `packet` stands for.
///
/// # Errors
/// Fails without calling `emit` if the header does not describe the packet.
pub fn split(header: &Header, packet: &[u8], mut emit: impl FnMut(&[u8])) -> Result<(), Malformed> {
    if header.gso_type != GSO_NONE {
        let layout = tcp_layout(header, packet).ok_or(Malformed(*header))?;
        split_tcp(header, &layout, packet, emit);
    } else if header.needs_checksum {
        emit(&with_checksum(header, packet).ok_or(Malformed(*header))?);
    } else {
        emit(packet);
    }
    Ok(())
}

fn with_checksum(header: &Header, packet: &[u8]) -> Option<Vec<u8>> {
    let field = header.checksum_start + header.checksum_offset;
    (field + 2 <= packet.len()).then(|| {
        let checksum = !sum(&packet[header.checksum_start..], 0);
        let mut complete = packet.to_vec();
        // In UDP, zero means that there is no checksum.
        set_u16(
            &mut complete,
            field,
            if checksum == 0 { u16::MAX } else { checksum },
        );
        complete
    })
}

fn tcp_layout(header: &Header, packet: &[u8]) -> Option<Layout> {
    let is_tcp = matches!(header.gso_type & !GSO_UDP_TUNNEL_IPV4, GSO_TCPV4 | GSO_TCPV6);
    if !is_tcp || header.gso_size == 0 {
        return None;
    }
    // A forwarded packet that a NIC has merged and verified comes without `checksum_start`.
    let tcp = header.needs_checksum.then_some(header.checksum_start);
    let layout = if header.gso_type & GSO_UDP_TUNNEL_IPV4 == 0 {
        Layout::new(packet, None, 0, tcp)
    } else {
        Layout::new(packet, Some(header.outer_udp), header.inner_ip, tcp)
    };
    layout.filter(|layout| layout.payload < packet.len())
}

fn split_tcp(header: &Header, layout: &Layout, packet: &[u8], mut emit: impl FnMut(&[u8])) {
    let tcp = layout.tcp;
    let (headers, payload) = packet.split_at(layout.payload);
    // The kernel's sum is preferred, because an IPv6 routing header changes the pseudo-header.
    let pseudo_header = if header.needs_checksum {
        get_u16(packet, tcp + TCP_CHECKSUM)
    } else {
        layout.pseudo_header_sum(packet)
    };
    // Adding the complement of the packet's length subtracts it.
    let without_length = usize::from(pseudo_header) + usize::from(!((packet.len() - tcp) as u16));
    let mut segment = Vec::with_capacity(headers.len() + header.gso_size);
    for (number, chunk) in payload.chunks(header.gso_size).enumerate() {
        let offset = number * header.gso_size;
        segment.clear();
        segment.extend_from_slice(headers);
        segment.extend_from_slice(chunk);
        for ip in layout.ipv4_headers() {
            let id = get_u16(headers, ip + 4).wrapping_add(number as u16);
            set_u16(&mut segment, ip + 4, id);
        }
        layout.set_lengths(&mut segment);

        let sequence = get_u32(headers, tcp + TCP_SEQUENCE).wrapping_add(offset as u32);
        segment[tcp + TCP_SEQUENCE..][..4].copy_from_slice(&sequence.to_be_bytes());
        if number > 0 {
            segment[tcp + TCP_FLAGS] &= !CWR;
        }
        if offset + chunk.len() < payload.len() {
            segment[tcp + TCP_FLAGS] &= !(FIN | PSH);
        }
        set_u16(&mut segment, tcp + TCP_CHECKSUM, 0);
        let checksum = !sum(&segment[tcp..], without_length + segment.len() - tcp);
        set_u16(&mut segment, tcp + TCP_CHECKSUM, checksum);
        emit(&segment);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::fixtures::{FORMS, Segment};
    use crate::core::packet::ACK;

    fn split_all(header: &Header, packet: &[u8]) -> Result<Vec<Vec<u8>>, Malformed> {
        let mut packets = Vec::new();
        split(header, packet, |packet| packets.push(packet.to_vec()))?;
        Ok(packets)
    }

    #[test]
    fn splits_large_packet_into_valid_segments() {
        for form in FORMS {
            let segment = |number: u16, length, flags| Segment {
                flags,
                ..Segment::new(form, number, length)
            };
            let expected = [
                segment(0, 1000, ACK | CWR).build(),
                segment(1, 1000, ACK).build(),
                segment(2, 333, ACK | PSH | FIN).build(),
            ];
            let large = segment(0, 2333, ACK | CWR | PSH | FIN);
            let (header, packet) = large.offloaded();
            assert_eq!(split_all(&header, &packet).unwrap(), expected, "{form:?}");

            let verified = Header {
                needs_checksum: false,
                checksum_start: 0,
                ..header
            };
            assert_eq!(
                split_all(&verified, &large.build()).unwrap(),
                expected,
                "{form:?}"
            );
        }
    }

    #[test]
    fn completes_checksum_of_small_packet() {
        for form in FORMS {
            let segment = Segment::new(form, 0, 77);
            let (mut header, packet) = segment.offloaded();
            header.gso_type = GSO_NONE;
            assert_eq!(split_all(&header, &packet).unwrap(), [segment.build()]);
            assert_eq!(split_all(&Header::default(), &packet).unwrap(), [packet]);
        }
    }

    #[test]
    fn rejects_packet_that_does_not_match_its_header() {
        for form in FORMS {
            let (header, packet) = Segment::new(form, 0, 2000).offloaded();
            for length in 0..=header.headers_len {
                split_all(&header, &packet[..length]).unwrap_err();
            }
            for wrong in [
                Header {
                    gso_size: 0,
                    ..header
                },
                Header {
                    gso_type: 5,
                    ..header
                },
                Header {
                    checksum_start: 4,
                    ..header
                },
                Header {
                    gso_type: GSO_NONE,
                    checksum_offset: 3000,
                    ..header
                },
            ] {
                split_all(&wrong, &packet).unwrap_err();
            }
        }
    }
}
