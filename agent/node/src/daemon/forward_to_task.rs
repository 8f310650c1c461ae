//! Connects to a port inside a task's container, for `skep forward`. The connection uses the container's
//! loopback interface. It therefore needs no swarm network, and also reaches programs that listen only on
//! loopback.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use skep_api::ApiError;
use skep_common::blocking::blocking;
use skep_docker::core::container::Phase;
use skep_docker::engine::{Engine, EngineError};
use skep_host::error_format::chain;
use skep_network::io::namespace::run_at_path;

use crate::state::MemberChannels;

/// The timeout for connecting to the port. On loopback, a listener accepts at once unless its backlog is
/// full.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn dial(
    engine: &Engine,
    channels: &MemberChannels,
    container_id: &str,
    port: u16,
) -> Result<tokio::net::TcpStream, ApiError> {
    let refused = |message: String| ApiError { status: 502, message };
    let found = pid(engine, channels, container_id).await;
    let found = found.map_err(|error| refused(chain(&error)))?;
    let pid = found.ok_or_else(|| refused("its container does not run".to_string()))?;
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

/// Returns the pid of the container's main process, if the container is running and belongs to a task of this
/// node. Queries the Engine, because the task statuses are incomplete just after the agent starts.
async fn pid(
    engine: &Engine,
    channels: &MemberChannels,
    container_id: &str,
) -> Result<Option<i64>, EngineError> {
    let Some(container) = engine.container(container_id).await? else {
        return Ok(None);
    };
    let is_assigned = channels.desired.borrow().task(&container.task_id).is_some();
    Ok(match container.phase {
        Phase::Running { pid } if pid > 0 && is_assigned => Some(pid),
        _ => None,
    })
}

fn connect(port: u16) -> io::Result<TcpStream> {
    let by_v4 = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let by_v6 = SocketAddr::from((Ipv6Addr::LOCALHOST, port));
    let first = TcpStream::connect_timeout(&by_v4, CONNECT_TIMEOUT);
    first.or_else(|error| TcpStream::connect_timeout(&by_v6, CONNECT_TIMEOUT).map_err(|_| error))
}
