//! The layout of the eBPF maps that user space writes: networks, endpoints, nodes and floating IPs. See
//! `published_ports.rs` for the maps of published ports.
//! `maps.rs` declares the maps, and `ebpf/loader/src/core/map_contents.rs` computes their contents.

use crate::{Address, PolicyFlags, SETTLE_TIME_S};

/// Networks and interfaces have one entry for each address family. This bit is set in the key of the IPv6
/// entry.
pub const KEY_V6: u32 = 1 << 31;

/// The slots of `PROGRAMS` for the tail calls that handle IPv6 packets.
pub const CONTAINER_V6: u32 = 0;
pub const OVERLAY_V6: u32 = 1;
pub const UPLINK_V6: u32 = 2;
pub const HOST_V6: u32 = 4;
/// The slot of `PROGRAMS` for packets that `from_uplink` has decapsulated.
pub const OVERLAY: u32 = 3;

/// The number of buckets in the two maps that defend against SYN floods: `RECENT_SYNS` (recent SYNs, 2 MiB)
/// and `SYN_VERIFIED` (verified clients, 256 KiB). At 400,000 SYNs per second, a SYN is remembered for a
/// second.
pub const SYN_BUCKETS: u32 = 1 << 16;
/// The number of buckets in `UDP_QUOTAS` (128 KiB), the map that counts new UDP flows. The senders in one
/// bucket share a quota.
pub const SENDER_BUCKETS: u32 = 1 << 14;
/// The number of slots in `BULK_STREAMS`, the map that records when each VXLAN stream last had a large
/// packet. Several streams may share a slot.
pub const BULK_SLOTS: u32 = 4096;
/// The EtherType of the packets that test the overlay's path to another node (IEEE 802, local experimental).
/// The programs pass these packets to the stack, where the agent receives them.
pub const ETHERTYPE_TEST: u16 = 0x88b5;
/// The first payload bytes of a datagram that tests whether a node can send with another node's source
/// address.
pub const DSR_PROBE_MAGIC: [u8; 4] = *b"skef";
/// The IP length of a test datagram that begins with [`DSR_PROBE_MAGIC`], in bytes. The map `DSR_PROBES`
/// queues these datagrams for user space.
pub const DSR_PROBE_LENGTH: usize = 72;
/// The payload of an echo packet (as in BFD). It is sent to the probe port of a node whose agent does not
/// respond. That node's data plane sends the packet back.
pub const ECHO_PAYLOAD: [u8; 4] = *b"skek";
/// The first payload bytes of an echo packet that asks for a task. The task's key in `TASK_DEVICES` follows,
/// in network order, and then a nonce. The data plane sends the packet back only if it has the key.
pub const TASK_ECHO_MAGIC: [u8; 4] = *b"sket";
/// The payload length of a packet that begins with [`TASK_ECHO_MAGIC`].
pub const TASK_ECHO_LENGTH: usize = 16;

/// A node's status in the map `NODE_LIVENESS`: the node is dead, and its flows are lost.
pub const MARK_GONE: u32 = 1;
/// A node's status in the map `NODE_LIVENESS`: the node's agent is down, but its kernel still forwards.
/// Existing flows continue, and new flows prefer other nodes.
pub const MARK_SILENT: u32 = 2;
/// A node's status in the map `NODE_LIVENESS`: this node does not reach the node, but no vote has found it
/// dead. It gets only the packets that no other node can handle, and its flows are not reset.
pub const MARK_UNREACHABLE: u32 = 3;
/// How long a node counts as recovering after it or its agent was down, in seconds. Flows that opened during
/// the outage went to other nodes, and those nodes may not have announced them yet.
///
/// While a node recovers, its value in `NODE_LIVENESS` is the end of this period, in seconds of
/// CLOCK_MONOTONIC. Such a value is always above [`MARK_UNREACHABLE`].
pub const RECOVERY_TIME_S: u32 = SETTLE_TIME_S;

/// The node's configuration. The loader writes it into the programs' read-only data.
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
    /// The MAC address of the veth interface through which the node itself sends and receives routing mesh
    /// traffic.
    pub host_mac: [u8; 6],
    /// The managers' TCP port. The next fields are the UDP ports for probes and for the data path.
    pub control_port_be: u16,
    pub probe_port_be: u16,
    pub data_port_be: u16,
}

/// The slots of `SETTINGS`. They share a map, because a program may use only 64 maps. Each slot has one
/// writer, which writes no other slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum Setting {
    /// This node's underlay address in network order, or 0 while the fast path is off.
    OwnUnderlay,
    /// The TCP port on which containers may read the node's metrics, in network order, or 0 if there is none.
    MetricsPort,
    /// 1 if the node may use direct paths.
    DirectPaths,
    /// 1 once these programs handle packets. During an upgrade it is 0, and the previous layout's programs
    /// handle them.
    UpgradeGate,
    /// The number of the flow history's current period, or 0 while the history is off.
    HistoryPeriod,
    /// The time of the last failed insert into `FLOWS`, in seconds of CLOCK_MONOTONIC. The programs write it,
    /// and user space then evicts flows.
    FlowPressure,
}

impl Setting {
    pub const COUNT: u32 = 6;
}

/// The value of `INTERFACES`, which describes a container's interface. The key is the ifindex, with
/// [`KEY_V6`] for IPv6. The entry duplicates data from `SOURCES` and `NETWORKS`, so that most packets need
/// only one lookup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct InterfaceValue {
    pub container: u32,
    pub network: u32,
    /// The container's address on this interface, and the VIP of its service.
    pub address: Address,
    pub vip: Address,
    /// A copy of the `NETWORKS` entry for `network`.
    pub network_config: NetworkValue,
    /// The VNI of the network on which the container receives routing mesh flows. `ingress` is its address
    /// there. Both fields are zero if the container has no such address.
    pub ingress_network: u32,
    /// The last four bytes of the container's MAC address on this interface. See [`crate::mac_with_tail`].
    pub mac_tail: u32,
    pub ingress: Address,
    /// The flags of `address`.
    pub policy: PolicyFlags,
}

/// The key of `SOURCES`, which lists the source addresses that each container may use.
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
    /// The VIP of the service that the source address belongs to. It is kept while the task drains.
    pub vip: Address,
    /// The flags of the source address.
    pub policy: PolicyFlags,
}

bitflags::bitflags! {
    /// The properties of a network.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[repr(transparent)]
    pub struct NetworkFlags: u32 {
        /// The network has no external connectivity.
        const INTERNAL = 1;
        /// This is an ingress network, on which tasks receive routing mesh flows. It carries no packets
        /// between tasks.
        const INGRESS = 2;
        /// The network has several subnets. An address outside `subnet` belongs to the network if `ENDPOINTS`
        /// lists the address.
        const SUBNETS = 4;
        /// Packets between nodes must use the encrypted tunnel.
        const ENCRYPTED = 8;
    }
}

/// The value of `NETWORKS`. The key is the VNI, with [`KEY_V6`] for IPv6.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct NetworkValue {
    pub subnet: Address,
    pub mask: Address,
    pub gateway: Address,
    pub mtu: u32,
    pub flags: NetworkFlags,
}

/// The key of `ENDPOINTS`, which lists the container addresses and VIPs of each network.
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

bitflags::bitflags! {
    /// The properties of an endpoint.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[repr(transparent)]
    pub struct EndpointFlags: u32 {
        /// The endpoint is a backend of its VIP, and accepts new flows.
        const SERVING = 1;
        /// The endpoint's network has the flag [`NetworkFlags::ENCRYPTED`].
        const ENCRYPTED = 2;
        /// Network policy applies to the endpoint, so its traffic is checked and tracked.
        const POLICY = 4;
        /// The endpoint's container is on this node and lacks `NET_ADMIN`. It cannot forward a packet that is
        /// addressed to it.
        const LEAF = 8;
        /// The endpoint's network has the flag [`NetworkFlags::INGRESS`].
        const INGRESS = 16;
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct EndpointValue {
    pub kind: u32,
    pub flags: EndpointFlags,
    pub node: u32,
    /// The ifindex of the host side of the endpoint's veth, or 0 if the endpoint is on another node.
    pub ifindex: u32,
    /// The number of backends, if the endpoint is a VIP.
    pub backends: u32,
    /// The last four bytes of a local container's MAC address. See [`crate::mac_with_tail`].
    pub mac_tail: u32,
    pub vip: Address,
}

/// The source address with which a confined container on one of Docker's bridges reaches a host port of its
/// own node. It is the first address of 198.18.0.0/15, which no node has.
pub const CONFINED_BRIDGE_SOURCE: [u8; 4] = [198, 18, 0, 0];

/// The value of `HOST_ALIASES`: an endpoint's address, and its alias in the subnet of `docker_gwbridge`. The
/// entry is stored under both addresses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct HostAliasValue {
    pub address_be: u32,
    pub alias_be: u32,
    /// The gateway of the endpoint's network.
    pub gateway_be: u32,
    /// The host end of the endpoint's veth.
    pub ifindex: u32,
    pub bridge_address_be: u32,
    /// The network address of the bridge's subnet.
    pub bridge_network_be: u32,
    pub bridge_ifindex: u32,
    pub bridge_mac: [u8; 6],
    /// 1 if the endpoint has egress rules.
    pub has_egress_rules: u16,
}

/// The max number of networks that one endpoint routes for.
pub const MAX_ROUTED_NETWORKS: usize = 16;

/// The value of `ROUTERS`: the IPv4 networks for which an endpoint acts as a router (`skep.network.sources`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct RouterValue {
    /// Pairs of network address and mask. An unused pair has the mask 0.
    pub networks_be: [[u32; 2]; MAX_ROUTED_NETWORKS],
}

impl RouterValue {
    #[inline(always)]
    pub fn contains(&self, address_be: u32) -> bool {
        let mut networks = self.networks_be.iter();
        networks.any(|&[network_be, mask_be]| mask_be != 0 && address_be & mask_be == network_be)
    }
}

/// The key of `BACKENDS`, which lists the backends of each VIP in consecutive slots.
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

/// The value of `NODES`. The key is the node index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct NodeValue {
    pub underlay: Address,
    /// The overlay's path MTU to the node; 0 if unknown.
    pub mtu: u32,
    /// The path MTU for encrypted packets.
    pub encrypted_mtu: u32,
    /// The node's address inside the encrypted tunnel; 0 if unknown.
    pub tunnel_be: u32,
    /// The outer address for routing mesh packets to the node, if the mesh is encrypted: `tunnel_be` or
    /// [`crate::UNREACHABLE_NODE`]. 0 means that the mesh is not encrypted and uses `underlay`.
    pub mesh_be: u32,
}

bitflags::bitflags! {
    /// The properties of one of the node's addresses.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[repr(transparent)]
    pub struct OwnAddressFlags: u32 {
        /// The address is a floating IP.
        const FLOATING_IP = 1;
        /// The address serves only the ports that are published on it explicitly.
        const DEDICATED = 2;
        /// The node has several uplinks, so a reply needs a route lookup.
        const MULTIHOMED = 4;
    }
}

/// `OWN_ADDRESSES`: the addresses on which this node accepts clients.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct OwnAddressValue {
    /// The egress interface for packets with this source address. 0 means that a route lookup decides.
    pub ifindex: u32,
    pub flags: OwnAddressFlags,
    /// The interface's MAC address, for ARP replies.
    pub mac: [u8; 6],
    pub pad: u16,
}

/// `ACTIVE_NODES`: the active node of each floating IP. The probe thread writes this map.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct ActiveNodeValue {
    /// The index of the active node, or 0 if it is unknown.
    pub node: u32,
    /// The time of the last update, in seconds of CLOCK_MONOTONIC. See [`HOLDER_TTL_S`].
    pub updated_s: u32,
    /// The end of this node's lease, in nanoseconds of CLOCK_MONOTONIC. 0 if this node is not the active
    /// node.
    pub until_ns: u64,
}

/// How long an entry of `ACTIVE_NODES` (a floating IP's active node) is valid, in seconds. The agent
/// refreshes each entry every second. An expired entry means that the agent is down and may have missed a
/// failover. Replies then leave through the flow's entry node instead of the active node.
pub const HOLDER_TTL_S: u32 = 5;

/// The `valid_lft` of a floating IP on its interface, in seconds. The kernel may keep the address for this
/// long after the lease ends.
pub const ADDRESS_LIFETIME_S: u32 = 10;
/// [`ADDRESS_LIFETIME_S`] in nanoseconds.
pub const ADDRESS_LIFETIME_NS: u64 = ADDRESS_LIFETIME_S as u64 * 1_000_000_000;

/// `LOCAL_ADDRESSES`: the addresses, besides loopback, at which the node's own sockets reach published ports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct LocalAddressValue {
    /// The address to which a socket's destination is translated if it dials this local address.
    pub placeholder_be: u32,
    /// 1 if outside clients also reach published ports at this address. Otherwise 0, as for a bridge's
    /// address.
    pub outside: u32,
}

const _: () = assert!(size_of::<Config>() == 44);
const _: () = assert!(size_of::<InterfaceValue>() == 124);
const _: () = assert!(size_of::<EndpointKey>() == 20);
const _: () = assert!(size_of::<EndpointValue>() == 40);
const _: () = assert!(size_of::<HostAliasValue>() == 36);
const _: () = assert!(size_of::<NetworkValue>() == 56);
const _: () = assert!(size_of::<OwnAddressValue>() == 16);
const _: () = assert!(size_of::<ActiveNodeValue>() == 16);

#[cfg(feature = "user")]
mod pod {
    use super::*;
    use crate::{
        AllowedKey, EgressKey, FlowKey, FlowValue, FragmentKey, FragmentValue, Ports, PublishedKey,
        PublishedValue, Receivers, ResolvedValue, Row, RuleKey, Sample, TaskValue, ViolationKey, Workload,
    };

    macro_rules! pod {
        ($($name:ty),*) => { $(
            // SAFETY: repr(C) or transparent, Copy, made of integers, without padding (sizes asserted where
            // fields differ in width).
            unsafe impl aya::Pod for $name {}
        )* };
    }

    pod!(
        Address,
        Config,
        Workload,
        PolicyFlags,
        RuleKey,
        Ports,
        EgressKey,
        ResolvedValue,
        ViolationKey,
        InterfaceValue,
        SourceKey,
        SourceValue,
        NetworkValue,
        EndpointKey,
        EndpointValue,
        HostAliasValue,
        RouterValue,
        Receivers,
        BackendKey,
        BackendValue,
        NodeValue,
        OwnAddressValue,
        ActiveNodeValue,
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
