//! The common interface for IPv4 and IPv6 packets, which differ in headers, ICMP and checksums. The code is in `family/ipv4.rs` and
//! `family/ipv6.rs`. See `bin/datapath/family.rs` for what differs in tables and routes.

mod ipv4;
mod ipv6;

use skep_ebpf_common::Address;

use crate::headers::{Headers, Tuple};
use crate::packet::{Packet, Refused};

/// The IP header that an ICMP error quotes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cause {
    pub protocol: u8,
    /// Its length; 0: ports do not follow it.
    pub header: u8,
}

/// What an ICMP error of ours says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Complaint {
    /// Nobody is there.
    Port,
    /// The largest IP packet that fits, in bytes.
    TooBig(u32),
}

/// An address in network order: `u32` is IPv4, [`Address`] is IPv6. What the methods cannot do leaves a packet half changed. They take
/// references because the kernel's stack is short.
pub trait Ip: Copy + Default + PartialEq {
    const ETHERTYPE: u16;
    /// Length of an IP header without options.
    const HEADER: usize;
    /// Where the addresses are in it.
    const SOURCE: usize;
    const DESTINATION: usize;
    /// Protocol number of ICMP, and its types.
    const ICMP: u8;
    const ECHO_REQUEST: u8;
    const ECHO_REPLY: u8;
    /// Its checksum covers the addresses, as those of TCP and UDP do.
    const ICMP_COVERS_ADDRESSES: bool;

    /// As tables have it, and back.
    fn address(self) -> Address;
    fn of(address: &Address) -> Self;
    fn is_none(self) -> bool;
    /// Ones' complement sum of its words, not folded.
    fn sum(self) -> u32;
    /// 32 bits that stand for it in hashes, on every node the same.
    fn digest_be(self) -> u32;
    /// Does it mean "this host", and nothing to another?
    fn is_of_one_host(self) -> bool;
    /// Multicast or broadcast.
    fn is_of_many(self) -> bool;

    /// Reads the headers of a frame up to the transport header. `None`: malformed or cut off.
    fn read<P: Packet>(packet: &P, headers: &mut Headers<Self>) -> Option<()>;
    fn is_error(icmp_type: u8) -> bool;
    /// Reads the IP header that an ICMP error quotes, and gives `answer` the addresses of a packet that goes the other way. `None`: cut off.
    fn cause<P: Packet>(packet: &P, start: usize, answer: &mut Tuple<Self>) -> Option<Cause>;
    /// ICMP header of an error, without its checksum.
    fn complain(complaint: Complaint) -> [u8; 8];
    /// Writes an IP header without options, for `length` bytes that follow it.
    fn write_header<P: Packet>(
        packet: &mut P,
        protocol: u8,
        length: u16,
        source: &Self,
        destination: &Self,
    ) -> Result<(), Refused>;

    /// Makes a packet go back where it came from. No sum over both addresses changes.
    fn turn<P: Packet>(packet: &mut P, source: &Self, destination: &Self) -> Result<(), Refused>;
    /// Updates a transport checksum for an address that changes.
    fn replace_sum<P: Packet>(
        packet: &mut P,
        field: usize,
        from: &Self,
        to: &Self,
        udp: bool,
    ) -> Result<(), Refused>;
    /// Replaces an address at this offset of the packet's own IP header; the transport checksum is the caller's.
    fn replace<P: Packet>(packet: &mut P, offset: usize, from: &Self, to: &Self) -> Result<(), Refused>;
    /// Replaces an address at this offset of the IP header that an ICMP error quotes at `start`.
    fn replace_quoted<P: Packet>(
        packet: &mut P,
        icmp_checksum: usize,
        start: usize,
        offset: usize,
        from: &Self,
        to: &Self,
    ) -> Result<(), Refused>;
}
