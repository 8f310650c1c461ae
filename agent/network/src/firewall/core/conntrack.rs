//! Encodes and decodes the netlink messages that list and delete the kernel's conntrack entries. The layouts
//! are those of `include/uapi/linux/netfilter/nfnetlink_conntrack.h`.

use std::io;
use std::net::{IpAddr, SocketAddr};

use crate::core::netlink_message::{self, attribute, find_attribute};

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
const CTA_IP_V6_SRC: u16 = 3;
const CTA_IP_V6_DST: u16 = 4;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;
const CTA_FILTER_ORIG_FLAGS: u16 = 1;
/// `CTA_FILTER_FLAG(CTA_PROTO_NUM)` in net/netfilter/nf_internals.h.
const FILTER_BY_PROTOCOL: u32 = 1 << 3;
const NESTED: u16 = libc::NLA_F_NESTED as u16;

/// The size of the `nfgenmsg` that begins the body of each message. Its first byte is the address family.
const FAMILY_HEADER_SIZE: usize = 4;

/// The addresses of the packets in one direction, as they arrive at conntrack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tuple {
    pub source: SocketAddr,
    pub destination: SocketAddr,
}

/// The conntrack entry of a UDP flow.
#[derive(Debug, Clone, Copy)]
pub struct Entry<'a> {
    pub original: Tuple,
    pub reply: Tuple,
    family: u8,
    attributes: &'a [u8],
}

impl Entry<'_> {
    /// Builds the request that deletes this entry. The request has the entry's id, so it spares a newer entry
    /// with the same addresses.
    pub fn delete_request(&self) -> Vec<u8> {
        // A request without a tuple would delete all entries. `parse_entry` has checked that there is one.
        let identity = [CTA_TUPLE_ORIG | NESTED, CTA_ZONE, CTA_ID]
            .map(|kind| find_attribute(self.attributes, kind).map(|value| attribute(kind, value)));
        let identity: Vec<u8> = identity.into_iter().flatten().flatten().collect();
        message(MESSAGE_DELETE, libc::NLM_F_ACK, self.family, &identity)
    }
}

/// Builds the requests for the entries of all UDP flows. The kernel filters only within one address family.
pub fn list_requests() -> [Vec<u8>; 2] {
    let protocol = attribute(CTA_PROTO_NUM, &[libc::IPPROTO_UDP as u8]);
    let tuple = attribute(CTA_TUPLE_PROTO | NESTED, &protocol);
    let flags = attribute(CTA_FILTER_ORIG_FLAGS, &FILTER_BY_PROTOCOL.to_ne_bytes());
    let filter = [
        attribute(CTA_TUPLE_ORIG | NESTED, &tuple),
        attribute(CTA_FILTER | NESTED, &flags),
    ];
    [libc::AF_INET, libc::AF_INET6]
        .map(|family| message(MESSAGE_GET, libc::NLM_F_DUMP, family as u8, &filter.concat()))
}

/// Calls `visit` for each entry in one datagram of a response. Returns whether it was the last datagram.
///
/// # Errors
/// The kernel has refused the request, or the datagram is malformed.
pub fn read_response(datagram: &[u8], mut visit: impl FnMut(Entry<'_>)) -> io::Result<bool> {
    netlink_message::read_response(datagram, MESSAGE_ENTRY, |body| parse_entry(body).map(&mut visit))
}

fn parse_entry(body: &[u8]) -> Option<Entry<'_>> {
    let attributes = body.get(FAMILY_HEADER_SIZE..)?;
    Some(Entry {
        original: parse_tuple(find_attribute(attributes, CTA_TUPLE_ORIG)?)?,
        reply: parse_tuple(find_attribute(attributes, CTA_TUPLE_REPLY)?)?,
        family: *body.first()?,
        attributes,
    })
}

fn parse_tuple(attributes: &[u8]) -> Option<Tuple> {
    let addresses = find_attribute(attributes, CTA_TUPLE_IP)?;
    let ports = find_attribute(attributes, CTA_TUPLE_PROTO)?;
    let end = |v4, v6, port| {
        let address = match find_attribute(addresses, v4) {
            Some(bytes) => IpAddr::from(*bytes.first_chunk::<4>()?),
            None => IpAddr::from(*find_attribute(addresses, v6)?.first_chunk::<16>()?),
        };
        let port = u16::from_be_bytes(*find_attribute(ports, port)?.first_chunk()?);
        Some(SocketAddr::new(address, port))
    };
    Some(Tuple {
        source: end(CTA_IP_V4_SRC, CTA_IP_V6_SRC, CTA_PROTO_SRC_PORT)?,
        destination: end(CTA_IP_V4_DST, CTA_IP_V6_DST, CTA_PROTO_DST_PORT)?,
    })
}

fn message(kind: u16, flags: i32, family: u8, attributes: &[u8]) -> Vec<u8> {
    let header: [u8; FAMILY_HEADER_SIZE] = [family, 0, 0, 0];
    netlink_message::request(kind, flags, &[&header[..], attributes].concat())
}
