//! Reads the headers of a packet: Ethernet, ARP, ports, TCP flags, and the packet that an ICMP error is
//! about. The result type is in `headers.rs`. `family/ipv4.rs` and `family/ipv6.rs` parse IP headers and
//! fragments.

use crate::family::Ip;
use crate::headers::{
    FORM_ERROR, FORM_LATER_FRAGMENT, FORM_OVERLAPPING, FORM_UNFRAGMENTED, Headers, TCP, TCP_ACK, Tuple, UDP,
};
use crate::packet::{L3, Packet};

/// An Ethernet header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ethernet {
    pub destination: [u8; 6],
    pub source: [u8; 6],
    pub ethertype: u16,
}

/// Reads the Ethernet header. Returns `None` if the frame is too short.
#[inline(always)]
pub fn ethernet<P: Packet>(packet: &P) -> Option<Ethernet> {
    let b: [u8; L3] = packet.load(0).ok()?;
    Some(Ethernet {
        destination: [b[0], b[1], b[2], b[3], b[4], b[5]],
        source: [b[6], b[7], b[8], b[9], b[10], b[11]],
        ethertype: u16::from_be_bytes([b[12], b[13]]),
    })
}

/// Reads the IP packet in an Ethernet frame. Returns `None` if it is malformed or truncated.
#[inline(always)]
pub fn ip<A: Ip, P: Packet>(packet: &P) -> Option<Headers<A>> {
    let mut headers = Headers::default();
    ip_into(packet, &mut headers)?;
    Some(headers)
}

/// Like [`ip`], but writes in place to save stack.
#[inline(always)]
pub fn ip_into<A: Ip, P: Packet>(packet: &P, headers: &mut Headers<A>) -> Option<()> {
    A::read(packet, headers)?;
    headers.tuple.source_be = headers.source_be;
    headers.tuple.destination_be = headers.destination_be;
    if !matches!(headers.form, FORM_LATER_FRAGMENT | FORM_OVERLAPPING) {
        transport(packet, headers)?;
    }
    Some(())
}

#[inline(always)]
fn transport<A: Ip, P: Packet>(packet: &P, headers: &mut Headers<A>) -> Option<()> {
    let l4 = headers.l4 as usize;
    match headers.protocol {
        TCP => {
            let b: [u8; 14] = packet.load(l4).ok()?;
            set_ports(&mut headers.tuple, [b[0], b[1], b[2], b[3]]);
            headers.sequence = u32::from_be_bytes([b[4], b[5], b[6], b[7]]);
            headers.acknowledged = u32::from_be_bytes([b[8], b[9], b[10], b[11]]);
            headers.tcp_flags = b[13];
            headers.l4_header = (b[12] >> 4) << 2;
        }
        UDP => {
            set_ports(&mut headers.tuple, packet.load(l4).ok()?);
            headers.l4_header = 8;
        }
        protocol if protocol == A::ICMP => {
            let b: [u8; 8] = packet.load(l4).ok()?;
            headers.icmp_type = b[0];
            headers.l4_header = 8;
            if A::is_error(b[0]) {
                // No error needs fragments (RFC 1812, 4.3.2.3). A later one could replace the quoted packet.
                if headers.form != FORM_UNFRAGMENTED {
                    return None;
                }
                return embedded(packet, headers);
            }
        }
        _ => {}
    }
    Some(())
}

/// Parses the packet that an ICMP error quotes. If that packet has no ports, the error is treated as an
/// ordinary ICMP packet and matches no flow.
#[inline(always)]
fn embedded<A: Ip, P: Packet>(packet: &P, headers: &mut Headers<A>) -> Option<()> {
    let start = headers.l4 as usize + 8;
    let quoted_header = A::quoted_header(packet, start, &mut headers.tuple)?;
    if quoted_header.header == 0 {
        return Some(());
    }
    let b: [u8; 4] = packet.load(start + quoted_header.header as usize).ok()?;
    set_ports(&mut headers.tuple, [b[2], b[3], b[0], b[1]]);
    headers.protocol = quoted_header.protocol;
    headers.tcp_flags = TCP_ACK;
    headers.form = FORM_ERROR;
    headers.embedded_header = quoted_header.header;
    Some(())
}

#[inline(always)]
fn set_ports<A>(tuple: &mut Tuple<A>, b: [u8; 4]) {
    tuple.source_port_be = u16::from_ne_bytes([b[0], b[1]]);
    tuple.destination_port_be = u16::from_ne_bytes([b[2], b[3]]);
}

/// An ARP packet for IPv4 over Ethernet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arp {
    pub request: bool,
    pub sender_mac: [u8; 6],
    pub sender_be: u32,
    pub target_be: u32,
}

/// Reads an ARP packet. Returns `None` if it is truncated or is not for IPv4 over Ethernet.
#[inline(always)]
pub fn arp<P: Packet>(packet: &P) -> Option<Arp> {
    let b: [u8; 28] = packet.load(L3).ok()?;
    if [b[0], b[1], b[2], b[3], b[4], b[5], b[6]] != [0, 1, 8, 0, 6, 4, 0] {
        return None;
    }
    Some(Arp {
        request: b[7] == 1,
        sender_mac: [b[8], b[9], b[10], b[11], b[12], b[13]],
        sender_be: u32::from_ne_bytes([b[14], b[15], b[16], b[17]]),
        target_be: u32::from_ne_bytes([b[24], b[25], b[26], b[27]]),
    })
}
