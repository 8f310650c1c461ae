//! Tests attacks on the flow tables with forged IPv4 and IPv6 packets. The attacker fakes handshakes without
//! knowing the task's sequence number. The attacker also sends resets and FINs for other clients'
//! connections, and floods of datagrams. See `flow_table_pressure.rs` for tests with a full table.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use skep_ebpf_loader::*;

use crate::flow_table_pressure::{PORT, Pair, assert_all_alive};
use crate::lab::{Lab, node_address, node_address_v6, uplink_mac};
use crate::packets::{ACK, FIN, Frame, RST, SYN, TCP, UDP};
use crate::workloads::*;

const LIMIT: u32 = 256;
/// More flows than any table of half-open flows holds.
const FLOOD_FLOWS: u32 = 4096;
const TASK_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xff, 0, 0, 0, 0, 0, 10);
const VIP: u8 = 2;
/// The sequence number of the task's SYN.
const TASK_ISN: u32 = 0x1234_5678;
const HOUR: Duration = Duration::from_secs(3600);

/// One node: a task behind a VIP and behind a port that is published for both protocols and families, and a
/// client container.
fn lab(flows: u32) -> Lab {
    let mut lab = Lab::with_flows(flows);
    lab.enable_ipv6();
    lab.network(APP, "10.0.1.0/24", false);
    lab.network(INGRESS, "10.255.0.0/24", true);
    lab.network(INGRESS, "fd00:ff::/64", true);
    let task = lab.container(0, &[(INGRESS, ingress(10)), (APP, app(10))]);
    lab.add_ipv6_address(task, 0, TASK_V6);
    lab.containers[task]
        .space
        .ip("-6 route add default via fd00:ff::1");
    lab.container(0, &[(APP, app(9))]);
    lab.tables.services.push(ServiceEntry {
        vni: APP,
        vip: app(VIP).into(),
        backends: vec![app(10).into()],
        prefers_local: false,
    });
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let mut entry = published(PORT, [(ingress(10), 1)]);
        entry.protocol = protocol;
        lab.tables.published.push(entry.clone());
        std::sync::Arc::make_mut(&mut entry.tasks)[0].address = TASK_V6.into();
        lab.tables.published_v6.push(entry);
    }
    lab.sync();
    lab
}

/// A packet's contents, apart from its addresses.
#[derive(Clone, Copy)]
enum Kind {
    /// Flags, sequence number, acknowledged number.
    Tcp(u8, u32, u32),
    Udp,
}

/// A frame whose transport checksum is wrong: only the programs see it.
fn frame(source_mac: [u8; 6], from: SocketAddr, to: SocketAddr, kind: Kind) -> Vec<u8> {
    let v4 = |address: SocketAddr| match address.ip() {
        IpAddr::V4(address) => address,
        IpAddr::V6(_) => Ipv4Addr::UNSPECIFIED,
    };
    let (protocol, flags) = match kind {
        Kind::Tcp(flags, ..) => (TCP, flags),
        Kind::Udp => (UDP, 0),
    };
    let mut bytes = Frame {
        source_mac,
        destination_mac: uplink_mac(1),
        protocol,
        source: v4(from),
        destination: v4(to),
        source_port: from.port(),
        destination_port: to.port(),
        flags,
        dont_fragment: true,
        payload: Vec::new(),
    }
    .bytes();
    if let Kind::Tcp(_, sequence, acknowledged) = kind {
        bytes[38..46].copy_from_slice(&[sequence.to_be_bytes(), acknowledged.to_be_bytes()].concat());
    }
    if let (IpAddr::V6(from), IpAddr::V6(to)) = (from.ip(), to.ip()) {
        let length = (bytes.len() - 34) as u8;
        let head = [0x86, 0xdd, 0x60, 0, 0, 0, 0, length, protocol, 64];
        bytes.splice(12..34, [&head[..], &from.octets(), &to.octets()].concat());
    }
    bytes
}

/// Hands packets to the programs of the node.
struct Forger<'a> {
    datapath: &'a mut Datapath,
    uplink: u32,
    /// The interfaces of the task in both networks, and of the client container.
    veths: [u32; 3],
}

impl Forger<'_> {
    fn run(&mut self, program: Program, ifindex: u32, bytes: &[u8]) -> Verdict {
        let packet = TestPacket {
            bytes,
            ifindex,
            segment_size: 0,
            repeat: 1,
        };
        self.datapath.test_run(program, &packet).expect("run").verdict
    }

    /// Sends a packet with a client's address. Returns whether it reaches the task.
    fn client(&mut self, client: SocketAddr, kind: Kind) -> bool {
        let bytes = frame([2, 0xbb, 0, 0, 0, 1], client, node(client.is_ipv6()), kind);
        let verdict = self.run(Program::Uplink, self.uplink, &bytes);
        matches!(verdict, Verdict::Redirect { ifindex, .. } if ifindex == self.veths[0])
    }

    /// Sends the task's reply. Returns whether it reaches the client.
    fn task(&mut self, client: SocketAddr, kind: Kind) -> bool {
        let task: IpAddr = match client {
            SocketAddr::V4(_) => ingress(10).into(),
            SocketAddr::V6(_) => TASK_V6.into(),
        };
        let bytes = frame(mac(ingress(10)), (task, 80).into(), client, kind);
        let verdict = self.run(Program::Container, self.veths[0], &bytes);
        matches!(verdict, Verdict::Redirect { ifindex, .. } if ifindex == self.uplink)
    }

    /// A packet of the client container to the VIP. Returns whether it goes to the task.
    fn container(&mut self, kind: Kind) -> bool {
        let bytes = frame(mac(app(9)), (app(9), 40_000).into(), (app(VIP), 80).into(), kind);
        let verdict = self.run(Program::Container, self.veths[2], &bytes);
        matches!(verdict, Verdict::Redirect { ifindex, .. } if ifindex == self.veths[1])
    }

    /// Sends a client's SYN, twice if necessary, and the task's SYN-ACK.
    fn begin(&mut self, client: SocketAddr) {
        let syn = Kind::Tcp(SYN, 0, 0);
        assert!(self.client(client, syn) || self.client(client, syn), "{client}");
        assert!(self.task(client, Kind::Tcp(SYN | ACK, TASK_ISN, 1)), "{client}");
    }

    /// Runs the garbage collection as if `later` had passed. Returns the number of established flows.
    fn collect(&self, later: Duration) -> u64 {
        let now = Datapath::now().expect("a clock");
        let tables = self.datapath.flow_tables().expect("tables");
        tables.collect(now + later).expect("collect").established
    }
}

fn forge<T: Send>(lab: &mut Lab, action: impl FnOnce(&mut Forger<'_>) -> T + Send) -> T {
    let veths = [(0, 0), (0, 1), (1, 0)].map(|(container, at): (usize, usize)| {
        let local = lab.containers[container].endpoints[at].local;
        local.expect("local").ifindex
    });
    let uplink = lab.nodes[0].uplink;
    lab.nodes[0].with(|datapath| {
        action(&mut Forger {
            datapath,
            uplink,
            veths,
        })
    })
}

fn mac(address: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = address.octets();
    [2, 0x42, a, b, c, d]
}

fn node(is_v6: bool) -> SocketAddr {
    if is_v6 {
        (node_address_v6(1), PORT).into()
    } else {
        (node_address(1), PORT).into()
    }
}

/// Returns the address of a forged client. Every second one is IPv6.
fn forged_client(number: u32) -> SocketAddr {
    if number.is_multiple_of(2) {
        (Ipv4Addr::from(0xc612_0000 + number), 2000).into()
    } else {
        (Ipv6Addr::new(0x2001, 0xdb8, number as u16, 0, 0, 0, 0, 1), 2000).into()
    }
}

/// A real connection of each family.
fn connect(lab: &Lab, listener: &TcpListener) -> Vec<Pair> {
    let pair = |is_v6| {
        let stream = lab
            .client
            .run(|| TcpStream::connect_timeout(&node(is_v6), IO_TIMEOUT));
        let pair = (stream.expect("connect"), listener.accept().expect("accept").0);
        for end in [&pair.0, &pair.1] {
            end.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
        }
        pair
    };
    vec![pair(false), pair(true)]
}

#[test]
fn forged_packets_fill_no_table_and_end_no_connection() {
    let mut lab = lab(LIMIT);
    let listener = lab.containers[0].space.run(|| TcpListener::bind("[::]:80"));
    let listener = listener.expect("listen");
    real_resets_end_flows(&mut lab, &listener);
    let mut pairs = connect(&lab, &listener);
    assert_all_alive(&mut pairs);
    forged_fins_and_resets_are_ignored(&mut lab, &mut pairs);
    forge(&mut lab, forged_handshakes_establish_nothing);
    forge(&mut lab, datagrams_evict_no_connection);
    assert_all_alive(&mut pairs);
    forge(&mut lab, floods_evict_no_handshake_of_another_kind);
    assert_all_alive(&mut pairs);
}

fn real_resets_end_flows(lab: &mut Lab, listener: &TcpListener) {
    let mut pairs = connect(lab, listener);
    assert_all_alive(&mut pairs);
    assert_eq!(forge(lab, |forger| forger.collect(Duration::ZERO)), 2);
    for (mut stream, mut served) in pairs {
        // This is far from the sequence number of the handshake.
        std::thread::scope(|scope| {
            scope.spawn(|| stream.write_all(&vec![0; 1 << 20]).expect("send"));
            served.read_exact(&mut vec![0; 1 << 20]).expect("receive");
        });
        // A socket that is closed with unread data sends a reset.
        served.write_all(b"unread").expect("send");
        stream.peek(&mut [0; 1]).expect("receive");
        drop(stream);
        served.peek(&mut [0; 1]).expect_err("a reset");
    }
    assert_eq!(forge(lab, |forger| forger.collect(Duration::ZERO)), 0);
}

fn forged_fins_and_resets_are_ignored(lab: &mut Lab, pairs: &mut [Pair]) {
    let clients = pairs
        .iter()
        .map(|(stream, _)| stream.local_addr().expect("an address"));
    let clients: Vec<SocketAddr> = clients.collect();
    forge(lab, |forger| {
        for client in &clients {
            for guess in (0..=u32::MAX).step_by(1 << 24) {
                for flags in [RST, RST | ACK, FIN | ACK, SYN] {
                    let is_passed_on = forger.client(*client, Kind::Tcp(flags, guess, guess));
                    assert!(is_passed_on, "the task judges each of them");
                }
            }
        }
        assert_eq!(forger.collect(2 * HOUR), 2);
    });
    assert_all_alive(pairs);
    assert_eq!(
        forge(lab, |forger| forger.collect(23 * HOUR)),
        2,
        "packets followed"
    );
}

fn forged_handshakes_establish_nothing(forger: &mut Forger<'_>) {
    let before = forger.collect(Duration::ZERO);
    for client in (0..LIMIT).map(forged_client) {
        forger.begin(client);
        for (flags, acknowledged) in [(0, TASK_ISN + 1), (FIN, TASK_ISN + 1), (ACK, TASK_ISN), (ACK, 0)] {
            forger.client(client, Kind::Tcp(flags, 1, acknowledged));
        }
    }
    assert_eq!(forger.collect(Duration::ZERO), before);
    for client in [0, 1].map(forged_client) {
        forger.client(client, Kind::Tcp(ACK, 1, TASK_ISN + 1));
        forger.client(client, Kind::Tcp(FIN | ACK, 1, TASK_ISN + 1));
    }
    assert_eq!(forger.collect(Duration::from_secs(60)), before + 2);
    assert_eq!(forger.collect(HOUR / 6), before, "one side has closed them");
}

fn datagrams_evict_no_connection(forger: &mut Forger<'_>) {
    for round in 0..4 {
        for client in (round * LIMIT..(round + 1) * LIMIT).map(forged_client) {
            assert!(forger.client(client, Kind::Udp) && forger.task(client, Kind::Udp));
            assert!(forger.client(client, Kind::Udp), "also in a full table");
        }
        let left = forger.collect(Duration::from_secs(5));
        assert_eq!(left, u64::from(LIMIT - LIMIT / 16), "the table was full");
    }
}

fn floods_evict_no_handshake_of_another_kind(forger: &mut Forger<'_>) {
    let last = Kind::Tcp(ACK, 1, TASK_ISN + 1);
    let clients = [FLOOD_FLOWS, FLOOD_FLOWS + 1].map(forged_client);
    assert!(forger.container(Kind::Tcp(SYN, 0, 0)));
    for client in clients {
        forger.begin(client);
    }
    for client in (0..FLOOD_FLOWS).map(forged_client) {
        assert!(forger.client(client, Kind::Udp));
    }
    assert!(clients.into_iter().all(|client| forger.client(client, last)));
    for client in (0..FLOOD_FLOWS).map(forged_client) {
        forger.begin(client);
    }
    assert!(forger.container(last));
}

/// A resolver or a proxy opens a flow for each query, and the task needs some time for each response.
#[test]
fn replied_udp_flows_are_evicted_before_pending_ones() {
    /// An eighth of a table of half-open UDP flows.
    const WAITING: u16 = 1024;
    let client = |number: u16| SocketAddr::from(([198, 51, 100, 7], 10_000 + number));
    let lost = forge(&mut lab(131_072), |forger| {
        let is_lost = |number: &u16| {
            assert!(forger.client(client(*number), Kind::Udp));
            let replied = number.checked_sub(WAITING);
            replied.is_some_and(|replied| !forger.task(client(replied), Kind::Udp))
        };
        (0..40_000).filter(is_lost).count()
    });
    assert_eq!(lost, 0);
}
