//! Builds the nodes, containers and clients of these tests as network namespaces on one switch. Can kill a
//! node, cut its tunnel, and move a floating IP.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use aya::maps::MapInfo;
use aya::programs::{ProgramInfo, loaded_programs};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use skep_ebpf_common::map_spec::Map;
use skep_ebpf_common::maps;
use skep_ebpf_loader::*;

use crate::cleanup;
use crate::netns::NetNs;

pub const MESH: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 1);
pub const RESOLVER: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 53);
/// The number of the next lab in this process.
static NEXT: AtomicU32 = AtomicU32::new(0);

/// A node with its data plane.
pub struct Node {
    pub space: NetNs,
    pub index: u32,
    pub address: Ipv4Addr,
    pub config: DatapathConfig,
    pub datapath: Option<Datapath>,
    pub uplink: u32,
    pub hook: Hook,
    pub build: Build,
    /// The namespace of its socket for encrypted networks, if it has one.
    #[expect(dead_code, reason = "the namespace ends with it")]
    tunnel: Option<NetNs>,
}

impl Node {
    /// Opens the data plane, or opens it again as a new agent would.
    pub fn open(&mut self) {
        let opened = self
            .space
            .run(|| Datapath::open_build(self.config.clone(), self.hook, self.build));
        self.datapath = Some(opened.unwrap_or_else(|error| panic!("{error}")));
    }

    /// The node's next agent is of another build with the same layout, so it loads and replaces all programs.
    pub fn rebuild(&mut self) {
        self.build.object = [self.build.object, &[0]].concat().leak();
    }

    /// Does something with the data plane, in the node's namespace.
    pub fn with<T: Send>(&mut self, action: impl FnOnce(&mut Datapath) -> T + Send) -> T {
        let datapath = self.datapath.as_mut().expect("open");
        self.space.run(|| action(datapath))
    }

    /// Returns the liveness maps, which the node's probes write.
    pub fn liveness(&mut self) -> Liveness {
        self.with(|d| d.liveness()).expect("pinned maps")
    }

    /// The pin directory of the node's current layout.
    pub fn pins(&self) -> PathBuf {
        self.config.pin_dir.join(format!("v{}", self.build.layout))
    }

    pub fn pin<K, V>(&self, map: Map<K, V>) -> PathBuf {
        self.pins().join(map.name())
    }

    /// Returns the node's loaded programs. They are recognized by their maps, because other programs on
    /// this machine may have the same names.
    pub fn programs(&self) -> Vec<ProgramInfo> {
        let own = [self.pin(maps::FLOWS), self.pin(maps::DROPS)].map(|pin| {
            let info = MapInfo::from_pin(pin);
            info.expect("a pinned map").id()
        });
        let uses_them = |program: &ProgramInfo| {
            let maps = program.map_ids().ok().flatten();
            maps.is_some_and(|maps| maps.iter().any(|map| own.contains(map)))
        };
        // Other programs may be unloaded while they are listed.
        loaded_programs().flatten().filter(uses_them).collect()
    }

    pub fn drops(&mut self, reason: DropReason) -> u64 {
        let drops = self.with(|d| d.drops()).expect("drops");
        drops
            .into_iter()
            .find(|(r, _)| *r == reason)
            .map_or(0, |(_, count)| count)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(datapath) = self.datapath.take()
            && let Err(error) = self.space.run(|| datapath.close(true))
        {
            eprintln!("{error}");
        }
        if !self.config.pin_dir.exists() {
            return;
        }
        if nix::mount::umount(&self.config.pin_dir).is_err()
            || std::fs::remove_dir(&self.config.pin_dir).is_err()
        {
            eprintln!("{} is left behind", self.config.pin_dir.display());
        }
    }
}

/// A container with one interface per address.
pub struct Container {
    pub space: NetNs,
    pub endpoints: Vec<EndpointEntry>,
}

/// The whole set-up.
pub struct Lab {
    prefix: String,
    pub nodes: Vec<Node>,
    pub client: NetNs,
    pub containers: Vec<Container>,
    pub tables: Tables,
    /// An address that each node has on `lo`.
    pub anycast: Option<Ipv4Addr>,
    /// Nodes and client have IPv6 addresses, too.
    has_ipv6: bool,
    wire: NetNs,
    hook: Hook,
    max_flows: u32,
    tunnelled: bool,
    next_container: u32,
}

/// The encapsulation overhead of a tunnelled IPv4 packet, in bytes.
pub const OUTER_HEADERS: u32 = 50;
pub const CLIENT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 100);
pub const CLIENT_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x100);

impl Lab {
    /// `count` nodes 192.0.2.1 and up, and a client beside them.
    pub fn new(count: u32) -> Self {
        Self::with_hook(count, kernel_hook())
    }

    /// Like [`Self::new`], with the programs attached at this kind of hook.
    pub fn with_hook(count: u32, hook: Hook) -> Self {
        Self::build(count, count, hook, 8192, false)
    }

    /// Two nodes, of which only the first has programs. That is enough for tests that hand packets to the
    /// programs one by one.
    pub fn with_passive_peer() -> Self {
        Self::with_passive_last(2)
    }

    /// `count` nodes, of which the last has no programs.
    pub fn with_passive_last(count: u32) -> Self {
        Self::build(count, count - 1, kernel_hook(), 8192, false)
    }

    /// One node with a table for this many established flows.
    pub fn with_flows(max_flows: u32) -> Self {
        Self::build(1, 1, kernel_hook(), max_flows, false)
    }

    /// Nodes with a separate tunnel for encrypted networks. The tunnel does not really encrypt here.
    pub fn tunnelled(count: u32) -> Self {
        Self::build(count, count, kernel_hook(), 8192, true)
    }

    /// The first `opened` nodes have a data plane.
    fn build(count: u32, opened: u32, hook: Hook, max_flows: u32, tunnelled: bool) -> Self {
        cleanup::sweep();
        // Each node keeps over 100 maps and programs open, so a few labs exceed the usual soft limit of 1024.
        let (_, max_files) = getrlimit(Resource::RLIMIT_NOFILE).expect("the limit of open files");
        setrlimit(Resource::RLIMIT_NOFILE, max_files, max_files).expect("raise the limit of open files");
        let prefix = format!(
            "{}{}-{}",
            cleanup::PREFIX,
            std::process::id(),
            NEXT.fetch_add(1, Ordering::Relaxed)
        );
        let wire = NetNs::new(format!("{prefix}-w"));
        // A snooping bridge sends IGMP reports at random times, which the nodes would count.
        wire.ip("link add br0 type bridge mcast_snooping 0");
        wire.ip("link set br0 up");
        wire.run(disable_bridge_netfilter);
        let client = NetNs::new(format!("{prefix}-c"));
        let mut lab = Self {
            prefix,
            nodes: Vec::new(),
            client,
            containers: Vec::new(),
            tables: Tables::default(),
            anycast: None,
            has_ipv6: false,
            wire,
            hook,
            max_flows,
            tunnelled,
            next_container: 1,
        };
        plug(&lab.wire, &lab.client, "pc", CLIENT);
        for index in 1..=count {
            let node = lab.node(index);
            lab.nodes.push(node);
        }
        lab.nodes.iter_mut().take(opened as usize).for_each(Node::open);
        lab.tables.nodes = (1..=count)
            .map(|index| NodeEntry {
                index,
                underlay: IpAddr::V4(node_address(index)),
                mtu: 1450,
                encrypted_mtu: 1390,
                tunnel: tunnelled.then(|| tunnel_address(index)).into_iter().collect(),
            })
            .collect();
        lab
    }

    fn node(&self, index: u32) -> Node {
        let space = NetNs::new(format!("{}-n{index}", self.prefix));
        let address = node_address(index);
        plug(&self.wire, &space, &format!("p{index}"), address);
        space.ip(&format!("link set eth0 address {}", mac(uplink_mac(index))));
        space.ip("link add skep-vxlan type vxlan external nolearning dstport 4789");
        space.ip("link set skep-vxlan mtu 1450 up");
        let tunnel = self.tunnelled.then(|| self.tunnel(&space, index));
        space.ip("link add skep0 type veth peer name skep1");
        space.ip("link set skep0 up");
        space.ip("link set skep1 up");
        let placeholders = format!("{}/{PLACEHOLDERS_PREFIX}", Ipv4Addr::from(PLACEHOLDERS));
        for destination in [format!("{MESH}/32"), placeholders] {
            space.ip(&format!("route add {destination} dev skep0 src {address}"));
        }
        let config = DatapathConfig {
            pin_dir: PathBuf::from(format!("/run/{}-n{index}", self.prefix)),
            vxlan_ifindex: space.ifindex("skep-vxlan"),
            tunnel_ifindex: tunnel.as_ref().map_or(0, |_| space.ifindex("skep-vxe")),
            host_ifindex: space.ifindex("skep1"),
            host_peer_ifindex: space.ifindex("skep0"),
            node_index: index,
            mesh_vni: 1,
            mesh_vni_forwarded: 2,
            resolver: RESOLVER,
            mesh_address: MESH,
            control_port: 2377,
            probe_port: 7946,
            data_path_port: 4789,
            max_flows: self.max_flows,
        };
        let uplink = space.ifindex("eth0");
        Node {
            space,
            index,
            address,
            config,
            datapath: None,
            uplink,
            hook: self.hook,
            build: Build::EMBEDDED,
            tunnel,
        }
    }

    /// Creates the VXLAN device whose socket is in a separate namespace. That namespace has one interface, on
    /// the same switch.
    fn tunnel(&self, space: &NetNs, index: u32) -> NetNs {
        let inside = NetNs::new(format!("{}-x{index}", self.prefix));
        plug(&self.wire, &inside, &format!("x{index}"), tunnel_address(index));
        inside.ip("link add skep-vxe type vxlan external nolearning dstport 4789");
        inside.ip(&format!("link set skep-vxe netns {}", space.name));
        space.ip("link set skep-vxe mtu 1450 up");
        inside
    }

    /// Sets the MTU of a node's uplink and of its switch port. Nodes are counted from 0.
    pub fn set_underlay(&self, node: usize, mtu: u32) {
        let node = &self.nodes[node];
        self.wire.ip(&format!("link set p{} mtu {mtu}", node.index));
        node.space.ip(&format!("link set eth0 mtu {mtu}"));
        node.space
            .ip(&format!("link set skep-vxlan mtu {}", mtu - OUTER_HEADERS));
    }

    /// Cuts or restores a node's tunnel for encrypted networks. Nodes are counted from 0.
    pub fn cut_tunnel(&self, node: usize, cut: bool) {
        let state = if cut { "down" } else { "up" };
        self.wire
            .ip(&format!("link set x{} {state}", self.nodes[node].index));
    }

    /// A container on a node (counted from 0) with an interface per (VNI, address); the first one has the
    /// default route.
    pub fn container(&mut self, node: usize, addresses: &[(u32, Ipv4Addr)]) -> usize {
        let number = self.next_container;
        self.next_container += 1;
        let space = NetNs::new(format!("{}-t{number}", self.prefix));
        let host = &self.nodes[node].space;
        let mut endpoints = Vec::new();
        for (at, (vni, address)) in addresses.iter().enumerate() {
            let veth = format!("v{number}x{at}");
            let inside = format!("eth{at}");
            let o = address.octets();
            host.ip(&format!(
                "link add {veth} type veth peer name {inside} netns {}",
                space.name
            ));
            host.ip(&format!("link set {veth} address {} up", mac(GATEWAY_MAC)));
            let own = mac([0x02, 0x42, o[0], o[1], o[2], o[3]]);
            space.ip(&format!("link set {inside} address {own} mtu 1450 up"));
            space.ip(&format!("address add {address}/24 dev {inside}"));
            if at == 0 {
                space.ip(&format!("route add default via {}", gateway(*address)));
            }
            endpoints.push(EndpointEntry {
                vni: *vni,
                address: IpAddr::V4(*address),
                node: self.nodes[node].index,
                local: Some(LocalEndpoint {
                    ifindex: host.ifindex(&veth),
                    container: number,
                    is_leaf: true,
                }),
            });
        }
        self.containers.push(Container { space, endpoints });
        self.containers.len() - 1
    }

    /// Puts the nodes and the client on one IPv6 network.
    pub fn enable_ipv6(&mut self) {
        self.has_ipv6 = true;
        self.client.add_ipv6_address("eth0", CLIENT_V6);
        for node in &self.nodes {
            node.space.add_ipv6_address("eth0", node_address_v6(node.index));
        }
    }

    /// An IPv6 address for a container, on the interface with this number.
    pub fn add_ipv6_address(&mut self, container: usize, at: usize, address: Ipv6Addr) {
        let container = &mut self.containers[container];
        container.space.add_ipv6_address(&format!("eth{at}"), address);
        let endpoint = EndpointEntry {
            address: IpAddr::V6(address),
            ..container.endpoints[at].clone()
        };
        container.endpoints.push(endpoint);
    }

    pub fn network(&mut self, vni: u32, subnet: &str, ingress: bool) {
        let subnet: ipnet::IpNet = subnet.parse().expect("a subnet");
        let gateway = match subnet {
            ipnet::IpNet::V4(subnet) => IpAddr::V4(subnet.hosts().next().expect("an address")),
            ipnet::IpNet::V6(subnet) => IpAddr::V6((u128::from(subnet.network()) + 1).into()),
        };
        self.tables.networks.push(NetworkEntry {
            vni,
            subnet,
            more_subnets: Vec::new(),
            gateway,
            mtu: 1450,
            internal: false,
            ingress,
            encrypted: false,
        });
    }

    /// Returns the tables as a node sees them. Remote endpoints have no interface, and networks without a
    /// local endpoint are left out.
    pub fn tables_of(&self, node: usize) -> Tables {
        let node = &self.nodes[node];
        let mut tables = self.tables.clone();
        tables.uplinks = vec![UplinkEntry {
            ifindex: node.uplink,
            addresses: [node.address]
                .into_iter()
                .chain(self.anycast)
                .map(IpAddr::V4)
                .chain(self.has_ipv6.then(|| node_address_v6(node.index).into()))
                .collect(),
            ..UplinkEntry::default()
        }];
        for entry in &mut tables.floating_ips {
            entry.ifindex = node.uplink;
        }
        tables.endpoints = self.containers.iter().flat_map(|c| c.endpoints.clone()).collect();
        for endpoint in &mut tables.endpoints {
            endpoint.local = endpoint.local.filter(|_| endpoint.node == node.index);
        }
        let local: BTreeSet<u32> = tables
            .endpoints
            .iter()
            .filter(|endpoint| endpoint.local.is_some())
            .map(|endpoint| endpoint.vni)
            .collect();
        tables.networks.retain(|network| local.contains(&network.vni));
        tables
    }

    /// Adds a floating IP that any node can hold.
    pub fn add_floating_ip(&mut self, address: Ipv4Addr, dedicated: bool) {
        self.tables.floating_ips.push(FloatingIpEntry {
            address: IpAddr::V4(address),
            ifindex: 0,
            dedicated,
        });
    }

    /// Notifies all nodes that `node` (counted from 0) holds the address for the time `lease`.
    pub fn hold(&mut self, address: Ipv4Addr, node: usize, lease: Duration) {
        let until = (Datapath::now().expect("a clock") + lease).as_nanos() as u64;
        let active_node = self.nodes[node].index;
        for (at, other) in self.nodes.iter_mut().enumerate() {
            let own = (at == node).then_some(until);
            other
                .liveness()
                .set_active_node(IpAddr::V4(address), Some(active_node), own)
                .expect("hold");
        }
    }

    /// Has the effect of a gratuitous ARP: the client now sends packets for the address to this node.
    pub fn announce(&self, address: Ipv4Addr, node: usize) {
        let mac = mac(uplink_mac(self.nodes[node].index));
        self.client
            .ip(&format!("neigh replace {address} lladdr {mac} dev eth0"));
    }

    /// A node dies: no packet leaves it or reaches it.
    pub fn kill(&self, node: usize) {
        self.wire
            .ip(&format!("link set p{} down", self.nodes[node].index));
    }

    /// Writes the tables to one node (counted from 0).
    pub fn sync_one(&mut self, node: usize) {
        let tables = self.tables_of(node);
        self.nodes[node].with(|d| d.sync(&tables)).expect("sync");
    }

    /// Writes the tables to every node that has a data plane.
    pub fn sync(&mut self) -> Vec<SyncReport> {
        let is_open = |at: &usize| self.nodes[*at].datapath.is_some();
        let open: Vec<usize> = (0..self.nodes.len()).filter(is_open).collect();
        open.into_iter()
            .map(|at| {
                let tables = self.tables_of(at);
                let report = self.nodes[at].with(|d| d.sync(&tables)).expect("sync");
                assert!(report.failed.is_empty(), "{:?}", report.failed);
                report
            })
            .collect()
    }
}

/// Disables bridge netfilter, which is on where Docker has loaded br_netfilter. A real cable has no firewall.
fn disable_bridge_netfilter() {
    let settings = std::fs::read_dir("/proc/sys/net/bridge").into_iter().flatten();
    for setting in settings.flatten() {
        if setting
            .file_name()
            .to_string_lossy()
            .starts_with("bridge-nf-call-")
        {
            std::fs::write(setting.path(), "0").expect("a setting of this namespace");
        }
    }
}

fn plug(wire: &NetNs, space: &NetNs, port: &str, address: Ipv4Addr) {
    wire.ip(&format!(
        "link add {port} type veth peer name eth0 netns {}",
        space.name
    ));
    wire.ip(&format!("link set {port} master br0 up"));
    space.ip(&format!("address add {address}/24 dev eth0"));
    space.ip("link set eth0 up");
}

pub fn node_address(index: u32) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, index as u8)
}

pub fn node_address_v6(index: u32) -> Ipv6Addr {
    Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, index as u16)
}

pub fn tunnel_address(index: u32) -> Ipv4Addr {
    Ipv4Addr::from(TUNNEL_ADDRESSES | index)
}

/// MAC address of a node's uplink.
pub fn uplink_mac(index: u32) -> [u8; 6] {
    [2, 0xaa, 0, 0, 0, index as u8]
}

pub fn gateway(address: Ipv4Addr) -> Ipv4Addr {
    let o = address.octets();
    Ipv4Addr::new(o[0], o[1], o[2], 1)
}

fn mac(bytes: [u8; 6]) -> String {
    bytes.map(|b| format!("{b:02x}")).join(":")
}
