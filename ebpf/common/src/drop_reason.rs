//! All reasons why a packet is dropped, with the names and texts that `skep net drops` shows, such as "flow table
//! full". The code in `ebpf/programs/src/` decides which packets are dropped.

macro_rules! drop_reasons {
    ($($(#[$doc:meta])* $variant:ident = $value:literal, $name:literal, $text:literal;)*) => {
        /// Why a packet was dropped. The number is the index into the drop counters. Numbers must not change,
        /// because the pinned map outlives the programs.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u32)]
        pub enum DropReason { $($(#[$doc])* $variant = $value,)* }

        impl DropReason {
            /// All reasons, by number.
            pub const ALL: &'static [DropReason] = &[$(DropReason::$variant,)*];

            /// The name in metrics, flows and `skep net drops`. Users' alerts depend on it.
            pub const fn name(self) -> &'static str {
                match self { $(DropReason::$variant => $name,)* }
            }

            /// The text that users see.
            pub const fn text(self) -> &'static str {
                match self { $(DropReason::$variant => $text,)* }
            }
        }

        // The map's last slots have other counters.
        $(const _: () = assert!($value < crate::VIP_OVERFLOW_SLOT);)*
    };
}

drop_reasons! {
    /// The packet is shorter than its headers claim.
    Malformed = 1, "malformed", "malformed packet";
    UnsupportedProtocol = 2, "unsupported_protocol", "protocol not carried (non-IP, IPv6 on a network without it, or broadcast or multicast that is not UDP or is on ingress)";
    UnknownInterface = 3, "unknown_interface", "interface belongs to no endpoint";
    SpoofedMac = 4, "spoofed_mac", "source MAC is not the container's";
    SpoofedAddress = 5, "spoofed_address", "source address is not the container's (a router needs the label skep.network.sources)";
    SpoofedArp = 6, "spoofed_arp", "ARP sender is not the container";
    ArpUnknown = 7, "arp_unknown", "ARP for an unknown address";
    NoSuchEndpoint = 8, "no_such_endpoint", "no such address in the network";
    DeadNode = 9, "dead_node", "endpoint's node is gone";
    InternalNetwork = 10, "internal_network", "internal network has no external connectivity";
    NoBackend = 11, "no_backend", "service has no running task";
    TooBig = 12, "too_big", "packet larger than the network's MTU";
    FragmentUnknown = 13, "fragment_unknown", "fragment without its first fragment";
    FlowTableFull = 14, "flow_table_full", "flow table full";
    FlowCollision = 15, "flow_collision", "two flows translate to the same addresses and ports";
    UnknownPeer = 16, "unknown_peer", "overlay packet from an address that belongs to no node";
    UnknownNetwork = 17, "unknown_network", "overlay packet for a network this node does not have";
    PeerSpoofed = 18, "peer_spoofed", "overlay packet with a source that is not on the sending node";
    NotLocal = 19, "not_local", "overlay packet for an endpoint that is not on this node";
    UnknownFlow = 20, "unknown_flow", "packet of an unknown flow";
    MeshLoop = 21, "mesh_loop", "mesh packet that nodes forwarded too often";
    MeshReturnUnknown = 22, "mesh_return_unknown", "reply of a mesh flow whose return node is unknown";
    HostToOverlay = 23, "host_to_overlay", "node's own traffic to an overlay address";
    ControlPort = 24, "control_port", "container, or client of a published port, that uses a VXLAN, probe or control port of a node";
    RewriteFailed = 25, "rewrite_failed", "kernel refused to rewrite the packet";
    ReplyFailed = 26, "reply_failed", "kernel refused to build a reply";
    MissingConfig = 28, "missing_config", "data plane not configured";
    FloatingIpArp = 29, "floating_ip_arp", "ARP or neighbour solicitation for a floating IP that this node does not serve";
    FloatingIpInactive = 30, "floating_ip_inactive", "port of a floating IP that is not published, on a node that does not hold it";
    NoRoute = 31, "no_route", "no route to the client of a published port";
    Martian = 32, "martian", "invalid source or destination address (martian)";
    Land = 33, "land", "packet from an address to itself";
    OverlappingFragment = 34, "overlapping_fragment", "fragment that overlaps the transport header of the first fragment";
    /// The first SYN of a connection arrived during a SYN flood. The client retransmits the SYN after a
    /// second, and is then admitted.
    SynFlood = 35, "syn_flood", "first SYN of a connection during a SYN flood (the client's retransmission is admitted)";
    /// The client is not in the port's allow list. A packet of an open TCP connection gets a reset. All other
    /// packets are dropped silently.
    NotAllowed = 36, "not_allowed", "client that may not connect to the published port (skep.ingress.allow, skep ingress allow ls)";
    RouteTableFull = 37, "route_table_full", "table of flow routes full (connections that are older than a scaling may end)";
    /// Too many packets needed a search for their flow's node. The client retransmits the packet.
    FlowSearchLimit = 38, "flow_search_limit", "too many packets of unknown flows just after a service changed";
    /// The client is in the deny list. Its packets are treated as for `NotAllowed`.
    Banned = 39, "banned", "client that is banned from published ports (skep ingress deny ls)";
    NoTunnel = 40, "no_tunnel", "encrypted network, and this node has no key for the other node";
    EncryptionMismatch = 41, "encryption_mismatch", "overlay packet of an encrypted network outside the tunnel, or of an unencrypted network inside it";
    IngressNetwork = 42, "ingress_network", "to another task's address on the ingress network (tasks need a common overlay network)";
    UnpublishedReply = 43, "unpublished_reply", "another node's reply from a port that is not published";
    Isolated = 44, "isolated", "to another stack on an isolated network (skep net isolate status)";
    IngressRule = 45, "ingress_rule", "sender that the receiver's label skep.network.from does not name";
    EgressRule = 46, "egress_rule", "destination that the sender's label skep.network.egress does not name";
    /// Nodes are exempt from allow lists, but containers that are subject to network policy are not.
    RestrictedPort = 47, "restricted_port", "container to a published port with an allow list, under network policy";
    UnknownWorkload = 48, "unknown_workload", "network policy applies, and this node does not know the container's service yet";
    MisdirectedError = 49, "misdirected_error", "ICMP error that does not go to the sender of the packet that it quotes";
    /// This reason and the next are the IPv6 equivalents of `SpoofedArp` and `ArpUnknown`.
    SpoofedNeighbour = 50, "spoofed_neighbour", "IPv6 neighbour discovery for an address that is not the container's";
    NeighbourUnknown = 51, "neighbour_unknown", "IPv6 neighbour solicitation for an unknown address";
    RouterAdvertisement = 52, "router_advertisement", "IPv6 router advertisement or redirect from a container";
    NoIpv6Route = 53, "no_ipv6_route", "IPv6 from a container that the host cannot route";
    /// The packet is for a container's own address, but comes from outside the container's network. If the
    /// packet were not dropped, the node's stack would deliver it, because the node has a route to every
    /// local container.
    OtherNetwork = 54, "other_network", "to a container's own address from outside of its network";
    NotForResolver = 55, "not_for_resolver", "container to 169.254.1.53, but neither to DNS nor to the metrics";
    NotRouted = 56, "not_routed", "gateway to a port that no route or forwardauth address names";
    UnconfirmedAddress = 57, "unconfirmed_address", "container under network policy to a published port at a worker's address that is not in its label skep.dns.address";
    ConfinedIpv6 = 59, "confined_ipv6", "container under network policy to a published port over IPv6";
    MembershipReport = 60, "membership_report", "IGMP or MLD (harmless: every container gets the multicast of all groups)";
    NoReceiver = 61, "no_receiver", "broadcast or multicast that no other container on this node may receive";
    MulticastLimit = 62, "multicast_limit", "broadcast or multicast over the sender's rate limit, or for over 1,024 containers";
    CopyFailed = 63, "copy_failed", "copy of a broadcast or multicast for a container that is starting, stopping or overloaded";
}

impl DropReason {
    /// The reason with this number.
    pub fn from_number(number: u32) -> Option<Self> {
        Self::ALL.iter().copied().find(|reason| *reason as u32 == number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_in_snake_case() {
        for (index, reason) in DropReason::ALL.iter().enumerate() {
            let name = reason.name();
            let is_snake_case = name
                .bytes()
                .all(|c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'_'));
            assert!(is_snake_case, "{name}");
            assert!(
                DropReason::ALL[..index].iter().all(|other| other.name() != name),
                "{name}"
            );
        }
    }
}
