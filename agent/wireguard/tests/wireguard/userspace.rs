//! Sends TCP streams through VXLAN and user-space devices. Each node's interfaces are in their own network
//! namespace. The UDP sockets share the loopback interface of the test's namespace.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};

use nix::sched::{CloneFlags, setns, unshare};
use skep_wireguard::control_socket;
use skep_wireguard::device::{Device, Peer};
use skep_wireguard::event_loop::EventLoop;
use skep_wireguard::key::PrivateKey;
use skep_wireguard::tun::{self, Tun};

use super::{TIMEOUT, ip};

const MTU: u64 = 1440;
const STREAM_LEN: u32 = 2 << 20;

struct Node {
    number: u8,
    endpoint: SocketAddr,
    namespace: File,
    control: PathBuf,
    has_offloads: bool,
    event_loop: JoinHandle<()>,
}

impl Node {
    fn start(number: u8, underlay: IpAddr, wants_offloads: bool, directory: &Path) -> Self {
        let create = thread::spawn(|| {
            unshare(CloneFlags::CLONE_NEWNET).expect("a network namespace");
            let namespace = File::open("/proc/thread-self/ns/net").expect("open the namespace");
            (namespace, tun::create("wg").expect("a TUN device"))
        });
        let (namespace, device) = create.join().expect("create the device");
        let mut tun = Tun::new(device).expect("wrap the device");
        let has_offloads = wants_offloads && tun.enable_offloads().expect("ask for offloads");
        assert!(has_offloads || !wants_offloads || kernel_version() < (6, 17));
        let control = directory.join(number.to_string());
        let listener = UnixListener::bind(&control).expect("a control socket");
        let event_loop = EventLoop::new(tun, underlay, listener).expect("an event loop");
        let node = Self {
            number,
            endpoint: SocketAddr::new(underlay, 7000 + u16::from(number)),
            namespace,
            control,
            has_offloads,
            event_loop: thread::spawn(move || drop(event_loop.run())),
        };
        node.ip(&format!("address add 240.0.0.{number}/4 dev wg"));
        node.ip(&format!("link set wg mtu {MTU} up"));
        node
    }

    fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        thread::scope(|scope| {
            let worker = scope.spawn(|| {
                setns(&self.namespace, CloneFlags::CLONE_NEWNET).expect("enter the namespace");
                work()
            });
            worker.join().expect("work in the namespace")
        })
    }

    fn ip(&self, line: &str) {
        assert!(self.inside(|| ip(line)), "ip {line}");
    }

    fn key(&self) -> PrivateKey {
        PrivateKey::new([self.number; 32])
    }

    async fn set_peers(&self, peers: &[&Node]) {
        let mut desired = Device {
            private_key: Some(self.key()),
            port: self.endpoint.port(),
            peers: BTreeMap::new(),
        };
        for node in peers {
            let peer = Peer {
                endpoint: node.endpoint,
                address: Ipv4Addr::new(240, 0, 0, node.number),
            };
            desired.peers.insert(node.key().public(), peer);
        }
        let before = control_socket::get(&self.control).await.expect("get");
        let change = desired.diff_from(&before.device).expect("a change");
        control_socket::set(&self.control, &change).await.expect("set");
        let after = control_socket::get(&self.control).await.expect("get");
        assert_eq!(after.device, desired);
    }

    /// Adds a VXLAN device to `peer`. The product of the two nodes' numbers identifies their network.
    fn add_overlay(&self, peer: &Node) {
        let vni = self.number * peer.number;
        let vxlan = format!("id {vni} remote 240.0.0.{} dstport 4789 noudpcsum", peer.number);
        self.ip(&format!("link add vx{vni} type vxlan {vxlan}"));
        self.ip(&format!("link set vx{vni} mtu {} up", MTU - 50));
        let [ipv4, ipv6] = self.overlay_addresses(peer);
        self.ip(&format!("address add {ipv4}/24 dev vx{vni}"));
        self.ip(&format!("address add {ipv6}/64 dev vx{vni} nodad"));
    }

    fn overlay_addresses(&self, peer: &Node) -> [IpAddr; 2] {
        let vni = self.number * peer.number;
        [
            Ipv4Addr::new(10, 0, vni, self.number).into(),
            Ipv6Addr::new(0xfd00, vni.into(), 0, 0, 0, 0, 0, self.number.into()).into(),
        ]
    }

    /// Returns the TUN device's counters from `/proc/net/dev`.
    fn counters(&self) -> Vec<u64> {
        let table = self.inside(|| std::fs::read_to_string("/proc/thread-self/net/dev"));
        let table = table.expect("read the counters");
        let row = table.lines().find_map(|line| line.trim().strip_prefix("wg:"));
        let fields = row.expect("the device's row").split_whitespace();
        fields.map(|field| field.parse().expect("a number")).collect()
    }
}

fn kernel_version() -> (u32, u32) {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").expect("the kernel's release");
    let mut parts = release.split(|character: char| !character.is_ascii_digit());
    let mut next = || -> u32 {
        parts
            .next()
            .and_then(|part| part.parse().ok())
            .expect("a version")
    };
    (next(), next())
}

/// Checks that a stream arrives intact, and that the nodes with offloads pass it in large packets.
/// `has_batches` says whether the underlay carries batches of datagrams.
fn check_stream(sender: &Node, receiver: &Node, address: IpAddr, has_batches: bool) {
    const RECEIVED: usize = 0;
    const SENT: usize = 8;
    let before = [(sender, SENT), (receiver, RECEIVED)].map(|(node, at)| (node, at, node.counters()));
    let listener = receiver
        .inside(|| TcpListener::bind((address, 0)))
        .expect("listen");
    let destination = listener.local_addr().expect("the listener's address");
    let client = sender.inside(|| TcpStream::connect_timeout(&destination, TIMEOUT));
    let mut client = client.expect("connect");
    client.set_write_timeout(Some(TIMEOUT)).expect("set a timeout");
    let data: Vec<u8> = (0..STREAM_LEN / 4).flat_map(u32::to_le_bytes).collect();
    let mut arrived = Vec::new();
    thread::scope(|scope| {
        scope.spawn(|| {
            client.write_all(&data).expect("send");
            client.shutdown(Shutdown::Write).expect("end the stream");
        });
        let (mut server, _) = listener.accept().expect("accept");
        server.set_read_timeout(Some(TIMEOUT)).expect("set a timeout");
        server.read_to_end(&mut arrived).expect("receive");
    });
    assert!(arrived == data, "the stream to {address} has changed");

    for (node, at, before) in before {
        // Whether segments that arrive one by one are merged depends on timing.
        if at == RECEIVED && node.has_offloads && !(sender.has_offloads && has_batches) {
            continue;
        }
        let after = node.counters();
        let average = (after[at] - before[at]) / (after[at + 1] - before[at + 1]);
        let context = format!("node {}, to {address}: {average} bytes a packet", node.number);
        assert_eq!(average > MTU, node.has_offloads, "{context}");
    }
}

/// Node 1 gets one peer with offloads and one without, and then loses the first one.
async fn check_devices(underlay: IpAddr, underlay_mtu: u32) {
    unshare(CloneFlags::CLONE_NEWNET).expect("a network namespace: run it as root");
    assert!(ip(&format!("link set lo mtu {underlay_mtu} up")));
    let directory = tempfile::tempdir().expect("a directory");
    let nodes = [1, 2, 3].map(|number| Node::start(number, underlay, number != 3, directory.path()));
    let [one, two, three] = &nodes;
    let has_batches = underlay_mtu >= 1500;
    for (peer, all_peers) in [(two, &[two][..]), (three, &[two, three][..])] {
        one.set_peers(all_peers).await;
        peer.set_peers(&[one]).await;
        one.add_overlay(peer);
        peer.add_overlay(one);
        for (sender, receiver) in [(one, peer), (peer, one)] {
            for address in receiver.overlay_addresses(sender) {
                check_stream(sender, receiver, address, has_batches);
            }
        }
    }
    one.set_peers(&[three]).await;
    check_stream(one, three, Ipv4Addr::new(240, 0, 0, 3).into(), has_batches);

    for node in nodes {
        node.ip("link delete wg");
        node.event_loop.join().expect("the loop ends with its device");
    }
}

#[tokio::test]
async fn userspace_devices_carry_streams_over_ipv4() {
    check_devices(Ipv4Addr::LOCALHOST.into(), 1500).await;
}

#[tokio::test]
async fn userspace_devices_carry_streams_over_ipv6() {
    check_devices(Ipv6Addr::LOCALHOST.into(), 1520).await;
}

/// The kernel refuses batches of datagrams that it must fragment.
#[tokio::test]
async fn userspace_devices_carry_streams_without_udp_segmentation() {
    check_devices(Ipv4Addr::LOCALHOST.into(), 1300).await;
}
