//! The parsed headers of an IP packet, and the IP protocol numbers. Also decides which packets can open a
//! connection. `parse.rs` reads the headers from the packet.

use skep_ebpf_common::flow_state::Segment;
pub use skep_ebpf_common::flow_state::{TCP, TCP_ACK, TCP_FIN, TCP_RST, TCP_SYN};

use crate::packet::L3;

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

/// Addresses and ports, all in network order. Ports are 0 where there are none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Tuple<A = u32> {
    pub source_be: A,
    pub destination_be: A,
    pub source_port_be: u16,
    pub destination_port_be: u16,
}

impl<A> Tuple<A> {
    /// The tuple of a reply to this packet.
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

/// `Headers::form`: an unfragmented packet that is not an ICMP error about a flow.
pub const FORM_UNFRAGMENTED: u8 = 0;
/// `Headers::form`: first fragment; it has the ports.
pub const FORM_FIRST_FRAGMENT: u8 = 1;
/// `Headers::form`: later fragment; `tuple` has no ports.
pub const FORM_LATER_FRAGMENT: u8 = 2;
/// `Headers::form`: an ICMP error about a flow. `protocol` is the protocol of the packet that the error
/// quotes. `tuple` is that packet's tuple with source and destination swapped, so the tuple has the same
/// direction as the error itself.
pub const FORM_ERROR: u8 = 3;
/// `Headers::form`: a later fragment that would overwrite the transport header in the first fragment (RFC
/// 1858).
pub const FORM_OVERLAPPING: u8 = 4;

/// The parsed headers of an IP packet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Headers<A = u32> {
    /// The tuple for the flow lookup. See [`FORM_ERROR`].
    pub tuple: Tuple<A>,
    /// The source and destination in the packet's IP header. For an ICMP error, they can differ from `tuple`.
    pub source_be: A,
    pub destination_be: A,
    /// The datagram's ID. See `FragmentKey`.
    pub datagram: u32,
    /// TCP: sequence and acknowledgement number.
    pub sequence: u32,
    pub acknowledged: u32,
    /// The length of the IP packet in bytes, according to its header.
    pub length: u16,
    /// The flow's protocol. See [`FORM_ERROR`].
    pub protocol: u8,
    pub tcp_flags: u8,
    pub icmp_type: u8,
    pub form: u8,
    /// Offset of the transport header in the frame.
    pub l4: u8,
    /// Nonzero if the packet must not be fragmented on its way.
    pub dont_fragment: u8,
    /// Length of the transport header; 0 where unknown.
    pub l4_header: u8,
    /// The length of the IP header that an ICMP error quotes.
    pub embedded_header: u8,
}

impl<A> Headers<A> {
    /// Whether this packet can open a flow.
    #[inline(always)]
    pub fn opens(&self) -> bool {
        match self.protocol {
            TCP => self.tcp_flags & (TCP_SYN | TCP_ACK) == TCP_SYN && self.form != FORM_ERROR,
            UDP => self.form != FORM_ERROR,
            _ => false,
        }
    }

    /// The TCP fields that affect the flow's state.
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

    /// Whether the packet is a SYN-ACK.
    #[inline(always)]
    pub fn accepts(&self) -> bool {
        let both = TCP_SYN | TCP_ACK;
        self.protocol == TCP && self.tcp_flags & both == both && self.form != FORM_ERROR
    }

    /// Whether the packet means "connection refused". A reset for a SYN has the sequence number 0 (RFC 9293,
    /// 3.10.7.1).
    #[inline(always)]
    pub fn refuses(&self) -> bool {
        let both = TCP_RST | TCP_ACK;
        self.protocol == TCP && self.tcp_flags & both == both && self.sequence == 0 && self.form != FORM_ERROR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reply_to_first_packet_is_a_refusal() {
        let reset = |tcp_flags, sequence| Headers::<u32> {
            protocol: TCP,
            tcp_flags,
            sequence,
            ..Headers::default()
        };
        assert!(reset(TCP_RST | TCP_ACK, 0).refuses());
        // A connection that is reset, and its remaining packets.
        assert!(!reset(TCP_RST | TCP_ACK, 4711).refuses());
        assert!(!reset(TCP_RST, 0).refuses());
        assert!(!reset(TCP_SYN | TCP_ACK, 0).refuses());
    }
}
