//! Finds the containers that can serve the IPv6 clients of their host ports without the proxy. See
//! `core/ipv6.rs`.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::path::Path;

use skep_common::FileError;

use crate::core::endpoint::Endpoints;
use crate::core::ports::Port;
use crate::host_ports::core::ipv6::{Ipv6Forward, Ipv6Server, container_ports, forwards, routed_addresses};
use crate::io::listener_watch::{Containers, ListenerWatch};
use crate::io::namespace;
use crate::io::server_sockets::read_listening;

/// A global unicast address that stands for outside clients. Nothing is sent to it.
const OUTSIDE: Ipv6Addr = Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 1);

/// The servers, by the id of the endpoint that has the host ports.
pub struct Ipv6Servers(ListenerWatch<Option<Ipv6Server>>);

impl Default for Ipv6Servers {
    fn default() -> Self {
        Self(ListenerWatch::new(find_server))
    }
}

impl Ipv6Servers {
    /// Returns the ports that the firewall can forward, as far as is known. Call it periodically, because
    /// containers are inspected in the background. `routed` has the addresses to which the host forwards.
    pub fn sync(&self, locals: &Endpoints, routed: &BTreeSet<Ipv6Addr>) -> Vec<Ipv6Forward> {
        let mut containers = Containers::new();
        for (id, local) in locals {
            let ports = container_ports(local);
            if !ports.is_empty() && !routed_addresses(local, locals, routed).is_empty() {
                containers.insert(id.clone(), (local.namespace.clone(), ports));
            }
        }
        let mut found = Vec::new();
        for (id, server) in self.0.sync(containers) {
            if let (Some(local), Some(server)) = (locals.get(&id), server) {
                found.extend(forwards(local, &server, &routed_addresses(local, locals, routed)));
            }
        }
        found
    }
}

/// Returns `None` if the container has no IPv6 route to the outside.
fn find_server(path: &Path, ports: &BTreeSet<Port>) -> Result<Option<Ipv6Server>, FileError> {
    namespace::run_at_path(path, || -> Result<Option<Ipv6Server>, FileError> {
        // The error number depends on why there is no route. The proxy serves the clients in each case.
        let Ok(IpAddr::V6(address)) = source_address() else {
            return Ok(None);
        };
        let ports = &read_listening(ports, "6")? & ports;
        Ok(Some(Ipv6Server { address, ports }))
    })?
}

/// The source address that the calling thread's namespace chooses for [`OUTSIDE`].
fn source_address() -> io::Result<IpAddr> {
    const DISCARD_PORT: u16 = 9;
    let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?;
    socket.connect((OUTSIDE, DISCARD_PORT))?;
    Ok(socket.local_addr()?.ip())
}
