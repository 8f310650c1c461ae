//! Tests whether another host accepts connections on a TCP port.
//! `agent/network/src/port_forwarding/core/targets.rs` chooses the tests and evaluates the results.

use std::io::{self, ErrorKind};
use std::time::Duration;

use skep_network::port_forwarding::core::targets::{ConnectResult, ConnectTest};
use socket2::SockRef;
use tokio::net::TcpSocket;
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(400);

/// Attempts one connection. The firewall uses `mark` to choose the source address.
///
/// The service does not notice the test, because the kernel delays the last packet of the handshake, and the
/// test resets the connection before that packet is sent. Some servers, such as MySQL, would block a host
/// that keeps connecting without logging in.
///
/// # Errors
/// Fails if the socket cannot be created.
pub async fn run(test: ConnectTest, mark: u32) -> io::Result<ConnectResult> {
    let socket = TcpSocket::new_v4()?;
    let options = SockRef::from(&socket);
    options.set_mark(mark)?;
    options.set_tcp_quickack(false)?;
    options.set_linger(Some(Duration::ZERO))?;
    let connect = socket.connect((test.host, test.port).into());
    Ok(match timeout(CONNECT_TIMEOUT, connect).await {
        Ok(Ok(_)) => ConnectResult::Accepted,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => ConnectResult::Refused,
        Ok(Err(_)) | Err(_) => ConnectResult::TimedOut,
    })
}
