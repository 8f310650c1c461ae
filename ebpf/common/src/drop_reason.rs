//! All reasons why a packet is dropped, with the texts that `skep net drops` shows, such as "flow table
//! full". The code in `ebpf/programs/src/` decides which packets are dropped.

macro_rules! drop_reasons {
    ($($(#[$doc:meta])* $name:ident = $value:literal, $text:literal;)*) => {
        /// Why a packet was dropped. The number is the index into the drop counters. Numbers must not change,
        /// because the pinned map outlives the programs.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u32)]
        pub enum DropReason { $($(#[$doc])* $name = $value,)* }

        impl DropReason {
            /// All reasons, by number.
            pub const ALL: &'static [DropReason] = &[$(DropReason::$name,)*];

            /// The text that users see.
            pub const fn text(self) -> &'static str {
                match self { $(DropReason::$name => $text,)* }
            }
        }
    };
}

drop_reasons! {
    /// The packet is shorter than its headers claim.
    Malformed = 1, "malformed packet";
    UnsupportedProtocol = 2, "protocol not carried (non-IP, IPv6 on a network without it, or broadcast or multicast that is not UDP or is on ingress)";
    UnknownInterface = 3, "interface belongs to no endpoint";
    SpoofedMac = 4, "source MAC is not the container's";
    SpoofedAddress = 5, "source address is not the container's (a router needs the label skep.network.sources)";
    SpoofedArp = 6, "ARP sender is not the container";
    ArpUnknown = 7, "ARP for an unknown address";
    NoSuchEndpoint = 8, "no such address in the network";
    DeadNode = 9, "endpoint's node is gone";
    InternalNetwork = 10, "internal network has no external connectivity";
    NoBackend = 11, "service has no running task";
    TooBig = 12, "packet larger than the network's MTU";
    FragmentUnknown = 13, "fragment without its first fragment";
    FlowTableFull = 14, "flow table full";
    FlowCollision = 15, "two flows translate to the same addresses and ports";
    UnknownPeer = 16, "overlay packet from an address that belongs to no node";
    UnknownNetwork = 17, "overlay packet for a network this node does not have";
    PeerSpoofed = 18, "overlay packet with a source that is not on the sending node";
    NotLocal = 19, "overlay packet for an endpoint that is not on this node";
    UnknownFlow = 20, "packet of an unknown flow";
    MeshLoop = 21, "mesh packet that nodes forwarded too often";
    MeshReturnUnknown = 22, "reply of a mesh flow whose return node is unknown";
    HostToOverlay = 23, "node's own traffic to an overlay address";
    ControlPort = 24, "container, or client of a published port, that uses a VXLAN, probe or control port of a node";
    RewriteFailed = 25, "kernel refused to rewrite the packet";
    ReplyFailed = 26, "kernel refused to build a reply";
    MissingConfig = 28, "data plane not configured";
    FloatingIpArp = 29, "ARP or neighbour solicitation for a floating IP that this node does not serve";
    FloatingIpInactive = 30, "port of a floating IP that is not published, on a node that does not hold it";
    NoRoute = 31, "no route to the client of a published port";
    Martian = 32, "invalid source or destination address (martian)";
    Land = 33, "packet from an address to itself";
    OverlappingFragment = 34, "fragment that overlaps the transport header of the first fragment";
    /// The first SYN of a connection arrived during a SYN flood. The client retransmits the SYN after a
    /// second, and is then admitted.
    SynFlood = 35, "first SYN of a connection during a SYN flood (the client's retransmission is admitted)";
    /// The client is not in the port's allow list. A packet of an open TCP connection gets a reset. All other
    /// packets are dropped silently.
    NotAllowed = 36, "client that may not connect to the published port (skep.ingress.allow, skep ingress allow ls)";
    RouteTableFull = 37, "table of flow routes full (connections that are older than a scaling may end)";
    /// Too many packets needed a search for their flow's node. The client retransmits the packet.
    FlowSearchLimit = 38, "too many packets of unknown flows just after a service changed";
    /// The client is in the deny list. Its packets are treated as for `NotAllowed`.
    Banned = 39, "client that is banned from published ports (skep ingress deny ls)";
    NoTunnel = 40, "encrypted network, and this node has no key for the other node";
    EncryptionMismatch = 41, "overlay packet of an encrypted network outside the tunnel, or of an unencrypted network inside it";
    IngressNetwork = 42, "to another task's address on the ingress network (tasks need a common overlay network)";
    UnpublishedReply = 43, "another node's reply from a port that is not published";
    Isolated = 44, "to another stack on an isolated network (skep net isolate status)";
    IngressRule = 45, "sender that the receiver's label skep.network.from does not name";
    EgressRule = 46, "destination that the sender's label skep.network.egress does not name";
    /// Nodes are exempt from allow lists, but containers that are subject to network policy are not.
    RestrictedPort = 47, "container to a published port with an allow list, under network policy";
    UnknownWorkload = 48, "network policy applies, and this node does not know the container's service yet";
    MisdirectedError = 49, "ICMP error that does not go to the sender of the packet that it quotes";
    /// This reason and the next are the IPv6 equivalents of `SpoofedArp` and `ArpUnknown`.
    SpoofedNeighbour = 50, "IPv6 neighbour discovery for an address that is not the container's";
    NeighbourUnknown = 51, "IPv6 neighbour solicitation for an unknown address";
    RouterAdvertisement = 52, "IPv6 router advertisement or redirect from a container";
    NoIpv6Route = 53, "IPv6 from a container that the host cannot route";
    /// The packet is for a container's own address, but comes from outside the container's network. If the
    /// packet were not dropped, the node's stack would deliver it, because the node has a route to every
    /// local container.
    OtherNetwork = 54, "to a container's own address from outside of its network";
    NotForResolver = 55, "container to 169.254.1.53, but neither to DNS nor to the metrics";
    NotRouted = 56, "gateway to a port that no route or forwardauth address names";
    UnconfirmedAddress = 57, "container under network policy to a published port at a worker's address that is not in its label skep.dns.address";
    ConfinedIpv6 = 59, "container under network policy to a published port over IPv6";
    MembershipReport = 60, "IGMP or MLD (harmless: every container gets the multicast of all groups)";
    NoReceiver = 61, "broadcast or multicast that no other container on this node may receive";
    MulticastLimit = 62, "broadcast or multicast over the sender's rate limit, or for over 1,024 containers";
    CopyFailed = 63, "copy of a broadcast or multicast for a container that is starting, stopping or overloaded";
}

impl DropReason {
    /// The reason with this number.
    pub fn from_number(number: u32) -> Option<Self> {
        Self::ALL.iter().copied().find(|reason| *reason as u32 == number)
    }
}
