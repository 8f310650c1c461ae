//! Builds the bytes of responses: TCP resets, ARP replies, and the checksum of ICMP errors.
//! `bin/datapath/reject.rs` decides which refused packets get a response, and sends it. `family/ipv4.rs` and
//! `family/ipv6.rs` choose the type and code of ICMP errors.

use crate::checksum::{finish, pseudo, sum};
use crate::family::{IcmpError, Ip};
use crate::headers::{TCP, TCP_ACK, TCP_FIN, TCP_RST, TCP_SYN, Tuple};
use crate::parse::Arp;

/// The frame that answers an ARP request with `mac`.
#[inline(always)]
pub fn arp_reply(request: &Arp, mac: [u8; 6]) -> [u8; 42] {
    let mut f = [0_u8; 42];
    f[0..6].copy_from_slice(&request.sender_mac);
    f[6..12].copy_from_slice(&mac);
    f[12..22].copy_from_slice(&[0x08, 0x06, 0, 1, 0x08, 0, 6, 4, 0, 2]);
    f[22..28].copy_from_slice(&mac);
    f[28..32].copy_from_slice(&request.target_be.to_ne_bytes());
    f[32..38].copy_from_slice(&request.sender_mac);
    f[38..42].copy_from_slice(&request.sender_be.to_ne_bytes());
    f
}

/// A TCP reset segment.
#[derive(Debug, Clone, Copy)]
pub struct Reset {
    /// The TCP header. Its checksum field holds only the sum of the pseudo header, as checksum offload
    /// expects.
    pub tcp: [u8; 20],
    /// The value that completes the TCP checksum if the checksum is not offloaded. The kernel adds this value
    /// to the complement of the checksum field.
    pub remainder: u32,
}

/// Builds the reset for a segment. `middle` is bytes 4 to 16 of the segment's TCP header: sequence,
/// acknowledgement, offset, flags and window.
#[inline(always)]
pub fn reset<A: Ip>(refused: &Tuple<A>, middle: &[u8; 12], payload: u16) -> Reset {
    let flags = middle[9];
    let mut tcp = [0_u8; 20];
    [tcp[0], tcp[1]] = refused.destination_port_be.to_ne_bytes();
    [tcp[2], tcp[3]] = refused.source_port_be.to_ne_bytes();
    tcp[12] = 0x50;
    if flags & TCP_ACK != 0 {
        [tcp[4], tcp[5], tcp[6], tcp[7]] = [middle[4], middle[5], middle[6], middle[7]];
        tcp[13] = TCP_RST;
    } else {
        let sequence = u32::from_be_bytes([middle[0], middle[1], middle[2], middle[3]]);
        let length = u32::from(payload) + (flags & TCP_SYN != 0) as u32 + (flags & TCP_FIN != 0) as u32;
        [tcp[8], tcp[9], tcp[10], tcp[11]] = sequence.wrapping_add(length).to_be_bytes();
        tcp[13] = TCP_RST | TCP_ACK;
    }
    let header = u32::from(!finish(sum(&tcp, 0)));
    let half = u32::from(!finish(pseudo(
        refused.destination_be,
        refused.source_be,
        TCP,
        20,
    )));
    [tcp[16], tcp[17]] = (half as u16).to_be_bytes();
    // `half` is the sum of the pseudo header, and `header` is the sum of the TCP header. Without offload, the
    // kernel sets the checksum field to `!(!field + remainder)`. The field holds `half`, and the result must
    // be `!(half + header)`. In ones' complement, `!half` is `-half`, so the remainder must contain `half`
    // twice.
    Reset {
        tcp,
        remainder: half + half + header,
    }
}

/// Builds the header of an ICMP error. `embedded_sum` and `embedded_length` describe the quoted packet.
#[inline(always)]
pub fn icmp_error<A: Ip>(
    error: IcmpError,
    source: A,
    destination: A,
    embedded_sum: u32,
    embedded_length: u16,
) -> [u8; 8] {
    let mut icmp = A::error_header(error);
    let start = if A::ICMP_COVERS_ADDRESSES {
        embedded_sum + pseudo(source, destination, A::ICMP, 8 + embedded_length)
    } else {
        embedded_sum
    };
    [icmp[2], icmp[3]] = finish(sum(&icmp, start)).to_be_bytes();
    icmp
}

#[cfg(test)]
mod tests {
    extern crate std;
    use super::*;
    use crate::checksum::fold;
    use crate::packet::memory::MemoryPacket;
    use crate::parse;
    use proptest::prelude::*;
    use skep_ebpf_common::Address;

    proptest! {
        #[test]
        fn a_reset_is_valid_with_and_without_offload(source: [u32; 4], destination: [u32; 4], ports: (u16, u16), mut middle: [u8; 12], payload in 0_u16..1400) {
            middle[9] &= !TCP_RST;
            let source = Address { words_be: source };
            let destination = Address { words_be: destination };
            let refused = Tuple { source_be: source, destination_be: destination, source_port_be: ports.0, destination_port_be: ports.1 };
            let reset = reset(&refused, &middle, payload);
            let pseudo = pseudo(destination, source, TCP, 20);
            // Offloaded: the device stores the complement of the sum from the TCP header on, field included.
            let mut offloaded = reset.tcp;
            let completed = finish(sum(&offloaded, 0));
            [offloaded[16], offloaded[17]] = completed.to_be_bytes();
            prop_assert_eq!(fold(sum(&offloaded, pseudo)), 0xffff);
            // Not offloaded: bpf_l4_csum_replace(field, 0, remainder, 0).
            let mut plain = reset.tcp;
            let field = u16::from_be_bytes([plain[16], plain[17]]);
            let replaced = finish(reset.remainder + u32::from(!field));
            [plain[16], plain[17]] = replaced.to_be_bytes();
            prop_assert_eq!(fold(sum(&plain, pseudo)), 0xffff);
        }

        #[test]
        fn an_icmp_error_is_valid(source: [u32; 4], destination: [u32; 4], mtu: u32, embedded: [u8; 48]) {
            let quoted = sum(&embedded, 0);
            let error = icmp_error(IcmpError::TooBig(mtu), source[0], destination[0], quoted, 48);
            prop_assert_eq!(fold(sum(&error, quoted)), 0xffff);
            prop_assert_eq!(&error[6..], &mtu.to_be_bytes()[2..]);
            let source = Address { words_be: source };
            let destination = Address { words_be: destination };
            let error = icmp_error(IcmpError::TooBig(mtu), source, destination, quoted, 48);
            prop_assert_eq!(fold(sum(&error, quoted + pseudo(source, destination, 58, 56))), 0xffff);
            prop_assert_eq!(&error[4..], &mtu.to_be_bytes());
        }

        #[test]
        fn headers_are_read_as_written(source: [u32; 4], destination: [u32; 4]) {
            let mut packet = MemoryPacket(std::vec![0; 62]);
            u32::write_header(&mut packet, 47, 8, &source[0], &destination[0]).unwrap();
            prop_assert_eq!(fold(sum(&packet.0[14..34], 0)), 0xffff);
            let headers = parse::ip::<u32, _>(&packet).unwrap();
            prop_assert_eq!((headers.source_be, headers.destination_be, headers.length), (source[0], destination[0], 28));
            let source = Address { words_be: source };
            let destination = Address { words_be: destination };
            Address::write_header(&mut packet, 47, 8, &source, &destination).unwrap();
            let headers = parse::ip::<Address, _>(&packet).unwrap();
            prop_assert_eq!((headers.source_be, headers.destination_be, headers.length), (source, destination, 48));
        }
    }

    #[test]
    fn a_syn_is_acknowledged_and_an_ack_is_echoed() {
        let refused = Tuple {
            source_be: 1_u32,
            destination_be: 2,
            source_port_be: 3,
            destination_port_be: 4,
        };
        let syn = [0, 0, 0, 9, 0, 0, 0, 0, 0x50, TCP_SYN, 0, 0];
        let response = reset(&refused, &syn, 0).tcp;
        assert_eq!(
            (&response[8..12], response[13]),
            (&[0, 0, 0, 10][..], TCP_RST | TCP_ACK)
        );
        let ack = [0, 0, 0, 9, 0, 0, 0, 77, 0x50, TCP_ACK, 0, 0];
        let response = reset(&refused, &ack, 100).tcp;
        assert_eq!((&response[4..8], response[13]), (&[0, 0, 0, 77][..], TCP_RST));
    }

    #[test]
    fn arp_reply_is_addressed_to_requester() {
        let request = Arp {
            request: true,
            sender_mac: [2; 6],
            sender_be: 7,
            target_be: 9,
        };
        let frame = arp_reply(&request, [4; 6]);
        assert_eq!(&frame[0..6], &[2; 6]);
        assert_eq!(&frame[20..28], &[0, 2, 4, 4, 4, 4, 4, 4]);
        assert_eq!(frame[28..32], 9_u32.to_ne_bytes());
        assert_eq!(frame[38..42], 7_u32.to_ne_bytes());
    }
}
