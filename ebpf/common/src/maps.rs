//! Declares every eBPF map: its name, type, capacity and pinning. The programs define their maps from this
//! list, and the loader sizes, pins, checks and opens them from it. To add a map, add one line here.

use crate::map_spec::Capacity::*;
use crate::map_spec::Pinning::*;
use crate::map_spec::*;
use crate::*;

/// Calls a macro with the list of all maps. The names in the list must be in scope where the macro uses them.
///
/// - `synced`: `NAME: type, capacity, field;`. These maps are pinned, and grow. Each sync makes a map equal to its
///   field of the loader's `Contents`. A map must come before the maps that refer to it, because entries are
///   added in this order and removed in the reverse order.
/// - `shared`: `NAME: type, Capacity, Pinning;`. These are the other maps whose entries user space knows.
/// - `private`: `NAME: type, capacity;`. Only the programs know the entries, so these maps are not pinned.
#[macro_export]
macro_rules! with_maps {
    ($call:ident) => {
        $call! {
            synced {
                NODES: HashMap<u32, NodeValue>, 16_384, nodes;
                /// Maps the outer source address of a VXLAN packet to the index of the sending node. A
                /// node has its underlay address, two tunnel addresses, and perhaps an alias.
                PEERS: HashMap<Address, u32>, 32_768, peers;
                /// The set of all nodes' known addresses. Unlike [`PEERS`], it grants no trust. The value is
                /// 1 if only a worker has reported the address.
                NODE_ADDRESSES: HashMap<Address, u32>, 65_536, node_addresses;
                NETWORKS: HashMap<u32, NetworkValue>, 16_384, networks;
                /// The rules of network policy. The capacity is four times the managers' limit on rules
                /// (`control/orchestrator/src/network/policy.rs`): a rule has up to two entries, and new
                /// entries are written before the old ones are removed.
                RULES: HashMap<RuleKey, Ports>, 65_536, rules;
                WORKLOADS: HashMap<EndpointKey, Workload>, 131_072, workloads;
                /// The published ports with an allow list, and the flags of the containers that must not use
                /// them. Also the host-mode ports, with `PolicyFlags::HOST_MODE_PORT`.
                RESTRICTED_PORTS: HashMap<PublishedKey, PolicyFlags>, 65_536, restricted_ports;
                BACKENDS: HashMap<BackendKey, BackendValue>, 262_144, backends;
                ENDPOINTS: HashMap<EndpointKey, EndpointValue>, 262_144, endpoints;
                SOURCES: HashMap<SourceKey, SourceValue>, 16_384, sources;
                /// The published UDP port for each target port of the services with a local task, in network
                /// order.
                SOURCE_PORTS: HashMap<SourcePortKey, u16>, MAX_PUBLISHED, source_ports;
                /// The service of each local endpoint whose task may use [`SOURCE_PORTS`].
                UDP_SENDERS: HashMap<EndpointKey, u64>, 16_384, udp_senders;
                HOST_ALIASES: HashMap<u32, HostAliasValue>, 16_384, host_aliases;
                ROUTERS: HashMap<EndpointKey, RouterValue>, 16_384, routers;
                INTERFACES: HashMap<u32, InterfaceValue>, 16_384, interfaces;
                MULTICAST_RECEIVERS: HashMap<u32, Receivers>, 16_384, multicast_receivers;
                /// The set of the broadcast addresses of all IPv4 subnets. The value is unused.
                BROADCAST_ADDRESSES: HashMap<EndpointKey, u32>, 16_384, broadcast_addresses;
                UPLINKS: HashMap<u32, UplinkValue>, 4096, uplinks;
                /// This node's own addresses, and the swarm's floating IPs.
                OWN_ADDRESSES: HashMap<Address, OwnAddressValue>, 4096, own_addresses;
            }
            shared {
                /// Single numbers that can change while the programs run. See [`Setting`].
                SETTINGS: Array<u32>, Fixed(Setting::COUNT), Pinned;
                /// The liveness mark of each node that is dead, runs without its agent (*silent*), or has
                /// just recovered. The probe thread writes this map.
                NODE_LIVENESS: HashMap<u32, u32>, Fixed(16_384), Pinned;
                /// The loopback device of each local task with a mount. The kernel removes an entry with the
                /// task's network namespace, so the map stays correct without the agent.
                TASK_DEVICES: DevMapHash, Fixed(4096), Unpinned;
                ACTIVE_NODES: HashMap<Address, ActiveNodeValue>, Fixed(1024), Pinned;
                LOCAL_ADDRESSES: HashMap<Address, LocalAddressValue>, Fixed(4096), Pinned;
                PUBLISHED: HashMap<PublishedKey, PublishedValue>, Growing(MAX_PUBLISHED), Pinned;
                /// The ports that have left `PUBLISHED`, and until when their tasks may still reply, in
                /// seconds of CLOCK_MONOTONIC. See [`LAST_REPLY_TIME_S`].
                WITHDRAWN_PORTS: LruHashMap<PublishedKey, u32>, Lru(2048), Inherited;
                /// The client networks that may connect to restricted published ports, as numbered sets.
                /// Entries are allocated on demand. The capacity is twice the number of entries that the
                /// managers allow (`control/orchestrator/src/network/allow_list.rs`), because new sets are
                /// written before the old ones are removed.
                ALLOWED: LpmTrie<AllowedKey, u32>, Fixed(131_072), Pinned;
                /// The banned client networks. The capacity is over twice the managers' limit
                /// (`control/orchestrator/src/network/deny_list.rs`), because new bans are written before old
                /// ones are removed.
                DENIED: LpmTrie<AllowedKey, u32>, Fixed(524_288), Pinned;
                /// The clients that `DENIED` does not apply to: nodes and trusted proxies.
                DENY_EXEMPT: LpmTrie<AllowedKey, u32>, Fixed(131_072), Pinned;
                EGRESS_NETWORKS: LpmTrie<EgressKey, Ports>, Fixed(65_536), Pinned;
                /// The addresses that DNS names in egress rules have resolved to. The node's DNS server
                /// writes this map.
                RESOLVED: HashMap<EgressKey, ResolvedValue>, Fixed(65_536), Inherited;
                /// A counter that user space increments after each change of the policy. Flows are then
                /// evaluated again.
                POLICY_GENERATION: Array<u32>, Fixed(1), Inherited;
                VIOLATIONS: LruHashMap<ViolationKey, u64>, Lru(2048), Pinned;
                /// The recent broadcast and multicast datagrams of containers under network policy. See
                /// `multicast_replies.rs`.
                MULTICAST_QUERIES: LruHashMap<QueryKey, QueryValue>, Lru(2048), Inherited;
                ROWS: Array<Row>, Growing(MAX_ROWS), Pinned;
                TASKS: Array<TaskValue>, Growing(MAX_TASKS), Pinned;
                /// Established flows. Only user space evicts them. Entries are allocated on demand, because
                /// most nodes have few flows.
                FLOWS: HashMap<FlowKey, FlowValue>, Flows, Inherited;
                /// Routes to flows that are not on the node that their hash selects. User space removes
                /// expired routes.
                ROUTES: HashMap<RouteKey, RouteValue>, Routes, Inherited;
                /// The number of routes that each node has announced. The programs count new routes, and user
                /// space recounts periodically.
                ROUTE_COUNTS: Array<u32>, Fixed(ROUTE_BUCKETS), Pinned;
                /// The flows in [`flow_state::Stage::Waiting`]. Those to published ports have their own table,
                /// so that outside clients cannot take the space of containers.
                WAITING_MESH: HashMap<FlowKey, FlowValue>, Waiting, Inherited;
                WAITING_VIP: HashMap<FlowKey, FlowValue>, Waiting, Inherited;
                /// The flows in [`flow_state::Stage::Finished`], by [`flow_state::FlowClass`].
                FINISHED_TCP: LruHashMap<FlowKey, FlowValue>, FinishedTcp, Inherited;
                FINISHED_UDP: LruHashMap<FlowKey, FlowValue>, FinishedOther, Inherited;
                /// Replaces `FINISHED_UDP` for flows with [`FlowState::OVER_QUOTA`]. See `UdpQuota` in the
                /// programs.
                UDP_OVER_QUOTA: LruHashMap<FlowKey, FlowValue>, FinishedOther, Inherited;
                FINISHED_VIP: LruHashMap<FlowKey, FlowValue>, FinishedOther, Inherited;
                FRAGMENTS: LruHashMap<FragmentKey, FragmentValue>, Lru(8_192), Inherited;
                /// The round-robin counters of the VIPs that local containers have called recently.
                VIP_COUNTERS: LruHashMap<EndpointKey, u32>, Lru(4096), Unpinned;
                /// The peers to which a local task has sent first from a published UDP port.
                PORT_CLAIMS: LruHashMap<ClaimKey, ClaimValue>, Lru(16_384), Inherited;
                /// The recent outside clients of this node's published UDP ports, by their flow's hash.
                UDP_CLIENTS: Array<ClientSlot>, Fixed(CLIENT_SLOTS), Inherited;
                /// The hashes of TCP connections that the firewall forwards to other hosts. See
                /// `migration_passthrough.rs`.
                FORWARDED_FLOWS: LruHashMap<u32, u32>, Lru(8_192), Unpinned;
                /// The value is 1 once a client has reached a published port through IPsec. See `ipsec.rs`.
                IPSEC_SEEN: Array<u32>, Fixed(1), Inherited;
                /// The time of each VXLAN stream's last large packet, in ms. See `fast_path`.
                BULK_STREAMS: Array<u32>, Fixed(BULK_SLOTS), Unpinned;
                /// The queue of received test datagrams that were sent with another node's source address.
                /// See [`DSR_PROBE_MAGIC`].
                DSR_PROBES: Queue<[u8; DSR_PROBE_LENGTH]>, Fixed(2048), Pinned;
                /// The nodes to which this node has sent packets recently, while direct paths are on. The
                /// programs add the entries, and user space writes the permissions.
                DIRECT_PATHS: HashMap<u32, DirectPathValue>, Fixed(1024), Pinned;
                /// The nodes from which packets are accepted without VXLAN.
                DIRECT_SENDERS: HashMap<u64, DirectSenderValue>, Fixed(1024), Pinned;
                /// The VNI of each subnet, while direct paths are on.
                DIRECT_SUBNETS: LpmTrie<AllowedKey, u32>, Fixed(65_536), Pinned;
                /// The value is 1 once a mesh flow has needed a substitute (SNAT) client port. Until then,
                /// lookups try only the client's real port. It is inherited with the flows that it describes.
                PORT_SNAT_SEEN: Array<u32>, Fixed(1), Inherited;
                /// The client ports of TCP at which a flow to a VIP may collide with a flow to a task's
                /// address. See `port_marks.rs`.
                COLLISION_PORTS: Array<[u8; 256]>, Fixed(256), Inherited;
                /// The server ports that flows to a VIP have had: those of TCP, then those of UDP.
                VIP_PORTS: Array<[u8; 256]>, Fixed(512), Inherited;
                DROPS: PerCpuArray<u64>, Fixed(DROP_SLOTS), Pinned;
                COUNTERS: PerCpuArray<u64>, Fixed(COUNTER_SLOTS), Pinned;
                /// The tail call targets. IPv6 has separate programs, so that it gets a full stack for its
                /// longer addresses and does not slow IPv4.
                PROGRAMS: ProgramArray, Fixed(5), Pinned;
                /// The sampling programs of `flow_monitor.rs`. The map is unpinned on purpose: the kernel
                /// then clears it when the agent exits, which stops the sampling.
                SAMPLERS: ProgramArray, Fixed(2), Unpinned;
                /// The number of the current sampling window. See `ebpf/programs/src/flow_sampler.rs`.
                SAMPLE_WINDOW: Array<u32>, Fixed(1), Unpinned;
                /// The packet samples for `skep flows`.
                SAMPLES: RingBuf, Samples, Unpinned;
                /// The set of the kinds of traffic since user space last emptied it. The value is unused.
                HISTORY: HashMap<Sample, u32>, Fixed(HISTORY_ENTRIES), Pinned;
                /// Each socket's original destinations.
                ORIGINAL_DST: SkStorage<DialedValue>, Fixed(0), Inherited;
                /// The outer header fields of the packet that was just decapsulated. The map is pinned
                /// because two programs share it, and an upgrade replaces them one after the other.
                OUTER_HEADER: PerCpuArray<OuterHeader>, Fixed(1), Pinned;
            }
            private {
                HANDSHAKES: Array<Handshakes>, 1;
                /// The recent SYNs during a flood.
                RECENT_SYNS: Array<RecentSyns>, SYN_BUCKETS;
                /// Outside clients that recently completed a handshake.
                SYN_VERIFIED: Array<VerifiedClient>, SYN_BUCKETS;
                /// The number of UDP flows that were opened in the current second, for each hash bucket of
                /// sender addresses.
                UDP_QUOTAS: Array<UdpQuota>, SENDER_BUCKETS;
                /// The number of multicast copies in the current second, for each bucket of containers.
                MULTICAST_QUOTAS: Array<CopyQuota>, MULTICAST_BUCKETS;
                /// The number of entries that each sender has added to `HISTORY` in the current period.
                HISTORY_QUOTAS: Array<KindQuota>, HISTORY_TOTAL_SLOT + 1;
                /// Scratch space for data that does not fit on the 512-byte stack. The programs never preempt
                /// each other on one CPU.
                SCRATCH: PerCpuArray<Scratch<u32>>, 1;
                SCRATCH_V6: PerCpuArray<Scratch<Address>>, 1;
                ENCAP_BUFFER: PerCpuArray<EncapBuffer>, 1;
            }
        }
    };
}

macro_rules! constants {
    (
        synced { $($(#[$synced_doc:meta])* $synced:ident: $synced_type:ty, $entries:expr, $field:ident;)+ }
        shared { $($(#[$shared_doc:meta])* $shared:ident: $shared_type:ty, $capacity:expr, $pinning:expr;)+ }
        private { $($(#[$private_doc:meta])* $private:ident: $private_type:ty, $slots:expr;)+ }
    ) => {
        $(constants!($(#[$synced_doc])* $synced: $synced_type, Growing($entries), Pinned);)+
        $(constants!($(#[$shared_doc])* $shared: $shared_type, $capacity, $pinning);)+
        $(constants!($(#[$private_doc])* $private: Map<(), ()>, Fixed($slots), Unpinned);)+

        /// All maps.
        pub const ALL: &[MapSpec] = &[$($synced.spec,)+ $($shared.spec,)+ $($private.spec,)+];
    };
    ($(#[$doc:meta])* $name:ident: $type:ty, $capacity:expr, $pinning:expr) => {
        $(#[$doc])*
        pub const $name: $type = Map::new(stringify!($name), $capacity, $pinning);
    };
}
with_maps!(constants);

#[cfg(test)]
mod tests {
    extern crate std;

    use super::*;

    #[test]
    fn names_differ_in_the_kernel() {
        for map in ALL {
            let namesakes = ALL
                .iter()
                .filter(|other| other.kernel_name() == map.kernel_name());
            assert_eq!(namesakes.count(), 1, "{}", map.name);
        }
    }

    /// An upgrade reuses the pins of the same layout, with their old sizes and capacities. So each change of
    /// a pinned map needs a higher [`LAYOUT`]. That includes a new map, setting, counter or tail call.
    #[test]
    fn pinned_maps_change_only_with_the_layout() {
        let describe = |map: &MapSpec| std::format!("{} {:?} {:?}", map.name, map.entry_size, map.capacity);
        let pinned = ALL.iter().filter(|map| map.is_pinned());
        let text: std::string::String = pinned.map(describe).collect();
        let hash = (text.bytes()).fold(0u32, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
        assert_eq!(
            (LAYOUT, hash),
            (2, 710_476_314),
            "raise LAYOUT, and then update both numbers"
        );
    }

    /// An upgrade starts with an empty map if its name or its sizes have changed, and that ends open
    /// connections. So a change of this list needs code that converts the entries.
    #[test]
    fn inherited_maps_keep_their_names_and_sizes() {
        let inherited = ALL.iter().filter(|map| map.pinning == Inherited);
        let inherited = inherited.map(|map| (map.name, map.entry_size));
        let expected = [
            ("WITHDRAWN_PORTS", (20, 4)),
            ("RESOLVED", (24, 136)),
            ("POLICY_GENERATION", (4, 4)),
            ("MULTICAST_QUERIES", (24, 8)),
            ("FLOWS", (44, 56)),
            ("ROUTES", (40, 12)),
            ("WAITING_MESH", (44, 56)),
            ("WAITING_VIP", (44, 56)),
            ("FINISHED_TCP", (44, 56)),
            ("FINISHED_UDP", (44, 56)),
            ("UDP_OVER_QUOTA", (44, 56)),
            ("FINISHED_VIP", (44, 56)),
            ("FRAGMENTS", (40, 4)),
            ("PORT_CLAIMS", (20, 28)),
            ("UDP_CLIENTS", (4, 8)),
            ("IPSEC_SEEN", (4, 4)),
            ("PORT_SNAT_SEEN", (4, 4)),
            ("COLLISION_PORTS", (4, 256)),
            ("VIP_PORTS", (4, 256)),
            ("ORIGINAL_DST", (4, 100)),
        ];
        assert!(
            inherited.clone().eq(expected),
            "{:?}",
            inherited.collect::<std::vec::Vec<_>>()
        );
    }
}
