//! The topologies. Each starts as a flat network: node N has 192.168.50.N on `eth0`. The client has
//! 192.168.50.250, is the nodes' default gateway, and stands for the internet as 203.0.113.1.

use anyhow::Result;
use skep_tests::network;

use crate::fixture::{Fixture, Path, Topology, sh};
use crate::{checks, hostile_segment, ipv6_only, nat, self_repair};

const LAN: Path = Path {
    client: "192.168.50.250",
    nodes: "192.168.50",
};
const BASE: Topology = Topology {
    connect: |_| Ok(()),
    advertise: LAN.nodes,
    internet: "203.0.113.1",
    egress: LAN.nodes,
    paths: &[LAN],
    is_encrypted: false,
    is_one_segment: true,
    before_direct_paths: "true",
    agent_options: &[],
    extra: |_| Ok(()),
};

pub const FLAT: Topology = Topology {
    // Unlike tcx links, filters can be deleted by other programs.
    agent_options: &["--attach", "clsact"],
    extra: self_repair::everything_is_restored,
    ..BASE
};

/// A LAN with direct paths, a switch that filters at times, and a machine that forges packets.
pub const HOSTILE_SEGMENT: Topology = Topology {
    extra: hostile_segment::checks,
    ..BASE
};

/// Hetzner and Google Cloud: /32 addresses, no neighbours but the router, source filtering, MTU 1450. A load
/// balancer's address is local by a route.
pub const ROUTED: Topology = Topology {
    connect: connect_routed,
    is_one_segment: false,
    paths: &[
        LAN,
        Path {
            client: "203.0.113.1",
            nodes: "198.51.100",
        },
    ],
    ..BASE
};

fn connect_routed(fixture: &Fixture) -> Result<()> {
    fixture.on_client(
        "ip link set eth0 mtu 1450
        sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.eth0.send_redirects=0
        nft 'table ip cloud { chain sources { type filter hook prerouting priority raw; }; }'
        for N in 1 2; do
            ip route add 198.51.100.$N via 192.168.50.$N src 203.0.113.1
            nft add rule ip cloud sources ether saddr 52:54:00:00:32:0$N ip saddr != { 192.168.50.$N, 198.51.100.$N } drop
        done",
    )?;
    fixture
        .cluster
        .nodes
        .iter()
        .try_for_each(|node| node.set_isolated(true))?;
    fixture.on_nodes(
        "ip -4 address flush dev eth0
        ip link set eth0 mtu 1450
        ip address add 192.168.50.$N/32 dev eth0
        ip route add default via 192.168.50.250 dev eth0 onlink
        ip route add local 198.51.100.$N dev eth0 proto 66",
    )
}

/// AWS, Google Cloud and Oracle: the nodes advertise public addresses that only the router knows.
pub const NAT: Topology = Topology {
    connect: nat::connect,
    is_one_segment: false,
    advertise: "198.51.100",
    egress: "198.51.100",
    paths: &[Path {
        client: "203.0.113.1",
        nodes: "198.51.100",
    }],
    extra: nat::checks,
    ..BASE
};

/// The hosts have no IPv4 address. Their default route comes from router advertisements.
pub const IPV6_ONLY: Topology = Topology {
    connect: ipv6_only::connect,
    is_one_segment: false,
    advertise: "2001:db8:50::",
    internet: "[2001:db8:99::1]",
    egress: "2001:db8:50::",
    paths: &[Path {
        client: "2001:db8:50::250",
        nodes: "2001:db8:50::",
    }],
    extra: ipv6_only::checks,
    ..BASE
};

/// Tailscale: the swarm runs over tun devices with MTU 1280. Clients are on the LAN and on the VPN.
pub const VPN: Topology = Topology {
    connect: connect_vpn,
    is_one_segment: false,
    advertise: "100.64.0",
    paths: &[
        LAN,
        Path {
            client: "100.64.0.250",
            nodes: "100.64.0",
        },
    ],
    is_encrypted: true,
    extra: restart_vpn,
    ..BASE
};

const WIREGUARD: &str = r#"
    key() { printf '%16s%16s' "$1" key | base64; }
    wireguard-go wg0 >/dev/null 2>&1
    key $N | wg set wg0 listen-port 51820 private-key /dev/stdin
    ip link set wg0 mtu 1280 up
    for peer in 1 2 250; do
        [ $peer = $N ] || wg set wg0 peer "$(key $peer | wg pubkey)" endpoint 192.168.50.$peer:51820 \
            allowed-ips 100.64.0.$peer/32,198.51.100.$peer/32 persistent-keepalive ${KEEPALIVE:-off}
    done
    ip address add 100.64.0.$N/24 dev wg0"#;

fn connect_vpn(fixture: &Fixture) -> Result<()> {
    // The control socket must not be in the machine's own /run.
    fixture.on_client(&format!("mount -t tmpfs tmpfs /run; N=250 {WIREGUARD}"))?;
    fixture.on_nodes(WIREGUARD)
}

/// The new device has another index. The keepalive starts the handshakes at once.
fn restart_vpn(fixture: &Fixture) -> Result<()> {
    let stop = "ip link delete wg0; while pgrep -x -r R,S,D wireguard-go; do sleep 0.1; done";
    sh(
        &*fixture.cluster.node(2).space()?,
        &format!("{stop}; N=2 KEEPALIVE=25 {WIREGUARD}"),
    )?;
    checks::published_ports(fixture)?;
    checks::hairpin(fixture)?;
    checks::overlays(fixture)
}

/// Proxmox: the host's addresses are on bridges, whose frames pass the firewall. The bridges have MAC
/// addresses of their own.
pub const BRIDGE: Topology = Topology {
    connect: connect_bridges,
    paths: &[LAN, PRIVATE],
    extra: |fixture| checks::floating_ip(fixture).and_then(|()| checks::skep_test_network(fixture)),
    ..BASE
};

fn connect_bridges(fixture: &Fixture) -> Result<()> {
    add_private_network(fixture)?;
    fixture.on_nodes(
        "sysctl -qw net.bridge.bridge-nf-call-iptables=1
        for i in 0 1; do
            ip -4 address flush dev eth$i
            ip link add vmbr$i address 52:54:00:00:0$i:0$N up type bridge forward_delay 0
            ip link set eth$i master vmbr$i
        done
        ip address add 192.168.50.$N/24 dev vmbr0
        ip address add 192.168.60.$N/24 dev vmbr1
        ip route add default via 192.168.50.250",
    )
}

/// Unraid and some NAS systems: the host has an address on a macvlan above a bridge. The first bridge has no
/// address itself.
pub const MACVLAN: Topology = Topology {
    connect: connect_macvlans,
    // The bridge also answers ARP requests for the macvlan's address (ARP flux). If its answer is the first,
    // the direct path stays closed.
    before_direct_paths: "peer=$((3 - N))
        ip neighbour replace 192.168.50.$peer lladdr 52:54:00:01:00:0$peer dev shim0",
    ..BRIDGE
};

fn connect_macvlans(fixture: &Fixture) -> Result<()> {
    connect_bridges(fixture)?;
    fixture.on_nodes(
        "for i in 0 1; do
            ip -4 address flush dev vmbr$i
            ip link add shim$i link vmbr$i address 52:54:00:01:0$i:0$N up type macvlan mode bridge
        done
        ip address add 192.168.50.$N/24 dev shim0
        ip address add 192.168.60.$N/24 dev shim1
        ip address add 192.168.61.$N/24 dev vmbr1
        ip route add default via 192.168.50.250",
    )
}

/// The swarm runs over a private network. A VPN serves only clients, who also dial an address of the public
/// interface through it.
pub const TWO_INTERFACES: Topology = Topology {
    connect: connect_two_interfaces,
    advertise: PRIVATE.nodes,
    paths: &[
        LAN,
        PRIVATE,
        Path {
            client: "100.64.0.250",
            nodes: "100.64.0",
        },
        Path {
            client: "100.64.0.250",
            nodes: "198.51.100",
        },
    ],
    ..BASE
};

fn connect_two_interfaces(fixture: &Fixture) -> Result<()> {
    add_private_network(fixture)?;
    connect_vpn(fixture)?;
    fixture.on_client("ip route add 198.51.100.0/24 dev wg0")?;
    fixture.on_nodes("ip address add 198.51.100.$N/32 dev eth0; sysctl -qw net.ipv4.conf.all.rp_filter=1")
}

const PRIVATE: Path = Path {
    client: "192.168.60.250",
    nodes: "192.168.60",
};

/// Connects `eth1` of the nodes and the client to a second bridge of the switch.
fn add_private_network(fixture: &Fixture) -> Result<()> {
    let cluster = &fixture.cluster;
    let mut pids = vec![cluster.client.space().init().pid];
    for node in &cluster.nodes {
        pids.push(node.space()?.init().pid);
    }
    let mut lines = vec!["link add br1 up type bridge forward_delay 0".to_string()];
    lines.extend(
        pids.iter()
            .map(|pid| format!("link add p{pid} master br1 up type veth peer name eth1 netns {pid}")),
    );
    network::configure(cluster.switch(), &lines)?;
    let address = "ip address add 192.168.60.$N/24 dev eth1; ip link set eth1 up";
    fixture.on_client(&format!("N=250; {address}"))?;
    fixture.on_nodes(address)
}
