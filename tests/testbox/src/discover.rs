//! The command `discover`: finds test servers (`serve.rs`) by a broadcast or multicast datagram.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use crate::arguments::Arguments;

/// How long the command waits for each further reply.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Prints the address of each other host that replies. Fails if there is none.
pub fn discover(arguments: &Arguments<'_>) -> Result<(), String> {
    let destination = arguments.first()?;
    let source = arguments.value("--source").ok_or("--source is missing")?;
    let servers =
        servers(source, destination).map_err(|error| format!("{source} to {destination}: {error}"))?;
    if servers.is_empty() {
        return Err(format!("nobody replied at {destination}"));
    }
    for server in servers {
        println!("{server}");
    }
    Ok(())
}

fn servers(source: &str, destination: &str) -> io::Result<BTreeSet<IpAddr>> {
    // Linux sends IPv4 broadcast and multicast on the interface that has the source address.
    let socket = UdpSocket::bind((source, 0))?;
    let own = socket.local_addr()?.ip();
    socket.set_broadcast(true)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send_to(b"who are you?", destination)?;
    let mut servers = BTreeSet::new();
    loop {
        match socket.recv_from(&mut [0; 2048]) {
            Ok((_, server)) => servers.insert(server.ip()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(error) => return Err(error),
        };
    }
    servers.remove(&own);
    Ok(servers)
}
