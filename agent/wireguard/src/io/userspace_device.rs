//! `skep tunnel`: runs a WireGuard device in a separate user-space process if the kernel lacks WireGuard.
//! This file opens the process's files and chooses its user. `control_socket.rs` sets the keys and peers.
//!
//! The process gets a TUN device as its standard input, and is controlled only through its socket. The
//! process outlives its parent, and exits when the TUN device is removed.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use nix::sys::prctl::set_dumpable;
use nix::sys::stat::{Mode, umask};
use nix::unistd::{Gid, Uid, setgroups, setresgid, setresuid};
use skep_common::default_if_not_found;

use super::event_loop::EventLoop;
use super::tun::Tun;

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
    Start(#[source] io::Error),
    #[error("the TUN device is gone: {0}")]
    Gone(#[source] io::Error),
}

/// Runs until the TUN device is removed. `address` is this node's address for traffic between nodes. `socket`
/// is the control socket, through which the device gets its keys and peers.
///
/// # Errors
/// This function never returns `Ok`. The [`ProcessError`] says why it ended.
pub fn run(address: IpAddr, socket: &Path) -> Result<(), ProcessError> {
    let device = io::stdin().as_fd().try_clone_to_owned();
    let mut tun = device.and_then(Tun::new).map_err(ProcessError::Tun)?;
    if !tun.enable_offloads().map_err(ProcessError::Tun)? {
        tracing::info!(
            "encrypted networks are slower, because TUN devices offload VXLAN only from Linux 6.17"
        );
    }
    let listener = listen(socket).map_err(|source| ProcessError::Listen {
        path: socket.to_path_buf(),
        source,
    })?;
    let event_loop = EventLoop::new(tun, address, listener).map_err(ProcessError::Start)?;
    drop_privileges().map_err(ProcessError::DropPrivileges)?;
    let Err(error) = event_loop.run();
    Err(ProcessError::Gone(error))
}

fn listen(socket: &Path) -> io::Result<UnixListener> {
    default_if_not_found(std::fs::remove_file(socket))?;
    // The umask restricts the socket to root from the moment it is created.
    umask(Mode::from_bits_truncate(0o177));
    UnixListener::bind(socket)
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
