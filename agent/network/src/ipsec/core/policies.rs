//! Builds and reads the netlink messages that list IPsec policies (`ip xfrm policy`).
//!
//! Only a policy's addresses and direction count. Its ports, marks and action are ignored: a needless detour through the
//! kernel costs little, and a missed policy lets packets leave in clear text.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use netlink_packet_core::{DecodeError, NLM_F_DUMP, NetlinkDeserializable, NetlinkHeader};
use netlink_packet_xfrm::policy::DelGetMessage;
use netlink_packet_xfrm::{UserPolicyInfo, XFRM_POLICY_MAX, XFRM_POLICY_OUT, XfrmMessage};
use skep_ebpf_loader::Tables;

use crate::core::netlink_message;

/// The networks between which a policy applies. They are IPv4, because the fast path has no IPv6 underlay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Selector {
    source: Ipv4Net,
    destination: Ipv4Net,
    /// Whether the policy checks packets that arrive: those for the host, or those that it forwards.
    pub is_inbound: bool,
}

impl Selector {
    /// Covers all nodes. It stands in for policies that cannot be read.
    pub const ALL: Self = Self {
        source: Ipv4Net::new_assert(Ipv4Addr::UNSPECIFIED, 0),
        destination: Ipv4Net::new_assert(Ipv4Addr::UNSPECIFIED, 0),
        is_inbound: true,
    };

    fn covers(&self, source: Ipv4Addr, destination: Ipv4Addr) -> bool {
        self.source.contains(&source) && self.destination.contains(&destination)
    }
}

/// Whether a policy covers the packets between the address `own` and another node, in either direction.
pub fn cover_a_peer(policies: &[Selector], own: IpAddr, tables: &Tables) -> bool {
    let IpAddr::V4(own) = own else { return false };
    let nodes = tables.nodes.iter().map(|node| &node.underlay);
    nodes.chain(tables.node_aliases.keys()).any(|peer| match *peer {
        IpAddr::V4(peer) if peer != own => policies
            .iter()
            .any(|policy| policy.covers(own, peer) || policy.covers(peer, own)),
        _ => false,
    })
}

/// Builds the request for all policies.
pub fn request() -> Vec<u8> {
    netlink_message::request(XfrmMessage::GetPolicy(DelGetMessage::default()), NLM_F_DUMP)
}

/// Adds the policies in one datagram of the response. Returns whether it was the last one.
///
/// # Errors
/// The kernel has refused the request, or the datagram is malformed.
pub fn read(datagram: &[u8], policies: &mut Vec<Selector>) -> io::Result<bool> {
    netlink_message::read_response(datagram, |Policy(policy)| {
        let selector = policy.selector;
        // The policies of single sockets have higher directions. IKE daemons have such policies.
        if policy.direction < XFRM_POLICY_MAX && i32::from(selector.family) == libc::AF_INET {
            policies.push(Selector {
                source: Ipv4Net::new(selector.saddr.to_ipv4(), selector.prefixlen_s).ok()?,
                destination: Ipv4Net::new(selector.daddr.to_ipv4(), selector.prefixlen_d).ok()?,
                is_inbound: policy.direction != XFRM_POLICY_OUT,
            });
        }
        Some(())
    })
}

/// A policy without its attributes. [`XfrmMessage`] would panic on a short policy, and would fail on a malformed
/// attribute that Skep does not need.
struct Policy(UserPolicyInfo);

impl NetlinkDeserializable for Policy {
    type Error = DecodeError;

    fn deserialize(_: &NetlinkHeader, payload: &[u8]) -> Result<Self, DecodeError> {
        UserPolicyInfo::parse(payload).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use netlink_packet_core::NetlinkBuffer;
    use netlink_packet_xfrm::XFRM_USER_POLICY_INFO_LEN;
    use netlink_packet_xfrm::policy::ModifyMessage;

    use super::*;

    /// Linux's message for the policy
    /// `src 192.168.50.0/24 dst 192.168.51.2/32 proto udp dport 4789 dir out action block`.
    const RECORDED: &str = "c40000001300020000000000a50e0000c0a83302000000000000000000000000c0a83200000000000000000000000000\
        12b5ffff0000000002002018110000000000000000000000ffffffffffffffffffffffffffffffffffffffffffffffff\
        ffffffffffffffff00000000000000000000000000000000000000000000000000000000000000000000000000000000\
        00000000000000004e6a356b000000000000000000000000000000000100000001010000000000000a00100000000000\
        00000000";

    fn recorded() -> Vec<u8> {
        let byte = |at| u8::from_str_radix(&RECORDED[at..at + 2], 16).unwrap();
        (0..RECORDED.len()).step_by(2).map(byte).collect()
    }

    fn changed(change: impl FnOnce(&mut UserPolicyInfo)) -> Vec<u8> {
        let mut message = ModifyMessage {
            user_policy_info: UserPolicyInfo::parse(NetlinkBuffer::new(&recorded()).payload()).unwrap(),
            nlas: Vec::new(),
        };
        change(&mut message.user_policy_info);
        netlink_message::request(XfrmMessage::AddPolicy(message), 0)
    }

    fn covers(message: &[u8], own: &str, peer: &str) -> bool {
        let mut policies = Vec::new();
        assert!(!read(message, &mut policies).unwrap());
        let mut tables = Tables::default();
        tables.node_aliases.insert(peer.parse().unwrap(), 2);
        cover_a_peer(&policies, own.parse().unwrap(), &tables)
    }

    #[test]
    fn policy_counts_only_between_this_node_and_a_peer() {
        assert!(covers(&recorded(), "192.168.50.1", "192.168.51.2"));
        assert!(covers(&recorded(), "192.168.51.2", "192.168.50.1"));
        assert!(!covers(&recorded(), "192.168.50.1", "192.168.50.2"));
        assert!(!covers(&recorded(), "192.168.52.1", "192.168.51.2"));
    }

    #[test]
    fn policy_of_a_socket_does_not_count() {
        let message = changed(|policy| policy.direction = XFRM_POLICY_MAX + 1);
        assert!(!covers(&message, "192.168.50.1", "192.168.51.2"));
    }

    #[test]
    fn unreadable_policy_is_an_error() {
        let bad_prefix = changed(|policy| policy.selector.prefixlen_d = 33);
        let mut short = recorded();
        NetlinkBuffer::new(&mut short).set_length(XFRM_USER_POLICY_INFO_LEN as u32);
        short.truncate(XFRM_USER_POLICY_INFO_LEN);
        for message in [bad_prefix, short] {
            assert!(read(&[recorded(), message].concat(), &mut Vec::new()).is_err());
        }
    }

    #[test]
    fn truncated_message_is_an_error() {
        let message = recorded();
        for length in 0..message.len() {
            assert!(read(&message[..length], &mut Vec::new()).is_err(), "{length}");
        }
    }
}
