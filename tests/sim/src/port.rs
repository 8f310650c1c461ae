//! Chooses loopback ports for servers that a test starts later, or stops and starts again.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

/// These ports are below the ephemeral ports, so the kernel gives none of them to another test while the server is down.
const PORTS: Range<u16> = 20_000..32_000;
/// Processes with consecutive ids begin this many ports apart.
const SPREAD: u64 = 4583;

/// Returns a TCP address on which nobody listens. A process gets a port again only after it has tried all others.
pub fn free_address() -> SocketAddr {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    loop {
        let turn = u64::from(std::process::id()) * SPREAD + NEXT.fetch_add(1, Ordering::Relaxed);
        let port = PORTS.start + (turn % PORTS.len() as u64) as u16;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        // A trial bind could block the port: a program that another test is starting holds a copy of each socket until its `exec`.
        if TcpStream::connect(address).is_err() {
            return address;
        }
    }
}
