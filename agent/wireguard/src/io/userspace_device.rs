//! `skep tunnel`: runs a WireGuard device in a separate user-space process if the kernel lacks WireGuard.
//! This file chooses the process's user and socket buffer sizes. `control_socket.rs` sets the keys and peers.
//!
//! The process gets a TUN device as its standard input, and is controlled only through its socket. The
//! process outlives its parent, and exits when the TUN device is removed.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use gotatun::device;
use gotatun::device::uapi::{UapiClient, UapiServer};
use gotatun::udp::socket::{UdpSocket, UdpSocketFactory};
use gotatun::udp::{UdpTransportFactory, UdpTransportFactoryParams};
use nix::sys::prctl::set_dumpable;
use nix::sys::stat::{Mode, umask};
use nix::unistd::{Gid, Uid, setgroups, setresgid, setresuid};
use skep_common::{chain, default_if_not_found};

use super::tun::Tun;

/// The size of the UDP socket's send buffer and of its receive buffer, in bytes.
const SOCKET_BUFFER_SIZE: usize = 4 << 20;
/// The UID and GID of `nobody` on every distribution. The process needs no privileges once its files are
/// open.
const NOBODY: u32 = 65_534;

#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    #[error("standard input is not a TUN device: {0}")]
    Tun(#[source] io::Error),
    #[error("listen on {path}: {source}")]
    Listen { path: PathBuf, source: io::Error },
    #[error("drop root privileges: {0}")]
    DropPrivileges(#[source] nix::Error),
    #[error("start WireGuard: {0}")]
    Device(#[source] device::Error),
    #[error("the TUN device is gone")]
    Gone,
}

/// Runs until the TUN device is removed. `address` is this node's address for traffic between nodes. `socket`
/// is the control socket, through which the device gets its keys and peers.
///
/// # Errors
/// This function never returns `Ok`. The [`ProcessError`] says why it ended.
pub async fn run(address: IpAddr, socket: &Path) -> Result<(), ProcessError> {
    let device = io::stdin().as_fd().try_clone_to_owned();
    let tun = device.and_then(Tun::new).map_err(ProcessError::Tun)?;
    let listener = listen(socket).map_err(|source| ProcessError::Listen {
        path: socket.to_path_buf(),
        source,
    })?;
    drop_privileges().map_err(ProcessError::DropPrivileges)?;
    let (client, server) = UapiServer::new();
    let udp = BoundSocketFactory {
        address,
        sockets: UdpSocketFactory {
            recv_buffer_size: Some(SOCKET_BUFFER_SIZE),
            send_buffer_size: Some(SOCKET_BUFFER_SIZE),
        },
    };
    let built = device::build()
        .with_udp(udp)
        .with_ip(tun)
        .with_uapi(server)
        .build();
    let mut device = built.await.map_err(ProcessError::Device)?;
    std::thread::spawn(move || serve(&listener, &client));
    device.wait().await;
    Err(ProcessError::Gone)
}

fn listen(socket: &Path) -> io::Result<UnixListener> {
    default_if_not_found(std::fs::remove_file(socket))?;
    // The umask restricts the socket to root from the moment it is created.
    umask(Mode::from_bits_truncate(0o177));
    UnixListener::bind(socket)
}

fn serve(listener: &UnixListener, client: &UapiClient) {
    for stream in listener.incoming() {
        match stream {
            Ok(stream) => client.clone().wrap_read_write(stream),
            Err(error) => {
                tracing::warn!(error = %chain(&error), "cannot accept a connection on the tunnel's control socket")
            }
        }
    }
}

fn drop_privileges() -> nix::Result<()> {
    if Uid::effective().is_root() {
        let user = Uid::from_raw(NOBODY);
        let group = Gid::from_raw(NOBODY);
        setgroups(&[])?;
        setresgid(group, group, group)?;
        setresuid(user, user, user)?;
    }
    // Disable core dumps, because they would contain the node's keys. This call comes last, because the
    // kernel resets the dumpable flag when the user changes.
    set_dumpable(false)
}

/// Binds sockets to the node's own address, so that peers see it as the source address.
struct BoundSocketFactory {
    address: IpAddr,
    sockets: UdpSocketFactory,
}

impl UdpTransportFactory for BoundSocketFactory {
    type Send = UdpSocket;
    type Recv = UdpSocket;

    async fn bind(&mut self, params: &UdpTransportFactoryParams) -> io::Result<(UdpSocket, UdpSocket)> {
        let bound_params = UdpTransportFactoryParams {
            addr: Some(self.address),
            ..params.clone()
        };
        self.sockets.bind(&bound_params).await
    }
}
