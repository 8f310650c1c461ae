//! Builds and reads the netlink messages that list and delete the kernel's conntrack entries.

use std::io;
use std::net::SocketAddr;

use netlink_packet_core::{DefaultNla, NLA_F_NESTED, NLA_TYPE_MASK, NLM_F_ACK, NLM_F_DUMP, Nla};
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute, ConntrackMessage, ConntrackMessageType, IPTuple, ProtoTuple, Protocol,
    Tuple as TuplePart,
};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};

use crate::core::netlink_message::{self, encode};

/// Attributes from `include/uapi/linux/netfilter/nfnetlink_conntrack.h`. The library does not export them.
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_ID: u16 = 12;
const CTA_ZONE: u16 = 18;
const CTA_FILTER: u16 = 25;
const CTA_FILTER_ORIG_FLAGS: u16 = 1;
/// `CTA_FILTER_FLAG(CTA_PROTO_NUM)` in net/netfilter/nf_internals.h.
const FILTER_BY_PROTOCOL: u32 = 1 << 3;

/// The addresses of the packets in one direction, as they arrive at conntrack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tuple {
    pub source: SocketAddr,
    pub destination: SocketAddr,
}

/// The conntrack entry of a UDP flow.
#[derive(Debug)]
pub struct Entry {
    pub original: Tuple,
    pub reply: Tuple,
    family: NetfilterProtoFamily,
    attributes: Vec<ConntrackAttribute>,
}

impl Entry {
    /// Builds the request that deletes this entry. The request has the entry's id, so it spares a newer entry
    /// with the same addresses.
    pub fn delete_request(mut self) -> Vec<u8> {
        // A request without a tuple would delete all entries. `parse_entry` has checked that there is one.
        self.attributes.retain(|attribute| {
            matches!(
                attribute.kind() & NLA_TYPE_MASK,
                CTA_TUPLE_ORIG | CTA_ZONE | CTA_ID
            )
        });
        request(self.family, ConntrackMessage::Delete(self.attributes), NLM_F_ACK)
    }
}

/// Builds the requests for the entries of all UDP flows. The kernel filters only within one address family.
pub fn list_requests() -> [Vec<u8>; 2] {
    let protocol = TuplePart::Proto(vec![ProtoTuple::Protocol(Protocol::Udp)]);
    let flags = DefaultNla::new(CTA_FILTER_ORIG_FLAGS, FILTER_BY_PROTOCOL.to_ne_bytes().into());
    // `ConntrackMessage::Get` would clear `NLA_F_NESTED` in the filter, and the kernel requires that flag.
    let message = ConntrackMessage::Other {
        message_type: ConntrackMessageType::Get.into(),
        attributes: vec![
            DefaultNla::new(CTA_TUPLE_ORIG | NLA_F_NESTED, encode(&protocol)),
            DefaultNla::new(CTA_FILTER | NLA_F_NESTED, encode(&flags)),
        ],
    };
    [NetfilterProtoFamily::IPv4, NetfilterProtoFamily::IPv6]
        .map(|family| request(family, message.clone(), NLM_F_DUMP))
}

fn request(family: NetfilterProtoFamily, message: ConntrackMessage, flags: u16) -> Vec<u8> {
    let header = NetfilterHeader::new(family, 0, 0);
    netlink_message::request(NetfilterMessage::new(header, message), flags)
}

/// Calls `visit` for each entry in one datagram of a response. Returns whether it was the last datagram.
///
/// # Errors
/// The kernel has refused the request, or the datagram is malformed.
pub fn read_response(datagram: &[u8], mut visit: impl FnMut(Entry)) -> io::Result<bool> {
    netlink_message::read_response(datagram, |message| parse_entry(message).map(&mut visit))
}

fn parse_entry(message: NetfilterMessage) -> Option<Entry> {
    let NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)) = message.inner else {
        return None;
    };
    let (mut original, mut reply) = (None, None);
    for attribute in &attributes {
        match attribute {
            ConntrackAttribute::CtaTupleOrig(parts) => original = parse_tuple(parts),
            ConntrackAttribute::CtaTupleReply(parts) => reply = parse_tuple(parts),
            _ => {}
        }
    }
    Some(Entry {
        original: original?,
        reply: reply?,
        family: message.header.family,
        attributes,
    })
}

fn parse_tuple(parts: &[TuplePart]) -> Option<Tuple> {
    let (mut source, mut destination, mut source_port, mut destination_port) = (None, None, None, None);
    for part in parts {
        match part {
            TuplePart::Ip(fields) => fields.iter().for_each(|field| match field {
                IPTuple::SourceAddress(address) => source = Some(*address),
                IPTuple::DestinationAddress(address) => destination = Some(*address),
                _ => {}
            }),
            TuplePart::Proto(fields) => fields.iter().for_each(|field| match field {
                ProtoTuple::SourcePort(port) => source_port = Some(*port),
                ProtoTuple::DestinationPort(port) => destination_port = Some(*port),
                _ => {}
            }),
            _ => {}
        }
    }
    Some(Tuple {
        source: SocketAddr::new(source?, source_port?),
        destination: SocketAddr::new(destination?, destination_port?),
    })
}
