//! Reads the headers of a packet: Ethernet, ARP, ports, TCP flags, and the packet that an ICMP error is about. Decides which
//! packets can open a connection. IP headers and fragments: `family/ipv4.rs`, `family/ipv6.rs`.

use skep_ebpf_common::state::Segment;
pub use skep_ebpf_common::state::{TCP, TCP_ACK, TCP_FIN, TCP_RST, TCP_SYN};

use crate::family::Ip;
use crate::packet::{L3, Packet};

pub const ETHERTYPE_IPV4: u16 = 0x0800;
pub const ETHERTYPE_ARP: u16 = 0x0806;
pub const ETHERTYPE_IPV6: u16 = 0x86dd;

pub const ICMP: u8 = 1;
pub const ICMPV6: u8 = 58;
pub const UDP: u8 = 17;

pub const ICMP_ECHO_REPLY: u8 = 0;
pub const ICMP_UNREACHABLE: u8 = 3;
pub const ICMP_ECHO_REQUEST: u8 = 8;
pub const ICMP_TIME_EXCEEDED: u8 = 11;
pub const ICMP_PARAMETER: u8 = 12;

/// An Ethernet header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ethernet {
    pub destination: [u8; 6],
    pub source: [u8; 6],
    pub ethertype: u16,
}

/// `None`: shorter than the header.
#[inline(always)]
pub fn ethernet<P: Packet>(packet: &P) -> Option<Ethernet> {
    let b: [u8; L3] = packet.load(0).ok()?;
    Some(Ethernet {
        destination: [b[0], b[1], b[2], b[3], b[4], b[5]],
        source: [b[6], b[7], b[8], b[9], b[10], b[11]],
        ethertype: u16::from_be_bytes([b[12], b[13]]),
    })
}

/// Addresses and ports, all in network order. Ports are 0 where there are none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Tuple<A = u32> {
    pub source_be: A,
    pub destination_be: A,
    pub source_port_be: u16,
    pub destination_port_be: u16,
}

impl<A: Ip> Tuple<A> {
    /// The tuple of the packet that would answer this one.
    #[inline(always)]
    pub fn reversed(self) -> Self {
        Self {
            source_be: self.destination_be,
            destination_be: self.source_be,
            source_port_be: self.destination_port_be,
            destination_port_be: self.source_port_be,
        }
    }
}

/// `Headers::form`: TCP, UDP or an ICMP message of its own.
pub const FORM_WHOLE: u8 = 0;
/// `Headers::form`: first fragment; it has the ports.
pub const FORM_FIRST_FRAGMENT: u8 = 1;
/// `Headers::form`: later fragment; `tuple` has no ports.
pub const FORM_LATER_FRAGMENT: u8 = 2;
/// `Headers::form`: an ICMP error about a packet of a flow. `tuple` and `protocol` are what a packet of that flow would
/// have that goes in the error's own direction: the embedded tuple, reversed.
pub const FORM_ERROR: u8 = 3;
/// `Headers::form`: later fragment that would change the transport header of its first one (RFC 1858).
pub const FORM_OVERLAPPING: u8 = 4;

/// What the programs know about an IP packet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Headers<A = u32> {
    /// For flow look-up; see [`FORM_ERROR`].
    pub tuple: Tuple<A>,
    /// The packet's own addresses.
    pub source_be: A,
    pub destination_be: A,
    /// See `FragmentKey`.
    pub datagram: u32,
    /// TCP: sequence and acknowledgement number.
    pub sequence: u32,
    pub acknowledged: u32,
    /// Length of the IP packet in bytes as its header says.
    pub length: u16,
    /// Of the flow; see [`FORM_ERROR`].
    pub protocol: u8,
    pub tcp_flags: u8,
    pub icmp_type: u8,
    pub form: u8,
    /// Offset of the transport header in the frame.
    pub l4: u8,
    /// The sender forbids fragments.
    pub dont_fragment: u8,
    /// Length of the transport header; 0 where unknown.
    pub l4_header: u8,
    /// Of an ICMP error: length of the embedded IP header.
    pub embedded_header: u8,
}

impl<A: Ip> Headers<A> {
    /// Can this packet open a flow?
    #[inline(always)]
    pub fn opens(&self) -> bool {
        match self.protocol {
            TCP => self.tcp_flags & (TCP_SYN | TCP_ACK) == TCP_SYN && self.form != FORM_ERROR,
            UDP => self.form != FORM_ERROR,
            _ => false,
        }
    }

    /// What a TCP packet means for the state of its flow.
    #[inline(always)]
    pub fn segment(&self) -> Segment {
        let headers = usize::from(self.l4) + usize::from(self.l4_header);
        Segment {
            flags: self.tcp_flags,
            has_data: L3 + usize::from(self.length) > headers,
            sequence: self.sequence,
            acknowledged: self.acknowledged,
        }
    }

    /// Does this packet answer the first of a TCP flow?
    #[inline(always)]
    pub fn accepts(&self) -> bool {
        let both = TCP_SYN | TCP_ACK;
        self.protocol == TCP && self.tcp_flags & both == both && self.form != FORM_ERROR
    }

    /// Does it say that nobody listens? Only the answer to a first packet has no sequence number to go on from (RFC 9293, 3.10.7.1).
    #[inline(always)]
    pub fn refuses(&self) -> bool {
        let both = TCP_RST | TCP_ACK;
        self.protocol == TCP && self.tcp_flags & both == both && self.sequence == 0 && self.form != FORM_ERROR
    }
}

/// Reads the IP packet in an Ethernet frame. `None`: malformed or cut off.
#[inline(always)]
pub fn ip<A: Ip, P: Packet>(packet: &P) -> Option<Headers<A>> {
    let mut headers = Headers::default();
    ip_into(packet, &mut headers)?;
    Some(headers)
}

/// The same where there is little room to move things about.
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
                return embedded(packet, headers);
            }
        }
        _ => {}
    }
    Some(())
}

/// An error whose embedded packet has no ports is an ordinary ICMP packet: no flow will match it.
#[inline(always)]
fn embedded<A: Ip, P: Packet>(packet: &P, headers: &mut Headers<A>) -> Option<()> {
    let start = headers.l4 as usize + 8;
    let cause = A::cause(packet, start, &mut headers.tuple)?;
    if cause.header == 0 {
        return Some(());
    }
    let b: [u8; 4] = packet.load(start + cause.header as usize).ok()?;
    set_ports(&mut headers.tuple, [b[2], b[3], b[0], b[1]]);
    headers.protocol = cause.protocol;
    headers.tcp_flags = TCP_ACK;
    headers.form = FORM_ERROR;
    headers.embedded_header = cause.header;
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

/// `None`: not ARP for IPv4 over Ethernet, or cut off.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_answer_to_a_first_packet_refuses() {
        let reset = |tcp_flags, sequence| Headers::<u32> {
            protocol: TCP,
            tcp_flags,
            sequence,
            ..Headers::default()
        };
        assert!(reset(TCP_RST | TCP_ACK, 0).refuses());
        // A connection that is cut, and its remains.
        assert!(!reset(TCP_RST | TCP_ACK, 4711).refuses());
        assert!(!reset(TCP_RST, 0).refuses());
        assert!(!reset(TCP_SYN | TCP_ACK, 0).refuses());
    }
}
