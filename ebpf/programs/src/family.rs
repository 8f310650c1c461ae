//! The common interface for IPv4 and IPv6 packets, which differ in headers, ICMP and checksums. The code is
//! in `family/ipv4.rs` and `family/ipv6.rs`. See `bin/datapath/family.rs` for what differs in tables and
//! routes.

mod ipv4;
mod ipv6;

use skep_ebpf_common::Address;

use crate::headers::{Headers, Tuple};
use crate::packet::{AccessError, Packet};

/// The IP header that an ICMP error quotes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuotedHeader {
    pub protocol: u8,
    /// The length of the quoted IP header, or 0 if no ports follow it.
    pub header: u8,
}

/// The ICMP errors that the programs send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IcmpError {
    /// Port unreachable.
    Port,
    /// Packet too big. The value is the largest IP packet that fits, in bytes.
    TooBig(u32),
}

/// An IP address in network order, with the packet operations for its family. `u32` implements it for IPv4,
/// and [`Address`] for IPv6. A failed method may leave the packet partly rewritten. The methods take
/// references, because the eBPF stack is small.
pub trait Ip: Copy + Default + PartialEq {
    const ETHERTYPE: u16;
    /// Length of an IP header without options.
    const HEADER: usize;
    /// The offsets of the addresses in the IP header.
    const SOURCE: usize;
    const DESTINATION: usize;
    /// The protocol number of ICMP. The next constants are ICMP message types.
    const ICMP: u8;
    const ECHO_REQUEST: u8;
    const ECHO_REPLY: u8;
    /// Whether the ICMP checksum includes a pseudo header, like those of TCP and UDP.
    const ICMP_COVERS_ADDRESSES: bool;

    /// Converts to the form that the maps use.
    fn address(self) -> Address;
    fn of(address: &Address) -> Self;
    fn is_none(self) -> bool;
    /// The ones' complement sum of the address's words, not folded to 16 bits.
    fn sum(self) -> u32;
    /// A 32-bit digest for hashing. It is the same on every node.
    fn digest_be(self) -> u32;
    /// Whether the address is valid only within one host, like a loopback address.
    fn is_host_local(self) -> bool;
    /// Whether this is a multicast or broadcast address.
    fn is_multicast(self) -> bool;

    /// Reads the headers of a frame up to the transport header. Returns `None` if they are malformed or
    /// truncated.
    fn read<P: Packet>(packet: &P, headers: &mut Headers<Self>) -> Option<()>;
    fn is_error(icmp_type: u8) -> bool;
    /// Parses the IP header that an ICMP error quotes. Stores its addresses in `response`, with source and
    /// destination swapped. Returns `None` if the header is truncated.
    fn quoted_header<P: Packet>(packet: &P, start: usize, response: &mut Tuple<Self>)
    -> Option<QuotedHeader>;
    /// ICMP header of an error, without its checksum.
    fn error_header(error: IcmpError) -> [u8; 8];
    /// Writes an IP header without options, for `length` bytes that follow it.
    fn write_header<P: Packet>(
        packet: &mut P,
        protocol: u8,
        length: u16,
        source: &Self,
        destination: &Self,
    ) -> Result<(), AccessError>;

    /// Swaps the source and destination addresses, which changes no checksum.
    fn swap_addresses<P: Packet>(
        packet: &mut P,
        source: &Self,
        destination: &Self,
    ) -> Result<(), AccessError>;
    /// Updates a transport checksum for an address that changes.
    fn replace_sum<P: Packet>(
        packet: &mut P,
        field: usize,
        from: &Self,
        to: &Self,
        udp: bool,
    ) -> Result<(), AccessError>;
    /// Replaces the address at `offset` in the IP header. The caller must update the transport checksum.
    fn replace<P: Packet>(packet: &mut P, offset: usize, from: &Self, to: &Self) -> Result<(), AccessError>;
    /// Replaces an address in the IP header that an ICMP error quotes. The quoted header begins at `start`,
    /// and the address is at `offset` within it.
    fn replace_quoted<P: Packet>(
        packet: &mut P,
        icmp_checksum: usize,
        start: usize,
        offset: usize,
        from: &Self,
        to: &Self,
    ) -> Result<(), AccessError>;
}
