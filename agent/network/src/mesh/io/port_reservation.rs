//! Sockets that reserve the published ports on this node. The sockets reveal whether another process has
//! bound a published port, and the reconciler reports the conflict. The sockets also keep outgoing
//! connections from using these ports as source ports. Otherwise the replies would go to the service.
//!
//! The sockets do not listen, and no packet reaches them. The uplink's eBPF program takes packets from
//! outside first, and the node's own connections are redirected before their first packet. If another process
//! calls bind(2) on one of these ports, the data plane denies the call, even while no agent runs. The agent's
//! sockets may bind because they carry a socket mark.
//!
//! The sockets use at most half of the agent's limit on open files. Any further port is only bound briefly,
//! to test that it is free.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use skep_common::chain;
use skep_ebpf_loader::{GUARD_MARK, Protocol};
use socket2::{Domain, Socket, Type};

use crate::core::constants::DNS_PORT;
use crate::core::ports::{Port, group_by_cause, protocol_name};
use crate::core::problems::{Affected, Problem, Problems, port_advice};

/// The ports that this process holds. Dropping the value releases them all.
#[derive(Debug)]
pub struct PortGuards {
    sockets: BTreeMap<Port, Vec<Socket>>,
    /// The maximum number of ports that are reserved with open sockets.
    max_open: usize,
}

impl Default for PortGuards {
    fn default() -> Self {
        Self {
            sockets: BTreeMap::new(),
            max_open: usize::try_from(raise_file_limit() / 2).unwrap_or(usize::MAX),
        }
    }
}

/// Raises the limit on open files as far as allowed, and returns it. Without systemd, the agent often starts
/// with a limit of 1024.
fn raise_file_limit() -> u64 {
    const DEFAULT_LIMIT: u64 = 1024;
    getrlimit(Resource::RLIMIT_NOFILE).map_or(DEFAULT_LIMIT, |(soft, hard)| {
        setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map_or(soft, |()| hard)
    })
}

impl PortGuards {
    /// Reserves the published ports. Returns those that another process has already bound, and reports them.
    pub fn sync(
        &mut self,
        ports: &BTreeSet<Port>,
        local_addresses: &[IpAddr],
        problems: &mut Problems,
    ) -> BTreeSet<Port> {
        let failed = self.reserve(ports, local_addresses);
        let cause_of = |port: &Port, error: &io::Error| (protocol_name(port.protocol), chain(error));
        let causes = failed
            .iter()
            .map(|(port, error)| (port.number, cause_of(port, error)));
        for (ports, cause) in group_by_cause(causes) {
            let (protocol, error) = &cause;
            let text = format!("published port {ports}/{protocol} does not work on this node: {error}");
            let with_cause = failed
                .iter()
                .filter(|&(port, error)| cause_of(port, error) == cause);
            let affected = with_cause.map(|(port, _)| Affected::Port(*port));
            problems.push(Problem::new(text, port_advice()).affecting(affected));
        }
        failed.into_keys().collect()
    }

    /// Reserves `ports` and releases all others. `local_addresses` lists the node's addresses. Returns the
    /// error for each port that could not be bound, usually because another process uses it. The next call
    /// tries these ports again.
    fn reserve(&mut self, ports: &BTreeSet<Port>, local_addresses: &[IpAddr]) -> BTreeMap<Port, io::Error> {
        self.sockets.retain(|port, _| ports.contains(port));
        let mut failed = BTreeMap::new();
        let mut open = self
            .sockets
            .values()
            .filter(|sockets| !sockets.is_empty())
            .count();
        for &port in ports {
            if self.sockets.contains_key(&port) {
                continue;
            }
            match bind_all(port, local_addresses) {
                Ok(mut sockets) => {
                    if open >= self.max_open {
                        sockets.clear();
                    }
                    open += usize::from(!sockets.is_empty());
                    self.sockets.insert(port, sockets);
                }
                Err(error) => {
                    failed.insert(port, error);
                }
            }
        }
        failed
    }
}

/// Binds the port on the wildcard address. Port 53 is instead bound on each of `local_addresses`. The
/// wildcard address would clash with Skep's DNS server on its link-local address, and often with a stub
/// resolver on the loopback.
fn bind_all(port: Port, local_addresses: &[IpAddr]) -> io::Result<Vec<Socket>> {
    if port.number != DNS_PORT {
        return Ok(vec![bind(port, IpAddr::V4(Ipv4Addr::UNSPECIFIED))?]);
    }
    local_addresses
        .iter()
        .filter(|address| address.is_ipv4())
        .map(|&address| bind(port, address))
        .collect()
}

fn bind(port: Port, address: IpAddr) -> io::Result<Socket> {
    let kind = match port.protocol {
        Protocol::Tcp => Type::STREAM,
        Protocol::Udp => Type::DGRAM,
    };
    let socket = Socket::new(Domain::IPV4, kind, None)?;
    socket.set_mark(GUARD_MARK)?;
    // SO_REUSEADDR is not set, because another process that also sets it could then listen on the port.
    socket.bind(&SocketAddr::new(address, port.number).into())?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::Duration;

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    fn tcp(number: u16) -> Port {
        Port {
            protocol: Protocol::Tcp,
            number,
        }
    }

    /// Moves the test's thread to a new network namespace. Otherwise a socket of any other test, on any
    /// address, could block a port.
    fn isolate() {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
    }

    /// Waits until a closed port is free. A program that another test is starting holds a copy of each socket
    /// until its `exec`.
    fn until(mut is_free: impl FnMut() -> bool) {
        for _ in 0..300 {
            if is_free() {
                return;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        panic!("the port is still in use");
    }

    #[test]
    #[ignore = "needs root"]
    fn port_guards_do_not_exhaust_file_descriptors() {
        isolate();
        let desired = [8080, 8081, 8082].map(tcp);
        let mut guards = PortGuards {
            sockets: BTreeMap::new(),
            max_open: 1,
        };
        assert!(guards.reserve(&BTreeSet::from(desired), &[]).is_empty());
        assert_eq!(guards.sockets.len(), 3);
        assert_eq!(guards.sockets.values().flatten().count(), 1);
    }

    #[test]
    #[ignore = "needs root"]
    fn port_in_use_is_reported_and_reserved_once_free() {
        isolate();
        let address = (Ipv4Addr::UNSPECIFIED, 8080);
        let other = TcpListener::bind(address).unwrap();
        let desired = BTreeSet::from([tcp(address.1)]);
        let mut guards = PortGuards::default();
        assert_eq!(guards.reserve(&desired, &[]).len(), 1);
        drop(other);
        until(|| guards.reserve(&desired, &[]).is_empty());
        assert!(TcpListener::bind(address).is_err());
        assert!(guards.reserve(&BTreeSet::new(), &[]).is_empty());
        until(|| TcpListener::bind(address).is_ok());
    }
}
