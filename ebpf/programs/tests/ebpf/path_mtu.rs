//! Tests path MTU discovery: the sender of an oversized packet must learn which size fits. The senders are
//! containers, clients of published ports, tasks, and nodes on networks with different MTUs.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::os::fd::AsRawFd;
use std::thread::sleep;
use std::time::Duration;

use nix::sys::socket::{
    AddressFamily, ControlMessageOwned, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn, recvmsg,
    setsockopt, socket, sockopt,
};
use skep_ebpf_loader::*;

use crate::lab::{CLIENT, Lab, OUTER_HEADERS, node_address};
use crate::netns::NetNs;
use crate::packets::{Frame, UDP, icmp_error};
use crate::workloads::*;

const PORT: u16 = 5353;
/// Some kernels raise a smaller path MTU to this value.
const KERNEL_FLOOR: i32 = 1280;

/// Three nodes. The first has one task, which serves the published port, and the second has two. Containers
/// have the MTU of Ethernet.
fn lab() -> Lab {
    let mut lab = Lab::new(3);
    lab.network(APP, "10.0.1.0/24", false);
    lab.network(INGRESS, "10.255.0.0/24", true);
    for (at, node) in [(10, 0), (11, 1), (12, 1)] {
        let container = lab.container(node, &[(APP, app(at)), (INGRESS, ingress(at))]);
        lab.containers[container].space.ip("link set eth0 mtu 1500");
        lab.nodes[node]
            .space
            .ip(&format!("link set v{}x0 mtu 1500", container + 1));
    }
    lab.tables.services.push(ServiceEntry {
        vni: APP,
        vip: IpAddr::V4(app(2)),
        backends: vec![IpAddr::V4(app(11))],
        prefers_local: false,
    });
    lab.tables.published.push(PublishedEntry {
        protocol: Protocol::Udp,
        target_port: 53,
        ..published(PORT, [(ingress(10), 1)])
    });
    lab.sync();
    lab
}

/// Returns the kernel's path MTU to a socket's peer.
fn path_mtu(socket: &UdpSocket) -> i32 {
    let (mut mtu, mut length): (libc::c_int, libc::socklen_t) = (0, size_of::<libc::c_int>() as u32);
    // SAFETY: getsockopt writes one int.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_IP,
            libc::IP_MTU,
            std::ptr::from_mut(&mut mtu).cast(),
            &mut length,
        )
    };
    assert_eq!(result, 0);
    mtu
}

/// Waits briefly for the path MTU to change from `before`, and returns it.
fn wait_for_path_mtu(socket: &UdpSocket, before: i32) -> i32 {
    for _ in 0..50 {
        if path_mtu(socket) != before {
            break;
        }
        sleep(Duration::from_millis(10));
    }
    path_mtu(socket)
}

/// Waits briefly for an ICMP error in the socket's error queue, and returns the MTU that it names.
fn reported_mtu(socket: &UdpSocket) -> i32 {
    let mut space = nix::cmsg_space!(libc::sock_extended_err, libc::sockaddr_in);
    for _ in 0..50 {
        let flags = MsgFlags::MSG_ERRQUEUE | MsgFlags::MSG_DONTWAIT;
        if let Ok(message) = recvmsg::<SockaddrIn>(socket.as_raw_fd(), &mut [], Some(&mut space), flags)
            && let Some(ControlMessageOwned::Ipv4RecvErr(error, _)) =
                message.cmsgs().expect("complete").next()
        {
            return error.ee_info as i32;
        }
        sleep(Duration::from_millis(10));
    }
    panic!("no ICMP error has arrived");
}

/// Returns the path MTU that a sender learns if it sends 1500 bytes, its own interface's MTU.
fn discovered_mtu(space: &NetNs, to: Ipv4Addr, port: u16) -> i32 {
    discovered_mtu_from(space, to, port, 1500)
}

/// The same, for a sender whose interface has the MTU `own`.
fn discovered_mtu_from(space: &NetNs, to: Ipv4Addr, port: u16, own: i32) -> i32 {
    space.run(|| {
        let socket = UdpSocket::bind("0.0.0.0:0").expect("bind");
        set_dont_fragment(&socket);
        setsockopt(&socket, sockopt::Ipv4RecvErr, &true).expect("queue errors");
        socket.connect((to, port)).expect("connect");
        assert_eq!(path_mtu(&socket), own);
        socket
            .send(&vec![0; own as usize - 28])
            .expect("the network refuses it, not the socket");
        match wait_for_path_mtu(&socket, own) {
            KERNEL_FLOOR if own != KERNEL_FLOOR => reported_mtu(&socket),
            learned => learned,
        }
    })
}

#[test]
fn senders_learn_path_mtu() {
    let mut lab = lab();
    let container = &lab.containers[0].space;
    assert_eq!(discovered_mtu(container, app(11), 53), 1450, "to a container");
    assert_eq!(discovered_mtu(container, app(2), 53), 1450, "to a service");
    assert_eq!(
        discovered_mtu(&lab.client, node_address(2), PORT),
        1450,
        "to a published port"
    );
    assert_eq!(
        discovered_mtu(&lab.client, node_address(3), PORT),
        1450,
        "by a node without tasks"
    );
    assert_eq!(
        discovered_mtu(&lab.client, node_address(1), PORT),
        1500,
        "where nothing is in the way"
    );
    // The other node's underlay has a smaller MTU.
    lab.tables.nodes[1].mtu = 1230;
    lab.sync();
    assert_eq!(discovered_mtu(&lab.containers[0].space, app(12), 53), 1230);
}

/// A router between a client and the entry node sends its ICMP error to that node. The error must reach the
/// task.
#[test]
fn task_learns_path_mtu_to_client() {
    let lab = lab();
    let task = lab.containers[0].space.run(|| UdpSocket::bind((ingress(10), 53)));
    let task = task.expect("bind");
    task.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
    for entry in [1, 3] {
        let client = lab.client.run(|| UdpSocket::bind("0.0.0.0:0")).expect("bind");
        client.send_to(b"?", (node_address(entry), PORT)).expect("send");
        let (_, peer) = task.recv_from(&mut [0; 16]).expect("a request");
        let reply_socket = task.try_clone().expect("clone");
        reply_socket.connect(peer).expect("connect");
        let before = path_mtu(&reply_socket);
        // The part of the task's reply that the router quotes.
        let response = Frame {
            source_mac: [0; 6],
            destination_mac: [0; 6],
            protocol: UDP,
            source: node_address(entry),
            destination: CLIENT,
            source_port: PORT,
            destination_port: client.local_addr().expect("bound").port(),
            flags: 0,
            dont_fragment: true,
            payload: vec![0; 1400],
        };
        let fits = 1300 - entry as u16;
        let error = icmp_error(4, fits, &response.bytes()[14..42]);
        lab.client.run(|| {
            let raw = socket(
                AddressFamily::Inet,
                SockType::Raw,
                SockFlag::SOCK_CLOEXEC,
                SockProtocol::Icmp,
            );
            let raw = UdpSocket::from(raw.expect("raw socket"));
            raw.send_to(&error, (node_address(entry), 0)).expect("send");
        });
        assert_eq!(
            wait_for_path_mtu(&reply_socket, before),
            i32::from(fits),
            "by node {entry}"
        );
        let error = task
            .take_error()
            .expect("get the error")
            .expect("the socket got the error too");
        assert_eq!(error.raw_os_error(), Some(libc::EMSGSIZE));
        // Any client may send again.
        // SAFETY: an address of family AF_UNSPEC ends the association (connect(2)).
        let result = unsafe {
            let unspecified: libc::sockaddr = std::mem::zeroed();
            libc::connect(task.as_raw_fd(), &unspecified, size_of::<libc::sockaddr>() as u32)
        };
        assert_eq!(result, 0);
    }
}

/// Covers jumbo frames, the minimum MTU of IPv6, and a mix of the two.
#[test]
fn largest_packet_passes_for_any_underlay_mtu() {
    for underlays in [[9000, 9000], [1280, 1280], [9000, 1280]] {
        let mut lab = Lab::new(2);
        lab.network(APP, "10.0.1.0/24", false);
        let fits = underlays.map(|mtu| mtu - OUTER_HEADERS);
        let min_mtu = fits[0].min(fits[1]);
        for (node, address) in [(0, app(10)), (1, app(11))] {
            let container = lab.container(node, &[(APP, address)]);
            lab.set_underlay(node, underlays[node]);
            let mtu = format!("mtu {}", fits[node]);
            lab.containers[container]
                .space
                .ip(&format!("link set eth0 {mtu}"));
            let outside = &lab.nodes[node].space;
            outside.ip(&format!("link set v{}x0 {mtu}", container + 1));
        }
        // Each node's agent takes both its own and the other node's underlay into account.
        for node in [0, 1] {
            lab.tables.networks[0].mtu = fits[node];
            lab.tables.nodes[node].mtu = fits[node];
            lab.tables.nodes[1 - node].mtu = min_mtu;
            lab.sync_one(node);
        }
        for (from, to) in [(0, 1), (1, 0)] {
            let sender = &lab.containers[from].space;
            let receiver = &lab.containers[to].space;
            let address = app(10 + to as u8);
            let own = fits[from] as i32;
            assert_eq!(
                discovered_mtu_from(sender, address, 53, own),
                min_mtu as i32,
                "{underlays:?}"
            );
            let listener = receiver.run(|| UdpSocket::bind("0.0.0.0:54")).expect("bind");
            listener.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
            let largest = vec![0; min_mtu as usize - 28];
            let socket = sender.run(|| UdpSocket::bind("0.0.0.0:0")).expect("bind");
            set_dont_fragment(&socket);
            socket.send_to(&largest, (address, 54)).expect("send");
            let length = listener.recv(&mut [0; 9000]).expect("the largest that fits");
            assert_eq!(length, largest.len(), "{underlays:?}");
            serve_byte_count(receiver, 80);
            upload(sender, address, 80).expect("a stream");
        }
    }
}
