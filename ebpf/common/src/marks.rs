//! All packet and socket marks (`skb->mark`) that the eBPF programs and the node's firewall use. Each begins
//! with "sk".
//!
//! The administrator's rules may overwrite any mark. So the firewall reads a mark before those rules, and
//! sets one after them. `agent/network/src/core/netfilter.rs` has the order.

/// The mark with which an uplink's program passes a client's packet to the node's firewall. See
/// [`crate::PublishedFlags::DOCKER_USER`].
pub const UNFILTERED_MARK: u32 = 0x736b_0055;
/// The mark with which the firewall returns such a packet to the data plane, if its rules allow it.
pub const ADMITTED_MARK: u32 = 0x736b_0040;
/// A bit that is added to [`ADMITTED_MARK`] if the client sent the packet without DF. The firewall sets DF on
/// every packet that it returns (net/ipv4/netfilter/nf_dup_ipv4.c).
pub const ADMITTED_WITHOUT_DF: u32 = 1;
/// The mark for a packet that egress rules allow only if it is a reply from a host-mode port. The node's
/// firewall drops the packet unless conntrack confirms that it is a reply. The data plane cannot check this
/// itself, because it never sees the requests to host-mode ports. `source_ports.rs` also uses the mark, for
/// the replies to a task's own datagrams.
pub const REPLY_ONLY_MARK: u32 = 0x736b_0072;
/// The mark for a packet from a [`crate::WorkloadFlags::CONFINED`] container to a node or a floating IP. If
/// the destination port is published, the node's firewall translates the source to an address that no node
/// has. Otherwise the connection would come from the node's address, which the gateway's allow lists admit.
pub const CONFINED_MARK: u32 = 0x736b_0063;
/// The mark for any packet that a confined container sends to one of Docker's bridges. The firewall sets it,
/// and then decides whether the packet counts as one with [`CONFINED_MARK`].
pub const CONFINED_SENDER_MARK: u32 = 0x736b_0062;
/// The mark for a task's datagram that must leave from the published port. The node's firewall translates the
/// source.
pub const SOURCE_PORT_MARK: u32 = 0x736b_0070;
/// The mark with which the node's firewall admits a packet to an alias. The packet is a reply, or is for a
/// published port.
pub const TRACKED_MARK: u32 = 0x736b_0074;
/// The SO_MARK ("skgu") of the sockets with which the agent reserves published ports. These sockets bypass
/// the bind check and do not count as listeners. Unprivileged processes cannot set a mark.
pub const GUARD_MARK: u32 = 0x736b_6775;
