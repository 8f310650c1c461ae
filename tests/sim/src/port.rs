//! Chooses loopback ports for servers that a test starts later, or stops and starts again.
//!
//! Test processes run in parallel, so each process reserves its ports in blocks. The lock of a block is a
//! Unix socket with an abstract name (unix(7)). Like a port, that name belongs to the network namespace and
//! is released when the process ends.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self as unix, UnixDatagram};

use parking_lot::Mutex;

/// These ports are below the ephemeral ports, so the kernel gives none of them to another test while the
/// server is down.
const PORTS: Range<u16> = 20_000..32_000;
const BLOCK_SIZE: u16 = 20;
/// A process releases older blocks, so that a long search does not use up all ports.
const MAX_BLOCKS: usize = 50;

/// Returns a TCP address on which nobody listens, and which no other test gets.
pub fn free_address() -> SocketAddr {
    static RESERVED: Mutex<Reserved> = Mutex::new(Reserved::new());
    loop {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, RESERVED.lock().next_port()));
        // A trial bind could block the port: a program that another test is starting holds a copy of each
        // socket until its `exec`.
        if TcpStream::connect(address).is_err() {
            return address;
        }
    }
}

struct Reserved {
    locks: VecDeque<UnixDatagram>,
    unused: Range<u16>,
}

impl Reserved {
    const fn new() -> Reserved {
        Reserved {
            locks: VecDeque::new(),
            unused: 0..0,
        }
    }

    fn next_port(&mut self) -> u16 {
        if self.unused.is_empty() {
            self.reserve_block();
        }
        self.unused.next().expect("a new block has ports")
    }

    fn reserve_block(&mut self) {
        let mut blocks: Vec<u16> = PORTS.step_by(BLOCK_SIZE.into()).collect();
        // Processes begin at different blocks, because the children of a test that has just ended may still
        // use its ports.
        let offset = std::process::id() as usize % blocks.len();
        blocks.rotate_left(offset);
        let free = blocks
            .into_iter()
            .find_map(|first| Some((first, try_lock(first)?)));
        let (first, lock) = free.expect("other test processes have reserved all ports");
        self.unused = first..first + BLOCK_SIZE;
        self.locks.push_front(lock);
        self.locks.truncate(MAX_BLOCKS);
    }
}

fn try_lock(first_port: u16) -> Option<UnixDatagram> {
    let name = unix::SocketAddr::from_abstract_name(format!("skep-test-ports-{first_port}"));
    match UnixDatagram::bind_addr(&name.expect("the name is short")) {
        Ok(lock) => Some(lock),
        Err(error) if error.kind() == ErrorKind::AddrInUse => None,
        Err(error) => panic!("reserve the ports from {first_port}: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn processes_starting_at_same_block_share_no_port() {
        let mut processes = [Reserved::new(), Reserved::new()];
        let mut ports = BTreeSet::new();
        for _ in 0..3 * BLOCK_SIZE {
            for process in &mut processes {
                assert!(ports.insert(process.next_port()));
            }
        }
    }
}
