//! Opens TCP connections to a manager whose firewall limits their rate.
//!
//! `ufw limit` rejects a host that has tried six connections in 30 s, and counts the rejected ones too. Retries
//! would keep it in force forever, so this host pauses. A firewall rejects with ICMP. A manager that is only
//! down responds with a reset or not at all, and causes no pause.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use nix::libc::MSG_ERRQUEUE;
use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use socket2::{SockRef, Socket};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::Instant;

/// A little longer than ufw's window.
const PAUSE: Duration = Duration::from_secs(32);

/// When each manager's firewall last rejected a connection. All dialers share this, because the firewall counts
/// the connections of the whole host.
static REJECTED_AT: Mutex<BTreeMap<SocketAddr, Instant>> = Mutex::new(BTreeMap::new());

/// Connects, unless the firewall at `address` has rejected a connection within [`PAUSE`].
pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let rejected = || {
        io::Error::new(
            io::ErrorKind::ConnectionRefused,
            "connection refused by a firewall",
        )
    };
    if REJECTED_AT
        .lock()
        .get(&address)
        .is_some_and(|at| at.elapsed() < PAUSE)
    {
        return Err(rejected());
    }
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // A connection that fails closes its descriptor.
    let errors = SockRef::from(&socket).try_clone()?;
    let has_queue = queue_errors(&errors, address, true).is_ok();
    match socket.connect(address).await {
        // With the queue, any ICMP error would end the open connection (ip(7)).
        Ok(stream) if has_queue => queue_errors(&errors, address, false).map(|()| stream),
        Err(error)
            if error.kind() == io::ErrorKind::ConnectionRefused
                && errors.recv_with_flags(&mut [], MSG_ERRQUEUE).is_ok() =>
        {
            REJECTED_AT.lock().insert(address, Instant::now());
            Err(rejected())
        }
        other => other,
    }
}

/// Sets whether the kernel queues the socket's ICMP errors.
fn queue_errors(socket: &Socket, address: SocketAddr, is_on: bool) -> io::Result<()> {
    Ok(match address {
        SocketAddr::V4(_) => setsockopt(socket, sockopt::Ipv4RecvErr, &is_on),
        SocketAddr::V6(_) => setsockopt(socket, sockopt::Ipv6RecvErr, &is_on),
    }?)
}
