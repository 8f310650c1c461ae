//! Hands hand-made packets of clients and of a task to the programs of one node. No socket takes part, so a
//! test can lose or delay any packet.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use skep_ebpf_loader::*;

use crate::flow_table_pressure::PORT;
use crate::lab::{Lab, node_address, node_address_v6, uplink_mac};
use crate::packets::{ACK, Frame, SYN, TCP, UDP};
use crate::workloads::*;

const TASK_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xff, 0, 0, 0, 0, 0, 10);
pub const VIP: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 2);
/// The sequence number of the task's SYN.
pub const TASK_ISN: u32 = 0x1234_5678;

/// One node: a task behind a VIP and behind a port that is published for both protocols and families, and a
/// client container.
pub fn lab(flows: u32) -> Lab {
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
        vip: VIP.into(),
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
pub enum Kind {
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
pub struct Forger<'a> {
    datapath: &'a mut Datapath,
    uplink: u32,
    /// The interfaces of the task in both networks, and of the client container.
    veths: [u32; 3],
}

impl Forger<'_> {
    fn run(&mut self, program: Program, ifindex: u32, bytes: &[u8]) -> TestOutcome {
        let packet = TestPacket {
            bytes,
            ifindex,
            segment_size: 0,
            repeat: 1,
        };
        self.datapath.test_run(program, &packet).expect("run")
    }

    /// Sends a packet with a client's address. Returns whether it reaches the task.
    pub fn client(&mut self, client: SocketAddr, kind: Kind) -> bool {
        let bytes = frame([2, 0xbb, 0, 0, 0, 1], client, node(client.is_ipv6()), kind);
        let verdict = self.run(Program::Uplink, self.uplink, &bytes).verdict;
        matches!(verdict, Verdict::Redirect { ifindex, .. } if ifindex == self.veths[0])
    }

    /// Sends the task's reply. Returns whether it reaches the client.
    pub fn task(&mut self, client: SocketAddr, kind: Kind) -> bool {
        let task: IpAddr = match client {
            SocketAddr::V4(_) => ingress(10).into(),
            SocketAddr::V6(_) => TASK_V6.into(),
        };
        let bytes = frame(mac(ingress(10)), (task, 80).into(), client, kind);
        let verdict = self.run(Program::Container, self.veths[0], &bytes).verdict;
        matches!(verdict, Verdict::Redirect { ifindex, .. } if ifindex == self.uplink)
    }

    /// Sends a packet of the client container from this port. Returns whether it goes to the task.
    pub fn container(&mut self, port: u16, to: Ipv4Addr, kind: Kind) -> bool {
        let bytes = frame(mac(app(9)), (app(9), port).into(), (to, 80).into(), kind);
        let verdict = self.run(Program::Container, self.veths[2], &bytes).verdict;
        matches!(verdict, Verdict::Redirect { ifindex, .. } if ifindex == self.veths[1])
    }

    /// Sends the task's reply to this port of the client container. Returns the source that the client sees.
    pub fn reply_to_container(&mut self, port: u16, kind: Kind) -> Ipv4Addr {
        let bytes = frame(mac(app(10)), (app(10), 80).into(), (app(9), port).into(), kind);
        let TestOutcome { verdict, bytes, .. } = self.run(Program::Container, self.veths[1], &bytes);
        let is_delivered = matches!(verdict, Verdict::Redirect { ifindex, .. } if ifindex == self.veths[2]);
        assert!(is_delivered, "{verdict:?}");
        Ipv4Addr::new(bytes[26], bytes[27], bytes[28], bytes[29])
    }

    /// Sends a client's SYN, twice if necessary, and the task's SYN-ACK.
    pub fn begin(&mut self, client: SocketAddr) {
        let syn = Kind::Tcp(SYN, 0, 0);
        assert!(self.client(client, syn) || self.client(client, syn), "{client}");
        assert!(self.task(client, Kind::Tcp(SYN | ACK, TASK_ISN, 1)), "{client}");
    }

    /// Runs the garbage collection as if `later` had passed. Returns the number of established flows.
    pub fn collect(&self, later: Duration) -> u64 {
        let now = Datapath::now().expect("a clock");
        let tables = self.datapath.flow_tables().expect("tables");
        tables.collect(now + later).expect("collect").established
    }
}

pub fn forge<T: Send>(lab: &mut Lab, action: impl FnOnce(&mut Forger<'_>) -> T + Send) -> T {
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

pub fn node(is_v6: bool) -> SocketAddr {
    if is_v6 {
        (node_address_v6(1), PORT).into()
    } else {
        (node_address(1), PORT).into()
    }
}
