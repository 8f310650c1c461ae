//! Chooses free ports for a task's host-mode ports that have no published number. Docker would choose them
//! only when the container starts, which is too late for `skep.ingress.allow`.

use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;

use skep_model::{PortConfig, Protocol, PublishMode};
use skep_orchestrator::network::dynamic_ports::is_dynamic;

/// Assigns a free port to each host-mode port that has no published number. Returns the value for the
/// container's label `DYNAMIC_PORTS`, or `None` if no port was assigned.
///
/// # Errors
/// When the kernel has no free port.
pub fn allocate(ports: &mut [PortConfig]) -> io::Result<Option<String>> {
    // The sockets stay open until the end, so that no number is chosen twice.
    let mut sockets: Vec<OwnedFd> = Vec::new();
    for port in ports.iter_mut().filter(|port| is_dynamic(port)) {
        let any = (Ipv4Addr::UNSPECIFIED, 0);
        let (address, socket) = if port.protocol() == Protocol::Udp {
            let socket = UdpSocket::bind(any)?;
            (socket.local_addr()?, socket.into())
        } else {
            let socket = TcpListener::bind(any)?;
            (socket.local_addr()?, socket.into())
        };
        port.published_port = address.port().into();
        sockets.push(socket);
    }
    let host_ports = ports
        .iter()
        .filter(|port| port.publish_mode() == PublishMode::Host);
    let numbers: Vec<String> = host_ports.map(|port| port.published_port.to_string()).collect();
    Ok((!sockets.is_empty()).then(|| numbers.join(",")))
}
