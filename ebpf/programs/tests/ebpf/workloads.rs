//! Servers and clients that run inside the containers of these tests. One server reports the client address
//! that it sees. The clients ping, transfer large amounts of data, or check that a connection is refused at
//! once.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::Duration;

use nix::sys::socket::{
    AddressFamily, SockFlag, SockProtocol, SockType, SockaddrIn, bind, connect, setsockopt, socket, sockopt,
};
use nix::sys::time::{TimeVal, TimeValLike};
use skep_ebpf_loader::*;
use socket2::{Domain, Socket, Type};

use crate::netns::NetNs;

pub const APP: u32 = 4097;
pub const INGRESS: u32 = 4096;
pub const IO_TIMEOUT: Duration = Duration::from_secs(3);

/// Polls `is_done` for ten seconds, and then panics.
pub fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    for _ in 0..500 {
        if is_done() {
            return;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    panic!("timed out waiting until {what}");
}

pub fn app(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 1, last)
}

pub fn ingress(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 255, 0, last)
}

/// A port that is published for these tasks of the ingress network, each with its node.
pub fn published(port: u16, tasks: impl IntoIterator<Item = (Ipv4Addr, u32)>) -> PublishedEntry {
    let task = |(address, node): (Ipv4Addr, u32)| PublishedTask {
        task_hash: u64::from(address.to_bits()).wrapping_mul(0x9e37_79b9_7f4a_7c15),
        address: IpAddr::V4(address),
        node,
        draining: false,
    };
    PublishedEntry {
        protocol: Protocol::Tcp,
        published_port: port,
        target_port: 80,
        seed: 42,
        rows_log2: 8,
        algorithm: backend_rows::ALGORITHM,
        ingress_vni: INGRESS,
        flags: PublishedFlags::empty(),
        floating_ip: None,
        allowed: [].into(),
        tasks: tasks.into_iter().map(task).collect(),
    }
}

/// Starts a TCP server in a namespace. It responds with its own name and the client address that it sees.
pub fn serve(space: &NetNs, port: u16, name: &str) {
    let listener = space
        .run(|| TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)))
        .expect("listen");
    let name = name.to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(mut stream) = stream else { return };
            let peer = stream.peer_addr().map(|a| a.ip().to_canonical().to_string());
            let peer = peer.unwrap_or_default();
            // A client that has disconnected is not an error.
            if stream.write_all(format!("{name} {peer}").as_bytes()).is_err() {
                continue;
            }
        }
    });
}

/// Connects to a server, and returns its response.
pub fn fetch(space: &NetNs, to: impl Into<IpAddr>, port: u16) -> std::io::Result<String> {
    let to = SocketAddr::new(to.into(), port);
    space.run(|| {
        let mut stream = TcpStream::connect_timeout(&to, IO_TIMEOUT)?;
        stream.set_read_timeout(Some(IO_TIMEOUT))?;
        let mut output = String::new();
        stream.read_to_string(&mut output)?;
        Ok(output)
    })
}

/// The same from a fixed source port. See [`connect_from`].
pub fn fetch_from(space: &NetNs, port: u16, to: Ipv4Addr, to_port: u16) -> std::io::Result<String> {
    let mut output = String::new();
    connect_from(space, port, to, to_port)?.read_to_string(&mut output)?;
    Ok(output)
}

/// Connects from this source port. The port may be shared with connections to other destinations, and with
/// closed connections.
pub fn connect_from(space: &NetNs, port: u16, to: Ipv4Addr, to_port: u16) -> std::io::Result<TcpStream> {
    // A connection to the same destination that was just closed exists until its last packet arrives.
    for _ in 0..100 {
        match try_from(space, port, to, to_port) {
            Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
                std::thread::sleep(Duration::from_millis(10));
            }
            done => return done,
        }
    }
    Err(ErrorKind::AddrNotAvailable.into())
}

fn try_from(space: &NetNs, port: u16, to: Ipv4Addr, to_port: u16) -> std::io::Result<TcpStream> {
    space.run(|| {
        let socket = socket(
            AddressFamily::Inet,
            SockType::Stream,
            SockFlag::SOCK_CLOEXEC,
            None,
        )?;
        setsockopt(&socket, sockopt::ReuseAddr, &true)?;
        setsockopt(&socket, sockopt::SendTimeout, &TimeVal::seconds(3))?;
        setsockopt(&socket, sockopt::ReceiveTimeout, &TimeVal::seconds(3))?;
        bind(socket.as_raw_fd(), &SockaddrIn::new(0, 0, 0, 0, port))?;
        let address = SockaddrIn::from(SocketAddrV4::new(to, to_port));
        connect(socket.as_raw_fd(), &address)?;
        Ok(TcpStream::from(socket))
    })
}

/// Does an echo request come back within a second?
pub fn ping(space: &NetNs, to: Ipv4Addr) -> bool {
    space.run(|| {
        let socket = socket(
            AddressFamily::Inet,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC,
            SockProtocol::Icmp,
        );
        let socket = UdpSocket::from(socket.expect("raw socket"));
        socket
            .set_read_timeout(Some(Duration::from_secs(1)))
            .expect("timeout");
        // Type 8, checksum, identifier 0x1234, sequence 1.
        socket
            .send_to(&[8, 0, 0xe5, 0xca, 0x12, 0x34, 0, 1], (to, 0))
            .expect("send");
        let mut buffer = [0; 128];
        while let Ok((length, peer)) = socket.recv_from(&mut buffer) {
            if length >= 28
                && buffer[20] == 0
                && buffer[24..26] == [0x12, 0x34]
                && peer.ip() == IpAddr::V4(to)
            {
                return true;
            }
        }
        false
    })
}

/// Asserts that the first SYN gets a reset.
pub fn assert_refused(space: &NetNs, to: impl Into<IpAddr>, port: u16) {
    let to = SocketAddr::new(to.into(), port);
    space.run(|| {
        let socket = Socket::new(Domain::for_address(to), Type::STREAM, None).expect("a socket");
        // A blocking connect would clear the socket's counters when it fails.
        let error = socket
            .connect_timeout(&to.into(), IO_TIMEOUT)
            .expect_err("nobody is there");
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused, "{error}");
        assert_eq!(retransmitted(&socket.into()), 0, "the first SYN got no response");
    });
}

/// Sends a megabyte to a server that counts, and expects the count back.
pub fn upload(from: &NetNs, to: impl Into<IpAddr>, port: u16) -> std::io::Result<()> {
    let to = SocketAddr::new(to.into(), port);
    from.run(|| {
        let mut stream = TcpStream::connect_timeout(&to, IO_TIMEOUT)?;
        stream.set_read_timeout(Some(IO_TIMEOUT))?;
        stream.set_write_timeout(Some(IO_TIMEOUT))?;
        stream.write_all(&vec![0x5a; 1 << 20])?;
        stream.shutdown(std::net::Shutdown::Write)?;
        let mut output = String::new();
        stream.read_to_string(&mut output)?;
        assert_eq!(output, (1 << 20).to_string());
        Ok(())
    })
}

/// Starts a server that responds with the number of correct bytes that it received.
pub fn serve_byte_count(space: &NetNs, port: u16) {
    let listener = space
        .run(|| TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)))
        .expect("listen");
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(mut stream) = stream else { return };
            let mut bytes = Vec::new();
            let good = match stream.read_to_end(&mut bytes) {
                Ok(_) => bytes.iter().filter(|b| **b == 0x5a).count(),
                Err(_) => 0,
            };
            if stream.write_all(good.to_string().as_bytes()).is_err() {
                continue;
            }
        }
    });
}

pub fn set_dont_fragment(socket: &UdpSocket) {
    let value: libc::c_int = libc::IP_PMTUDISC_DO;
    // SAFETY: setsockopt reads one int.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_IP,
            libc::IP_MTU_DISCOVER,
            std::ptr::from_ref(&value).cast(),
            size_of::<libc::c_int>() as libc::socklen_t,
        )
    };
    assert_eq!(result, 0);
}

/// Returns the number of retransmitted segments, without those that the peer received twice. A server that
/// was not scheduled for a while has lost nothing.
pub fn retransmitted(stream: &TcpStream) -> u32 {
    let mut info = [0_u8; 232];
    let mut length = info.len() as libc::socklen_t;
    // SAFETY: getsockopt writes at most `length` bytes.
    let result = unsafe {
        libc::getsockopt(
            stream.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            info.as_mut_ptr().cast(),
            &mut length,
        )
    };
    assert_eq!(result, 0);
    // Offsets of tcpi_total_retrans and tcpi_dsack_dups in `struct tcp_info` (linux/tcp.h).
    let field = |at: usize| u32::from_ne_bytes([info[at], info[at + 1], info[at + 2], info[at + 3]]);
    field(100).saturating_sub(field(216))
}
