//! Finds the upstream name servers for names outside the swarm. They come from `/etc/resolv.conf` or from systemd-resolved.
//! `core/resolv.rs` handles the resolv.conf of containers.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};

use skep_plumbing::{FileContext, FileError, if_found};

const PATH: &str = "/etc/resolv.conf";
/// The address of systemd-resolved's stub. If [`PATH`] lists only this server, Skep reads [`SYSTEMD_PATH`] instead, as Docker does.
const STUB: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 53);
const SYSTEMD_PATH: &str = "/run/systemd/resolve/resolv.conf";

/// The node's name servers, in order. Empty if there is no file.
///
/// # Errors
/// When a file is there and cannot be read.
pub fn upstreams() -> Result<Vec<SocketAddr>, FileError> {
    let servers = read(PATH)?;
    if matches!(servers[..], [only] if only.ip() == STUB) {
        let behind = read(SYSTEMD_PATH)?;
        if !behind.is_empty() {
            return Ok(behind);
        }
    }
    Ok(servers)
}

fn read(path: &'static str) -> Result<Vec<SocketAddr>, FileError> {
    let text = if_found(fs::read_to_string(path)).on_file("read", path)?;
    Ok(text.map_or_else(Vec::new, |text| skep_dns::core::upstreams::upstreams(&text)))
}
