//! Encodes and decodes the netlink messages that list and delete the kernel's conntrack entries. The layouts
//! are those of `include/uapi/linux/netfilter/nfnetlink_conntrack.h`.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};

/// Message types: the subsystem `NFNL_SUBSYS_CTNETLINK`, and `IPCTNL_MSG_CT_*`.
const MESSAGE_ENTRY: u16 = 0x100;
const MESSAGE_GET: u16 = 0x101;
const MESSAGE_DELETE: u16 = 0x102;

const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_ID: u16 = 12;
const CTA_ZONE: u16 = 18;
const CTA_FILTER: u16 = 25;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V4_DST: u16 = 2;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;
const CTA_FILTER_ORIG_FLAGS: u16 = 1;
/// `CTA_FILTER_FLAG(CTA_PROTO_NUM)` in net/netfilter/nf_internals.h.
const FILTER_BY_PROTOCOL: u32 = 1 << 3;
const NESTED: u16 = libc::NLA_F_NESTED as u16;

/// The sizes of `nlmsghdr`, `nfgenmsg` and `nlattr`.
const HEADER_SIZE: usize = 16;
const FAMILY_HEADER_SIZE: usize = 4;
const ATTRIBUTE_HEADER_SIZE: usize = 4;

/// The addresses of the packets in one direction, as they arrive at conntrack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tuple {
    pub source: SocketAddrV4,
    pub destination: SocketAddrV4,
}

/// The conntrack entry of a UDP flow over IPv4.
#[derive(Debug, Clone, Copy)]
pub struct Entry<'a> {
    pub original: Tuple,
    pub reply: Tuple,
    attributes: &'a [u8],
}

impl Entry<'_> {
    /// Builds the request that deletes this entry. The request has the entry's id, so it spares a newer entry
    /// with the same addresses.
    pub fn delete_request(&self) -> Vec<u8> {
        // A request without a tuple would delete all entries. `parse_entry` has checked that there is one.
        let identity = [CTA_TUPLE_ORIG | NESTED, CTA_ZONE, CTA_ID]
            .map(|kind| find(self.attributes, kind & !NESTED).map(|value| attribute(kind, value)));
        let identity: Vec<u8> = identity.into_iter().flatten().flatten().collect();
        message(MESSAGE_DELETE, libc::NLM_F_ACK, &identity)
    }
}

/// Builds the request for the entries of all UDP flows over IPv4.
pub fn list_request() -> Vec<u8> {
    let protocol = attribute(CTA_PROTO_NUM, &[libc::IPPROTO_UDP as u8]);
    let tuple = attribute(CTA_TUPLE_PROTO | NESTED, &protocol);
    let flags = attribute(CTA_FILTER_ORIG_FLAGS, &FILTER_BY_PROTOCOL.to_ne_bytes());
    let filter = [
        attribute(CTA_TUPLE_ORIG | NESTED, &tuple),
        attribute(CTA_FILTER | NESTED, &flags),
    ];
    message(MESSAGE_GET, libc::NLM_F_DUMP, &filter.concat())
}

/// Calls `visit` for each entry in one datagram of a response. Returns whether it was the last datagram.
///
/// # Errors
/// The kernel has refused the request, or the datagram is malformed.
pub fn read_response(mut datagram: &[u8], mut visit: impl FnMut(Entry<'_>)) -> io::Result<bool> {
    let malformed = || io::Error::new(io::ErrorKind::InvalidData, "malformed conntrack message");
    loop {
        let &[s0, s1, s2, s3, k0, k1] = datagram.first_chunk::<6>().ok_or_else(malformed)?;
        let size = u32::from_ne_bytes([s0, s1, s2, s3]) as usize;
        let body = datagram.get(HEADER_SIZE..size).ok_or_else(malformed)?;
        if u16::from_ne_bytes([k0, k1]) != MESSAGE_ENTRY {
            // Both `NLMSG_DONE` and `NLMSG_ERROR` begin with 0 or a negative errno.
            return match i32::from_ne_bytes(*body.first_chunk().ok_or_else(malformed)?) {
                0 => Ok(true),
                code => Err(io::Error::from_raw_os_error(code.saturating_neg())),
            };
        }
        visit(parse_entry(body).ok_or_else(malformed)?);
        datagram = datagram.get(size.next_multiple_of(4)..).unwrap_or_default();
        if datagram.is_empty() {
            return Ok(false);
        }
    }
}

fn parse_entry(body: &[u8]) -> Option<Entry<'_>> {
    let attributes = body.get(FAMILY_HEADER_SIZE..)?;
    Some(Entry {
        original: parse_tuple(find(attributes, CTA_TUPLE_ORIG)?)?,
        reply: parse_tuple(find(attributes, CTA_TUPLE_REPLY)?)?,
        attributes,
    })
}

fn parse_tuple(attributes: &[u8]) -> Option<Tuple> {
    let addresses = find(attributes, CTA_TUPLE_IP)?;
    let ports = find(attributes, CTA_TUPLE_PROTO)?;
    let end = |address, port| {
        let address = Ipv4Addr::from(*find(addresses, address)?.first_chunk::<4>()?);
        let port = u16::from_be_bytes(*find(ports, port)?.first_chunk()?);
        Some(SocketAddrV4::new(address, port))
    };
    Some(Tuple {
        source: end(CTA_IP_V4_SRC, CTA_PROTO_SRC_PORT)?,
        destination: end(CTA_IP_V4_DST, CTA_PROTO_DST_PORT)?,
    })
}

/// Returns the value of the first attribute of this kind.
fn find(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let &[s0, s1, k0, k1] = attributes.first_chunk::<ATTRIBUTE_HEADER_SIZE>()?;
        let size = usize::from(u16::from_ne_bytes([s0, s1]));
        let value = attributes.get(ATTRIBUTE_HEADER_SIZE..size)?;
        if u16::from_ne_bytes([k0, k1]) & libc::NLA_TYPE_MASK as u16 == kind {
            return Some(value);
        }
        attributes = attributes.get(size.next_multiple_of(4)..)?;
    }
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let size = ATTRIBUTE_HEADER_SIZE + value.len();
    let mut bytes = [&(size as u16).to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    bytes.resize(size.next_multiple_of(4), 0);
    bytes
}

fn message(kind: u16, flags: i32, attributes: &[u8]) -> Vec<u8> {
    let size = HEADER_SIZE + FAMILY_HEADER_SIZE + attributes.len();
    let mut bytes = Vec::with_capacity(size);
    bytes.extend((size as u32).to_ne_bytes());
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(((libc::NLM_F_REQUEST | flags) as u16).to_ne_bytes());
    bytes.resize(HEADER_SIZE, 0);
    bytes.extend([libc::AF_INET as u8, 0, 0, 0]);
    bytes.extend(attributes);
    bytes
}
