//! Reads facts about the host, such as its interfaces, memory, free disk space, hostname, and Docker
//! installation with its plugins. Also finds the source address for reaching a manager. `core/address.rs`
//! chooses an address, and `core/disk_space.rs` decides when a disk is full.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::UNIX_EPOCH;

use nix::net::if_::InterfaceFlags;
use nix::sys::statvfs::{FsFlags, statvfs};
use procfs_core::{FromRead, Meminfo};
use skep_common::address::wildcard;

use crate::core::address::Interface;
use crate::core::disk_space::{DiskSpace, blocks_for_root};

#[derive(Debug, thiserror::Error)]
pub enum SystemError {
    #[error("list the network interfaces")]
    Interfaces(#[source] nix::Error),
    #[error("read the size of the memory from /proc/meminfo")]
    Memory(#[source] std::io::Error),
    #[error("find the address towards {remote}")]
    Route {
        remote: SocketAddr,
        source: std::io::Error,
    },
}

/// Interfaces that are up, loopback excluded.
///
/// # Errors
/// [`SystemError::Interfaces`].
pub fn interfaces() -> Result<Vec<Interface>, SystemError> {
    let mut found: BTreeMap<String, Vec<IpAddr>> = BTreeMap::new();
    for entry in nix::ifaddrs::getifaddrs().map_err(SystemError::Interfaces)? {
        let up = entry.flags.contains(InterfaceFlags::IFF_UP);
        if !up || entry.flags.contains(InterfaceFlags::IFF_LOOPBACK) {
            continue;
        }
        let addresses = found.entry(entry.interface_name).or_default();
        let Some(address) = entry.address else { continue };
        if let Some(v4) = address.as_sockaddr_in() {
            addresses.push(IpAddr::V4(v4.ip()));
        } else if let Some(v6) = address.as_sockaddr_in6() {
            addresses.push(IpAddr::V6(v6.ip()));
        }
    }
    Ok(found
        .into_iter()
        .map(|(name, addresses)| Interface { name, addresses })
        .collect())
}

/// Returns the source address that this host uses to reach `remote`. Sends nothing, because connecting a UDP
/// socket only does a route lookup.
///
/// # Errors
/// [`SystemError::Route`].
pub fn source_address_for(remote: SocketAddr) -> Result<IpAddr, SystemError> {
    let lookup = || {
        let socket = UdpSocket::bind((wildcard(remote.ip()), 0))?;
        socket.connect(remote)?;
        Ok(socket.local_addr()?.ip())
    };
    lookup().map_err(|source| SystemError::Route { remote, source })
}

/// Bytes of memory of this host.
///
/// # Errors
/// [`SystemError::Memory`].
pub fn memory() -> Result<u64, SystemError> {
    let memory = Meminfo::from_file("/proc/meminfo").map_err(std::io::Error::other);
    Ok(memory.map_err(SystemError::Memory)?.mem_total)
}

/// The free space that root can use on a directory's file system.
///
/// # Errors
/// statvfs(3) fails.
pub fn disk_space(directory: &Path) -> std::io::Result<DiskSpace> {
    let found = statvfs(directory)?;
    let blocks = blocks_for_root(found.blocks_free(), found.blocks_available());
    // A file system that reports a total of zero blocks or inodes does not limit them.
    let free = |all: u64, free: u64| (all > 0).then_some(free);
    Ok(DiskSpace {
        is_read_only: found.flags().contains(FsFlags::ST_RDONLY),
        bytes: free(found.blocks(), blocks * found.fragment_size()),
        files: free(found.files(), found.files_free()),
    })
}

/// Where Docker looks for plugins that register through a file (moby pkg/plugins).
const PLUGIN_DIRS: [&str; 3] = [
    "/run/docker/plugins",
    "/etc/docker/plugins",
    "/usr/lib/docker/plugins",
];

/// Lists the files in the plugin directories. Skips missing directories.
pub fn plugin_files() -> BTreeSet<String> {
    let dirs = PLUGIN_DIRS.into_iter().flat_map(std::fs::read_dir);
    let entries = dirs.flatten().flatten();
    entries
        .map(|entry| entry.path().to_string_lossy().into_owned())
        .collect()
}

/// Whether Docker is installed: its socket exists, or a dockerd binary that may start later.
pub fn docker_installed(socket: &Path) -> bool {
    socket.exists() || has_dockerd()
}

/// Whether the program dockerd is in `PATH`, or in a usual directory.
pub fn has_dockerd() -> bool {
    let usual = ["/usr/bin", "/usr/sbin", "/usr/local/bin", "/snap/bin"];
    has_command("dockerd") || usual.iter().any(|dir| Path::new(dir).join("dockerd").exists())
}

/// Whether a command is in `PATH`.
pub fn has_command(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(name).exists())
}

/// The host's time in nanoseconds since 1970, which the Engine's events have too.
pub fn now() -> i64 {
    let elapsed = UNIX_EPOCH.elapsed().unwrap_or_default();
    elapsed.as_nanos().try_into().unwrap_or(i64::MAX)
}

/// The host's name.
///
/// # Errors
/// Fails if procfs is not mounted.
pub fn hostname() -> std::io::Result<String> {
    Ok(std::fs::read_to_string("/proc/sys/kernel/hostname")?
        .trim()
        .to_string())
}
