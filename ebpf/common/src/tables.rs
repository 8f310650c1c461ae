//! The layout of the eBPF maps that user space writes: networks, endpoints, nodes, ingress addresses, published ports and allowed
//! clients. Also limits the total number of tasks behind published ports. `ebpf/programs/src/bin/datapath/maps.rs` declares the maps,
//! and `ebpf/loader/src/core/contents.rs` computes their contents.

use crate::Address;

/// Networks and interfaces have a record for each address family: that of IPv6 stands under their number with this bit.
pub const SIDE_V6: u32 = 1 << 31;

/// `PROGRAMS`: which program goes on with the IPv6 packets of another,
pub const CONTAINER_V6: u32 = 0;
pub const OVERLAY_V6: u32 = 1;
pub const UPLINK_V6: u32 = 2;
/// and with what `from_uplink` has unpacked.
pub const OVERLAY: u32 = 3;

/// Size of `HEARD` (2 MiB) and `KNOWN` (256 KiB), so that a client's SYN is still known after a second of 400,000 others.
pub const HEARD_GROUPS: u32 = 1 << 16;
/// Size of `OPENED` (128 KiB). Senders in one group have one share.
pub const SENDER_GROUPS: u32 = 1 << 14;
/// Size of `BULK`; streams share slots.
pub const BULK_SLOTS: u32 = 4096;
/// EtherType of the packets by which nodes test the way of overlay networks (IEEE 802: free for experiments). Those that come out of
/// the tunnel are the stack's, which gives them to the agent.
pub const ETHERTYPE_TEST: u16 = 0x88b5;
/// First payload bytes of a datagram by which a node tries whether its packets arrive with another's source address.
pub const FOREIGN_MAGIC: [u8; 4] = *b"skef";
/// Length of such a packet from its IP header on, in bytes. `FOREIGN` holds those that came, until user space takes them.
pub const FOREIGN_LENGTH: usize = 72;
/// The whole payload of a knock: a datagram to the probe port of a silent node. The node's data plane sends the knock back.
pub const KNOCK: [u8; 4] = *b"skek";

/// Value of `MARKS`: the node is gone, and its flows with it.
pub const MARK_GONE: u32 = 1;
/// Value of `MARKS`: its agent is away, its kernel is not. It is the second choice for new flows; what it has goes on.
pub const MARK_SILENT: u32 = 2;
/// Connections that were opened while a node was marked, and went elsewhere, are told from its old ones for so many seconds after:
/// as long as it remembers connections that are over. Larger values of `MARKS` are the second of CLOCK_MONOTONIC when this ends.
pub const MARK_FADES_S: u32 = SETTLE_TIME_S;

/// Written into the programs' read-only data when they are loaded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Config {
    pub node: u32,
    pub vxlan_ifindex: u32,
    pub tunnel_ifindex: u32,
    pub host_ifindex: u32,
    pub mesh_vni: u32,
    pub mesh_vni_forwarded: u32,
    pub resolver_be: u32,
    pub mesh_address_be: u32,
    /// MAC address of the node's end of its own veth pair.
    pub host_mac: [u8; 6],
    /// What nodes say to each other: the managers' TCP port, the probes' and the data path's UDP ports.
    pub control_port_be: u16,
    pub probe_port_be: u16,
    pub data_port_be: u16,
}

/// `INTERFACES`: by ifindex, see [`SIDE_V6`]. What nearly every packet of a container needs stands here, so that one look-up finds
/// it: the containers' other addresses are in `SOURCES`, the networks in `NETWORKS`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct InterfaceValue {
    pub container: u32,
    pub network: u32,
    /// The container's address on this interface, and the VIP of the service it stands behind.
    pub address: Address,
    pub vip: Address,
    /// The record of `network`.
    pub site: NetworkValue,
    /// Network and address of the same container that mesh flows are translated to; 0 and none if it has no such.
    pub ingress_network: u32,
    /// The container's MAC address there, see [`crate::mac_with_tail`].
    pub mac_tail: u32,
    pub ingress: Address,
}

/// `SOURCES`: the addresses a container may send with.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(C)]
pub struct SourceKey {
    pub container: u32,
    pub address: Address,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct SourceValue {
    pub network: u32,
    /// The VIP of the service this address stands behind; kept while the task drains.
    pub vip: Address,
}

/// `NetworkValue::flags`: no way out.
pub const NETWORK_INTERNAL: u32 = 1;
/// `NetworkValue::flags`: mesh flows are translated into this network.
pub const NETWORK_INGRESS: u32 = 2;
/// `NetworkValue::flags`: it has more subnets than `subnet`, so its endpoints tell who else is inside.
pub const NETWORK_SUBNETS: u32 = 4;

/// `NetworkValue::flags`: packets between nodes go through the tunnel, and through nothing else.
pub const NETWORK_ENCRYPTED: u32 = 8;

/// `NETWORKS`: by VNI, see [`SIDE_V6`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct NetworkValue {
    pub subnet: Address,
    pub mask: Address,
    pub gateway: Address,
    pub mtu: u32,
    pub flags: u32,
}

/// `ENDPOINTS`: who has an address in a network. VIPs stand there too.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(C)]
pub struct EndpointKey {
    pub network: u32,
    pub address: Address,
}

/// `EndpointValue::kind`: a container's address.
pub const ENDPOINT_CONTAINER: u32 = 1;
/// `EndpointValue::kind`: a service's virtual address.
pub const ENDPOINT_VIP: u32 = 2;
/// `EndpointValue::flags`: it stands behind its VIP and takes new flows.
pub const ENDPOINT_SERVING: u32 = 1;
/// `EndpointValue::flags`: its network is [`NETWORK_ENCRYPTED`].
pub const ENDPOINT_ENCRYPTED: u32 = 2;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct EndpointValue {
    pub kind: u32,
    pub flags: u32,
    pub node: u32,
    /// Host side of its veth; 0 on other nodes.
    pub ifindex: u32,
    /// Of a VIP: number of backends.
    pub backends: u32,
    /// Of a container of this node: its MAC address, see [`crate::mac_with_tail`].
    pub mac_tail: u32,
    pub vip: Address,
}

/// `BACKENDS`: the compact list of a VIP.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(C)]
pub struct BackendKey {
    pub network: u32,
    pub slot: u32,
    pub vip: Address,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct BackendValue {
    pub address: Address,
    pub node: u32,
    pub spare: u32,
}

/// `NODES`: by node index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct NodeValue {
    pub underlay: Address,
    /// Largest IP packet that fits through the tunnel to it; 0: not known.
    pub mtu: u32,
    /// The same for packets that are encrypted on the way.
    pub encrypted_mtu: u32,
    /// For packets of encrypted networks: its address inside the tunnel. 0: none is known.
    pub tunnel_be: u32,
    /// For packets of published ports, if not `underlay`: `tunnel_be`, or [`crate::NO_WAY`].
    pub mesh_be: u32,
}

/// `OwnAddressValue::flags`: an address of the swarm, not of this node alone.
pub const OWN_INGRESS: u32 = 1;
/// `OwnAddressValue::flags`: only ports that name the address answer on it.
pub const OWN_DEDICATED: u32 = 2;
/// `OwnAddressValue::flags`: the node has several uplinks, so a reply needs a route lookup.
pub const OWN_MULTIHOMED: u32 = 4;

/// `OWN_ADDRESSES`: by address, what clients may dial at this node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct OwnAddressValue {
    /// Where packets with it as source leave; 0: wherever the route to the client leads.
    pub ifindex: u32,
    pub flags: u32,
    /// Of that interface, for the answers to ARP.
    pub mac: [u8; 6],
    pub pad: u16,
}

/// `HOLDERS`: by ingress address, who answers for it now. Written from the probes' thread.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct HolderValue {
    /// 0: nobody known.
    pub node: u32,
    /// Second of CLOCK_MONOTONIC in which this was last said, see [`HOLDER_IS_OLD_S`].
    pub told_s: u32,
    /// Nanoseconds of CLOCK_MONOTONIC until which this node is the holder; 0: it is not.
    pub until_ns: u64,
}

/// Who holds an address is said again each second. When nobody has said it for so long, the agent of this node is down and knows of
/// no take-over: the node that a client's last packet came in through is the better way back to it.
pub const HOLDER_IS_OLD_S: u32 = 5;

/// How long the node's stack keeps an ingress address once its lease is over: the valid lifetime it is added with.
pub const STACK_KEEPS_NS: u64 = 10_000_000_000;

/// `LOCAL_ADDRESSES`: addresses on which the node's own sockets find published ports, beside the loopback.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct LocalAddressValue {
    /// What is dialed instead.
    pub stand_in_be: u32,
    /// 1: outside clients find published ports there too. 0: an address on a bridge, say.
    pub outside: u32,
}

/// `PublishedKey::protocol`: the port as IPv6 clients find it, with the tasks' IPv6 addresses.
pub const PUBLISHED_V6: u16 = 1 << 8;

/// `PUBLISHED`: by protocol and port, and for a port that names its ingress address by that.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(C)]
pub struct PublishedKey {
    /// None: own addresses, and all ingress addresses that are not dedicated.
    pub address: Address,
    pub protocol: u16,
    pub port_be: u16,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct PublishedValue {
    pub seed: u64,
    /// First row in `ROWS`, or [`NO_ROWS`]. Swapped as a whole, so a packet sees the old table or the new one.
    pub rows_base: u32,
    pub rows_mask: u32,
    /// First task in `TASKS`.
    pub tasks_base: u32,
    pub tasks: u32,
    pub network: u32,
    pub algorithm: u32,
    pub target_port_be: u16,
    /// The number of retired records, which follow the current tasks in `TASKS`.
    pub retired: u16,
    /// Bits of [`published`].
    pub flags: u32,
    /// The time of the last change of the tasks or the affinity, in units of 1/[`VERSIONS_PER_S`] s of CLOCK_MONOTONIC. Each change
    /// gets a higher version. 0: the port has never changed. Versions of different nodes are not comparable.
    pub version: u32,
    /// The set in `ALLOWED` that a client must be in; 0: everybody may connect.
    pub allowed: u32,
}

impl PublishedValue {
    /// The length of the port's list in `TASKS`.
    #[inline(always)]
    pub const fn records(&self) -> u32 {
        self.tasks + self.retired as u32
    }
}

/// `PublishedValue::rows_base`: the port has no table, and the programs compute each packet's row from the tasks.
pub const NO_ROWS: u32 = u32::MAX;

/// The resolution of [`PublishedValue::version`]. 32 bits last for 17 years of uptime.
pub const VERSIONS_PER_S: u32 = 8;
/// How long after a change a displaced flow may lack a route, in seconds. This covers several lost announcements, and the time until
/// the managers give up on a node whose agent is down.
pub const SETTLE_TIME_S: u32 = 60;

/// Whether the change that created `version` is less than [`SETTLE_TIME_S`] old.
#[inline(always)]
pub const fn is_recent(version: u32, now_s: u32) -> bool {
    version != 0 && now_s <= version / VERSIONS_PER_S + SETTLE_TIME_S
}

/// `PublishedValue::flags`.
pub mod published {
    /// Replies leave from the task's node.
    pub const DSR: u32 = 1;
    /// Published by the node's Docker Engine: the programs only check who may connect, and leave the rest to the node's stack.
    pub const HOST: u32 = 2;
    /// The client's address alone chooses the row, so all connections of one client reach one task.
    pub const BY_CLIENT: u32 = 4;
    /// Set by the loader after [`BY_CLIENT`] has changed: open connections may have begun in another row.
    pub const AFFINITY_CHANGED: u32 = 8;
    /// The service still runs in Docker Swarm. Packets to the node's own addresses go to its firewall, which passes them on.
    pub const PASSED: u32 = 16;
    /// The port may have had [`PASSED`]. The TCP connections of that time still go to the firewall.
    pub const WAS_PASSED: u32 = 32;
}

/// `ALLOWED`: prefixes of clients' addresses, by set. See [`PublishedValue::allowed`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(C)]
pub struct AllowedKey {
    /// Number of the set, see [`SIDE_V6`]: `::/0` shall not include IPv4 addresses, which stand in `address` as mapped ones.
    pub set: u32,
    pub address: Address,
}

impl AllowedKey {
    /// Bits of the whole key.
    pub const BITS: u32 = 8 * size_of::<Self>() as u32;
}

/// The number of tasks in a row. Each is on a different node, so a row survives the loss of three nodes.
pub const COLUMNS: usize = 4;
/// An empty column.
pub const NO_TASK: u16 = u16::MAX;

/// `ROWS`: indexes of tasks relative to `tasks_base`, in order of preference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(C)]
pub struct Row {
    pub tasks: [u16; COLUMNS],
}

/// `TaskValue::flags`: keeps its flows, gets no new ones.
pub const TASK_DRAINING: u32 = 1;

/// `TASKS`: one list for each service and address family. The current tasks come first, sorted by `task_hash`. They are followed by
/// *retired* records, which describe recent versions of the list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C)]
pub struct TaskValue {
    pub task_hash: u64,
    pub address: Address,
    pub node: u32,
    pub flags: u32,
    /// The first version that has this record.
    pub since: u32,
    /// The first version that no longer has this record; [`TaskValue::CURRENT`] if it is not retired.
    pub until: u32,
}

impl TaskValue {
    pub const CURRENT: u32 = u32::MAX;

    #[inline(always)]
    pub const fn is_in(&self, version: u32) -> bool {
        self.since <= version && version < self.until
    }
}

/// Rows of all tables together (4 MiB). Tables only save time: see [`NO_ROWS`].
pub const MAX_ROWS: u32 = 1 << 19;
/// Tasks of all lists together (10 MiB): those of a full ingress network (/16) in both address families, and as many again, because a
/// new list is written beside the old one.
pub const MAX_TASKS: u32 = 1 << 18;
/// Entries of `PUBLISHED`. The managers accept 40,000 ports (`swarm/src/core/ports.rs`), and each has up to two entries.
pub const MAX_PUBLISHED: u32 = 1 << 17;
/// The part of `PUBLISHED` that ports with [`published::HOST`] may take.
pub const MAX_PUBLISHED_BY_HOST: u32 = MAX_PUBLISHED - 80_000;

const _: () = assert!(size_of::<Config>() == 44);
const _: () = assert!(size_of::<InterfaceValue>() == 120);
const _: () = assert!(size_of::<EndpointKey>() == 20);
const _: () = assert!(size_of::<EndpointValue>() == 40);
const _: () = assert!(size_of::<NetworkValue>() == 56);
const _: () = assert!(size_of::<PublishedValue>() == 48);
const _: () = assert!(size_of::<TaskValue>() == 40);
const _: () = assert!(size_of::<Row>() == 8);
const _: () = assert!(size_of::<OwnAddressValue>() == 16);
const _: () = assert!(size_of::<HolderValue>() == 16);
const _: () = assert!(size_of::<PublishedKey>() == 20);
const _: () = assert!(size_of::<AllowedKey>() == 20);

#[cfg(feature = "user")]
mod pod {
    use super::*;
    use crate::{FlowKey, FlowValue, FragmentKey, FragmentValue, Sample};

    macro_rules! pod {
        ($($name:ty),*) => { $(
            // SAFETY: repr(C), Copy, made of integers, without padding (sizes asserted where fields differ in width).
            unsafe impl aya::Pod for $name {}
        )* };
    }

    pod!(
        Address,
        Config,
        InterfaceValue,
        SourceKey,
        SourceValue,
        NetworkValue,
        EndpointKey,
        EndpointValue,
        BackendKey,
        BackendValue,
        NodeValue,
        OwnAddressValue,
        HolderValue,
        LocalAddressValue,
        PublishedKey,
        PublishedValue,
        AllowedKey,
        Row,
        TaskValue,
        FlowKey,
        FlowValue,
        FragmentKey,
        FragmentValue,
        Sample
    );
}
