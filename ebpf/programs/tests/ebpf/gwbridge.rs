//! Tests the translation between containers and their aliases on `docker_gwbridge`. A short table stands in
//! for the agent's, which the oracle's `host_configurations` tests.

use std::net::{Ipv4Addr, UdpSocket};

use skep_ebpf_loader::*;
use socket2::{Domain, Socket, Type};

use crate::lab::{CLIENT, Lab, MESH, node_address};
use crate::netns::command;
use crate::workloads::*;

const ALIAS: Ipv4Addr = Ipv4Addr::new(172, 18, 255, 254);
const NEXT_HOP_MAC: &str = "02:42:00:00:00:01";

fn nft(lab: &Lab, line: &str) {
    lab.nodes[0].space.run(|| command(&format!("nft {line}")));
}

/// One node with one container. The node forwards only what arrives on the bridge from the alias, and the
/// replies.
fn lab() -> Lab {
    let mut lab = Lab::new(1);
    lab.network(APP, "10.0.1.0/24", false);
    lab.container(0, &[(APP, app(10))]);
    let space = &lab.nodes[0].space;
    for (setting, value) in [("ip_forward", "1"), ("conf/all/rp_filter", "1")] {
        let written = space.run(|| std::fs::write(format!("/proc/sys/net/ipv4/{setting}"), value));
        written.expect(setting);
    }
    space.ip("link add docker_gwbridge address 02:00:00:00:00:02 up type bridge");
    space.ip("address add 172.18.0.1/16 dev docker_gwbridge");
    space.ip("link add skep-br0 up master docker_gwbridge type veth peer name skep-br1");
    space.ip("link set skep-br1 up");
    // The kernel activates the port and then the bridge in the background. Until then, both drop packets.
    // A bridge that has never lost its carrier keeps the state UNKNOWN.
    let show = |link: &str| command(&format!("ip -n {} link show {link}", space.name));
    wait_until("the bridge forwards", || {
        show("skep-br0").contains("state UP") && !show("docker_gwbridge").contains("state DOWN")
    });
    space.ip(&format!(
        "neighbour add {MESH} lladdr {NEXT_HOP_MAC} dev docker_gwbridge"
    ));
    space.ip(&format!(
        "route add {ALIAS} via {MESH} dev docker_gwbridge onlink"
    ));
    lab.tables.gwbridge = Some(GwbridgeEntry {
        ifindex: space.ifindex("docker_gwbridge"),
        port_ifindex: space.ifindex("skep-br0"),
        mac: [2, 0, 0, 0, 0, 2],
        address: "172.18.0.1/16".parse().expect("an address"),
        aliases: [(app(10), ALIAS)].into(),
    });
    lab.tables.other_addresses = vec![[172, 18, 0, 1].into()];
    let table = format!(
        "table ip test {{
            chain skep_forward {{
                type filter hook forward priority filter; policy drop;
                iifname docker_gwbridge ip saddr {ALIAS} accept;
                oifname docker_gwbridge ct state established,related meta mark set {TRACKED_MARK} accept;
            }};
            chain skep_snat {{ type nat hook postrouting priority srcnat; oifname eth0 masquerade; }};
        }}"
    );
    nft(&lab, &table);
    lab.sync();
    lab
}

#[test]
fn outgoing_connections_pass_the_bridge_in_both_directions() {
    let lab = lab();
    let container = &lab.containers[0].space;
    serve(&lab.client, 80, "outside");
    let output = fetch(container, CLIENT, 80).expect("forwarded");
    assert_eq!(output, format!("outside {}", node_address(1)));
    assert!(ping(container, CLIENT));
}

#[test]
fn other_machines_do_not_reach_an_alias_without_the_firewall() {
    let mut lab = lab();
    nft(&lab, "flush ruleset");
    lab.client
        .ip(&format!("route add {ALIAS} via {}", node_address(1)));
    assert!(!ping(&lab.client, ALIAS));
    assert_eq!(lab.nodes[0].drops(DropReason::OtherNetwork), 1);
}

#[test]
fn only_the_host_itself_counts_as_the_host() {
    let mut lab = lab();
    nft(&lab, "flush ruleset");
    assert!(ping(&lab.nodes[0].space, ALIAS));
    // Docker's rules stay when Skep's table is deleted, and may give a packet the host's address.
    nft(
        &lab,
        "table ip docker { chain snat_all { type nat hook postrouting priority srcnat; masquerade; }; }",
    );
    lab.client
        .ip(&format!("route add {ALIAS} via {}", node_address(1)));
    assert!(!ping(&lab.client, ALIAS));
    assert_eq!(lab.nodes[0].drops(DropReason::OtherNetwork), 1);
}

#[test]
fn error_about_a_ping_quotes_the_containers_address() {
    let lab = lab();
    nft(&lab, "insert rule ip test skep_forward ip protocol icmp reject");
    let error = lab.containers[0].space.run(|| {
        let socket = Socket::new(
            Domain::IPV4,
            Type::from(nix::libc::SOCK_RAW),
            Some(socket2::Protocol::ICMPV4),
        );
        let socket = UdpSocket::from(socket.expect("raw socket"));
        socket.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
        socket
            .send_to(&[8, 0, 0xf7, 0xff, 0, 0, 0, 0], (CLIENT, 0))
            .expect("send");
        let mut packet = [0; 128];
        socket.recv(&mut packet).expect("an error");
        packet
    });
    // The quoted packet follows the IP header and the ICMP header.
    assert_eq!(error[28..][12..16], app(10).octets());
}
