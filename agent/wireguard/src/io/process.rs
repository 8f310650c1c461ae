//! `skep tunnel`: runs a WireGuard device in a separate user-space process if the kernel lacks WireGuard. This file chooses the
//! process's user and socket buffer sizes. `control.rs` sets the keys and peers.
//!
//! The process gets a TUN device as its standard input, and answers only on its socket. The process outlives its parent, and exits
//! when the TUN device is removed.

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
use skep_common::{chain, or_empty};

use super::tun::Tun;

/// Bytes that may wait in the kernel, either way.
const SOCKET_BUFFER: usize = 4 << 20;
/// `nobody` on every distribution: what is left to a process that only needs what it has open.
const NOBODY: u32 = 65_534;

#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    #[error("standard input is no TUN device: {0}")]
    Tun(#[source] io::Error),
    #[error("listen on {path}: {source}")]
    Listen { path: PathBuf, source: io::Error },
    #[error("give up the rights of root: {0}")]
    Rights(#[source] nix::Error),
    #[error("start WireGuard: {0}")]
    Device(#[source] device::Error),
    #[error("the TUN device is gone")]
    Gone,
}

/// Runs until the TUN device is gone. `address`: of this node, for the packets between nodes; `socket`: where the device is told its
/// keys and peers.
///
/// # Errors
/// [`ProcessError`]; it never returns otherwise.
pub async fn run(address: IpAddr, socket: &Path) -> Result<(), ProcessError> {
    let device = io::stdin().as_fd().try_clone_to_owned();
    let tun = device.and_then(Tun::new).map_err(ProcessError::Tun)?;
    let listener = listen(socket).map_err(|source| ProcessError::Listen {
        path: socket.to_path_buf(),
        source,
    })?;
    give_up_rights().map_err(ProcessError::Rights)?;
    let (client, server) = UapiServer::new();
    let udp = At {
        address,
        sockets: UdpSocketFactory {
            recv_buffer_size: Some(SOCKET_BUFFER),
            send_buffer_size: Some(SOCKET_BUFFER),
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
    or_empty(std::fs::remove_file(socket))?;
    // Root's alone, from the first moment.
    umask(Mode::from_bits_truncate(0o177));
    UnixListener::bind(socket)
}

fn serve(listener: &UnixListener, client: &UapiClient) {
    for stream in listener.incoming() {
        match stream {
            Ok(stream) => client.clone().wrap_read_write(stream),
            Err(error) => tracing::warn!(error = %chain(&error), "a question to the tunnel"),
        }
    }
}

fn give_up_rights() -> nix::Result<()> {
    if Uid::effective().is_root() {
        let (user, group) = (Uid::from_raw(NOBODY), Gid::from_raw(NOBODY));
        setgroups(&[])?;
        setresgid(group, group, group)?;
        setresuid(user, user, user)?;
    }
    // A core dump would hold the node's keys. Last, for the kernel decides anew when the user changes.
    set_dumpable(false)
}

/// Sockets on the node's own address, so that peers see it as source.
struct At {
    address: IpAddr,
    sockets: UdpSocketFactory,
}

impl UdpTransportFactory for At {
    type Send = UdpSocket;
    type Recv = UdpSocket;

    async fn bind(&mut self, asked: &UdpTransportFactoryParams) -> io::Result<(UdpSocket, UdpSocket)> {
        let here = UdpTransportFactoryParams {
            addr: Some(self.address),
            ..asked.clone()
        };
        self.sockets.bind(&here).await
    }
}
