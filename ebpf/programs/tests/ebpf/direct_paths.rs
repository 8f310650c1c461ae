//! Tests direct paths, on which packets go between nodes without VXLAN. The tests grant the permissions that
//! the agent would. See `malformed/direct_paths.rs` for random packets.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use skep_ebpf_common::{MESH_FORWARD, MeshHeader};
use skep_ebpf_loader::*;

use crate::lab::{CLIENT, Lab, node_address, uplink_mac};
use crate::packets::{ACK, Frame, SYN, TCP, UDP};
use crate::single_packets::{self, CLOSED, FAR, HERE, NEIGHBOUR, TASK, client_frame, container_frame};
use crate::workloads::*;

const HOUR: Duration = Duration::from_secs(3600);

fn in_an_hour() -> Duration {
    Datapath::now().expect("a clock") + HOUR
}

/// Lets a node (counted from 0) send all traffic to the node with the index `peer`, and accept that node's.
pub fn open_path(lab: &mut Lab, node: usize, peer: u32, until: Duration) -> DirectPaths {
    let node = &mut lab.nodes[node];
    let link = DirectLink {
        ifindex: node.uplink,
        own_mac: uplink_mac(node.index),
        peer_mac: uplink_mac(peer),
        mtu: 1450,
    };
    let mut paths = node.with(|d| d.direct_paths()).expect("pinned maps");
    let address = node_address(peer);
    for traffic in DirectTraffic::ALL {
        paths.permit(address, &link, traffic, until).expect("permit");
    }
    paths.accept(link.peer_mac, peer, address, until).expect("accept");
    paths
}

/// The lab of `single_packets.rs`, with an open path from the first node to the second.
pub fn lab() -> Lab {
    let mut lab = single_packets::lab();
    lab.tables.has_direct_paths = true;
    lab.sync();
    open_path(&mut lab, 0, 2, in_an_hour());
    lab
}

fn run(lab: &mut Lab, program: Program, ifindex: u32, bytes: &[u8]) -> TestOutcome {
    let packet = TestPacket {
        bytes,
        ifindex,
        segment_size: 0,
        repeat: 1,
    };
    lab.nodes[0].with(|d| d.test_run(program, &packet)).expect("run")
}

fn veth(lab: &Lab, container: usize, at: usize) -> u32 {
    lab.containers[container].endpoints[at]
        .local
        .expect("local")
        .ifindex
}

fn send(lab: &mut Lab, frame: &Frame) -> TestOutcome {
    let ifindex = veth(lab, 0, 0);
    run(lab, Program::Container, ifindex, &frame.bytes())
}

fn receive(lab: &mut Lab, bytes: &[u8]) -> TestOutcome {
    let ifindex = lab.nodes[0].uplink;
    run(lab, Program::Uplink, ifindex, bytes)
}

fn from_peer(source: Ipv4Addr, destination: Ipv4Addr, port: u16) -> Frame {
    Frame {
        source_mac: uplink_mac(2),
        destination_mac: uplink_mac(1),
        ..container_frame(source, destination, TCP, port)
    }
}

fn how(outcome: &TestOutcome) -> Option<Redirect> {
    match outcome.verdict {
        Verdict::Redirect { how, .. } => Some(how),
        _ => None,
    }
}

#[test]
fn a_packet_goes_direct_only_with_a_permission_and_the_fast_path() {
    let mut lab = lab();
    let frame = container_frame(HERE, FAR, TCP, 80);
    let direct = Frame {
        source_mac: uplink_mac(1),
        destination_mac: uplink_mac(2),
        ..frame.clone()
    };
    assert_eq!(send(&mut lab, &frame).bytes, direct.bytes());
    for (has_direct_paths, is_fast_path_off) in [(false, false), (true, true)] {
        lab.tables.has_direct_paths = has_direct_paths;
        lab.tables.is_fast_path_off = is_fast_path_off;
        lab.sync();
        assert_eq!(how(&send(&mut lab, &frame)), Some(Redirect::Tunnel));
        let verdict = receive(&mut lab, &from_peer(FAR, HERE, 80).bytes()).verdict;
        assert_eq!(verdict, Verdict::Pass);
    }
    lab.tables.is_fast_path_off = false;
    lab.sync();
    let mut paths = open_path(&mut lab, 0, 2, Duration::from_secs(1));
    assert_eq!(how(&send(&mut lab, &frame)), Some(Redirect::Tunnel));
    let verdict = receive(&mut lab, &from_peer(FAR, HERE, 80).bytes()).verdict;
    assert_eq!(verdict, Verdict::Pass);

    // The second call removes the idle entry, and the next packet creates it again.
    let now = Datapath::now().expect("a clock");
    let traffic = [(node_address(2), DirectTraffic::Ipv4)];
    assert_eq!(paths.take_traffic(now).expect("traffic"), traffic);
    assert!(paths.take_traffic(now).expect("traffic").is_empty());
    assert_eq!(how(&send(&mut lab, &frame)), Some(Redirect::Tunnel));
    assert_eq!(paths.take_traffic(now).expect("traffic"), traffic);
}

#[test]
fn an_encrypted_network_or_mesh_never_goes_direct() {
    let mut lab = lab();
    lab.tables.networks[0].encrypted = true;
    lab.tables.mesh_encrypted = true;
    lab.sync();
    let no_tunnel = Verdict::Drop(DropReason::NoTunnel);
    assert_eq!(
        send(&mut lab, &container_frame(HERE, FAR, TCP, 80)).verdict,
        no_tunnel
    );
    let request = client_frame(node_address(1), TCP, 8081);
    assert_eq!(receive(&mut lab, &request.bytes()).verdict, no_tunnel);
    for frame in [from_peer(FAR, HERE, 80), from_peer(CLIENT, node_address(2), 8080)] {
        let verdict = receive(&mut lab, &frame.bytes()).verdict;
        assert_eq!(verdict, Verdict::Drop(DropReason::EncryptionMismatch));
    }
}

#[test]
fn a_hostile_machine_gains_nothing() {
    let mut lab = lab();
    let genuine = from_peer(FAR, HERE, 80);
    assert_eq!(how(&receive(&mut lab, &genuine.bytes())), Some(Redirect::Peer));
    // With its own MAC address, its packets are those of any outside host.
    for frame in [
        genuine,
        from_peer(CLIENT, node_address(2), 8080),
        from_peer(node_address(1), CLIENT, 80),
    ] {
        let frame = Frame {
            source_mac: [2, 9, 9, 9, 9, 9],
            ..frame
        };
        assert_eq!(receive(&mut lab, &frame.bytes()).verdict, Verdict::Pass);
    }
    // With a node's MAC address, it gets the checks of VXLAN from that node.
    for (source, destination, reason) in [
        (CLIENT, HERE, DropReason::PeerSpoofed),
        (NEIGHBOUR, HERE, DropReason::PeerSpoofed),
        (FAR, CLOSED, DropReason::PeerSpoofed),
        (HERE, FAR, DropReason::NotLocal),
    ] {
        let verdict = receive(&mut lab, &from_peer(source, destination, 80).bytes()).verdict;
        assert_eq!(verdict, Verdict::Drop(reason), "{source} to {destination}");
    }
}

#[test]
fn the_mesh_goes_direct_only_if_its_header_is_implied() {
    let mut lab = lab();
    let floating_ip = Ipv4Addr::new(192, 0, 2, 200);
    lab.add_floating_ip(floating_ip, false);
    lab.sync();
    let request = |lab: &mut Lab, dialed| how(&receive(lab, &client_frame(dialed, TCP, 8081).bytes()));
    assert_eq!(request(&mut lab, node_address(1)), Some(Redirect::Plain));
    assert_eq!(request(&mut lab, floating_ip), Some(Redirect::Tunnel));

    // A reply to this node's own address would look like a client's packet.
    for (client, expected) in [(CLIENT, Redirect::Plain), (node_address(1), Redirect::Tunnel)] {
        let delivered = receive(&mut lab, &from_peer(client, node_address(2), 8080).bytes());
        assert_eq!(Frame::read(&delivered.bytes).destination, TASK);
        let reply = Frame {
            source_port: 80,
            flags: SYN | ACK,
            ..container_frame(TASK, client, TCP, 40_000)
        };
        let ifindex = veth(&lab, 1, 1);
        let outcome = run(&mut lab, Program::Container, ifindex, &reply.bytes());
        assert_eq!(how(&outcome), Some(expected), "{client}");
    }

    // A new task list unsettles the port.
    lab.tables.published[1] = published(8081, [(ingress(13), 2)]);
    lab.sync();
    let outcome = receive(&mut lab, &client_frame(node_address(1), TCP, 8081).bytes());
    assert_eq!(how(&outcome), Some(Redirect::Tunnel));
    let inner = Frame::read(&outcome.bytes);
    let header = MeshHeader::read(inner.destination_mac, inner.source_mac);
    assert_eq!(header.map(|header| header.kind), Some(MESH_FORWARD));
}

#[test]
fn a_test_packet_reaches_the_agent_and_no_container_can_send_one() {
    let as_test = |frame: Frame| {
        let mut payload = vec![0; DIRECT_TEST_OFFSET - 8];
        payload.extend(DIRECT_TEST_MAGIC.to_be_bytes());
        let mut bytes = Frame {
            protocol: UDP,
            payload,
            ..frame
        }
        .bytes();
        bytes[22] = DIRECT_TEST_TTL;
        bytes
    };
    let mut lab = lab();
    let ifindex = veth(&lab, 0, 0);
    let imitation = as_test(container_frame(HERE, FAR, UDP, 80));
    let outcome = run(&mut lab, Program::Container, ifindex, &imitation);
    assert_eq!(how(&outcome), Some(Redirect::Tunnel));

    lab.tables.has_direct_paths = false;
    lab.sync();
    let outcome = receive(&mut lab, &as_test(from_peer(FAR, HERE, 80)));
    let to_agent = Verdict::Redirect {
        how: Redirect::Plain,
        ifindex: lab.nodes[0].config.host_ifindex,
        vni: 0,
        remote: 0,
    };
    assert_eq!(outcome.verdict, to_agent);
    assert_eq!(outcome.bytes[12..14], ETHERTYPE_DIRECT_TEST.to_be_bytes());
}

#[test]
fn real_traffic_needs_no_vxlan() {
    let v6 = |last| Ipv6Addr::new(0xfd00, 3, 0, 0, 0, 0, 0, last);
    let mut lab = Lab::new(2);
    lab.network(APP, "10.0.1.0/24", false);
    lab.network(APP, "fd00:3::/64", false);
    lab.network(INGRESS, "10.255.0.0/24", true);
    let client = lab.container(0, &[(APP, app(10))]);
    let task = lab.container(1, &[(APP, app(11)), (INGRESS, ingress(11))]);
    lab.add_ipv6_address(client, 0, v6(10));
    lab.add_ipv6_address(task, 0, v6(11));
    lab.tables.services.push(ServiceEntry {
        vni: APP,
        vip: app(2).into(),
        backends: vec![app(11).into()],
        prefers_local: false,
    });
    lab.tables.published.push(published(8080, [(ingress(11), 2)]));
    lab.tables.has_direct_paths = true;
    lab.sync();
    serve_byte_count(&lab.containers[task].space, 80);
    for (node, peer) in [(0, 2), (1, 1)] {
        open_path(&mut lab, node, peer, in_an_hour());
        // VXLAN packets go to a MAC address that nobody has.
        let address = node_address(peer);
        let neighbour = format!("neigh replace {address} lladdr 02:00:00:00:00:99 dev eth0");
        lab.nodes[node].space.ip(&neighbour);
    }
    let from = &lab.containers[client].space;
    upload(from, app(11), 80).expect("to a task");
    upload(from, v6(11), 80).expect("over IPv6");
    upload(from, app(2), 80).expect("to a virtual IP");
    upload(&lab.client, node_address(1), 8080).expect("through the mesh");
}
