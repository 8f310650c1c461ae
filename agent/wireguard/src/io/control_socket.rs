//! Reads and configures a user-space WireGuard device (`skep tunnel`) through its socket, with a timeout. Can
//! also inspect and kill the device's process. See `kernel.rs` for kernel devices.

use std::io;
use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::core::device::{Change, DeviceStatus};
use crate::core::uapi;

/// A device that does not respond within this time is treated as dead.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the device's current state.
///
/// # Errors
/// Fails if no process listens on the socket, or if the device does not respond.
pub async fn get(socket: &Path) -> io::Result<DeviceStatus> {
    Ok(uapi::parse_status(&send_request(socket, uapi::GET).await?))
}

/// Applies a change to the device.
///
/// # Errors
/// Fails like [`get`], or if the device rejects the change.
pub async fn set(socket: &Path, change: &Change) -> io::Result<()> {
    send_request(socket, &uapi::encode_set(change)).await.map(drop)
}

/// Kills the process that listens on the socket, if there is one.
///
/// # Errors
/// Fails if the process exists, but cannot be identified or killed.
pub async fn kill_process(socket: &Path) -> io::Result<()> {
    let stream = match UnixStream::connect(socket).await {
        Err(error) if [io::ErrorKind::NotFound, io::ErrorKind::ConnectionRefused].contains(&error.kind()) => {
            return Ok(());
        }
        connected => connected?,
    };
    match kill(peer_pid(&stream)?, Signal::SIGKILL) {
        Err(error) if error != Errno::ESRCH => Err(error.into()),
        _ => Ok(()),
    }
}

/// Returns the command line of the process that listens on the socket.
///
/// # Errors
/// Fails if no process listens on the socket, or if the process cannot be identified.
pub async fn process_arguments(socket: &Path) -> io::Result<Vec<String>> {
    let pid = peer_pid(&UnixStream::connect(socket).await?)?;
    let line = std::fs::read(format!("/proc/{pid}/cmdline"))?;
    let line = String::from_utf8_lossy(&line);
    Ok(line.split_terminator('\0').map(str::to_string).collect())
}

fn peer_pid(stream: &UnixStream) -> io::Result<Pid> {
    let pid = stream.peer_cred()?.pid().ok_or(io::ErrorKind::NotFound)?;
    Ok(Pid::from_raw(pid))
}

async fn send_request(socket: &Path, request: &str) -> io::Result<String> {
    let exchange = timeout(REQUEST_TIMEOUT, async {
        let mut stream = UnixStream::connect(socket).await?;
        stream.write_all(request.as_bytes()).await?;
        stream.shutdown().await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        io::Result::Ok(response)
    });
    let response = exchange.await.map_err(io::Error::from)??;
    match uapi::parse_errno(&response) {
        Some(0) => Ok(response),
        Some(number) => Err(io::Error::from_raw_os_error(number)),
        None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}
