//! Connects to a port inside a task's container, for `skep forward`. The connection uses the container's
//! loopback interface. It therefore needs no swarm network, and also reaches programs that listen only on
//! loopback.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use skep_api::ApiError;
use skep_common::blocking::blocking;
use skep_host::error_format::chain;
use skep_network::io::namespace::run_at_path;

use crate::state::MemberChannels;

/// The timeout for connecting to the port. On loopback, a listener accepts at once unless its backlog is
/// full.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn dial(
    channels: &MemberChannels,
    container_id: &str,
    port: u16,
) -> Result<tokio::net::TcpStream, ApiError> {
    let refused = |message: String| ApiError { status: 502, message };
    let pid = pid(channels, container_id).ok_or_else(|| refused("its container does not run".to_string()))?;
    let path = PathBuf::from(format!("/proc/{pid}/ns/net"));
    let connected = blocking(move || run_at_path(&path, || connect(port))).await;
    let connected = connected.map_err(|error| refused(chain(&error)))?;
    let stream = connected.and_then(|stream| {
        stream.set_nonblocking(true)?;
        tokio::net::TcpStream::from_std(stream)
    });
    stream.map_err(|error| match error.kind() {
        io::ErrorKind::ConnectionRefused => refused(format!("nothing listens on its port {port}")),
        _ => refused(format!("its port {port} does not respond: {error}")),
    })
}

/// Returns the pid of the container's main process, if the container is running.
fn pid(channels: &MemberChannels, container_id: &str) -> Option<i64> {
    let statuses = channels.statuses.borrow();
    let mut containers = statuses.values().filter_map(|status| status.container.as_ref());
    let container = containers.find(|container| container.container_id == container_id)?;
    (container.pid > 0 && container.exit_code.is_none()).then_some(container.pid)
}

fn connect(port: u16) -> io::Result<TcpStream> {
    let by_v4 = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let by_v6 = SocketAddr::from((Ipv6Addr::LOCALHOST, port));
    let first = TcpStream::connect_timeout(&by_v4, CONNECT_TIMEOUT);
    first.or_else(|error| TcpStream::connect_timeout(&by_v6, CONNECT_TIMEOUT).map_err(|_| error))
}
