//! Finds the upstream name servers for names outside the swarm. They come from dockerd's settings or
//! `/etc/resolv.conf`. `core/resolv_conf.rs` handles the resolv.conf of containers.

use std::net::SocketAddr;

use nix::net::if_::if_nametoindex;
use skep_common::{FileContext, FileError, default_if_not_found, text_file};
use skep_dns::core::resolv_conf::parse_nameservers;
use skep_host::io::dockerd;
use skep_model::DnsConfig;

use crate::core::constants::DNS_PORT;
use crate::dns::core::resolv_conf;

const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The servers to which systemd-resolved forwards.
const SYSTEMD_PATH: &str = "/run/systemd/resolve/resolv.conf";

/// The node's name servers, in order. Empty if there is no file. The stub of systemd-resolved stays, as in
/// Swarm, because only the stub knows which server has the names of a VPN.
///
/// # Errors
/// When a file exists but cannot be read.
pub fn upstreams() -> Result<Vec<SocketAddr>, FileError> {
    let configured: Vec<SocketAddr> = defaults()?
        .nameservers
        .iter()
        .filter_map(|server| Some(SocketAddr::new(server.parse().ok()?, DNS_PORT)))
        .collect();
    if !configured.is_empty() {
        return Ok(configured);
    }
    read_servers(RESOLV_CONF)
}

/// The name servers behind the stub of systemd-resolved. Empty if the node does not run it.
///
/// # Errors
/// When the file exists but cannot be read.
pub fn stub_upstreams() -> Result<Vec<SocketAddr>, FileError> {
    read_servers(SYSTEMD_PATH)
}

/// Reads the default DNS settings of containers. See [`resolv_conf::defaults`].
///
/// # Errors
/// When a file exists but cannot be read.
pub fn defaults() -> Result<DnsConfig, FileError> {
    Ok(resolv_conf::defaults(
        &read_or_empty(RESOLV_CONF)?,
        &dockerd::settings()?,
    ))
}

fn read_servers(path: &str) -> Result<Vec<SocketAddr>, FileError> {
    let text = read_or_empty(path)?;
    Ok(parse_nameservers(&text, |name| if_nametoindex(name).ok()))
}

fn read_or_empty(path: &str) -> Result<String, FileError> {
    default_if_not_found(text_file::read(path)).on_file("read", path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolv_conf_is_read_as_people_save_it() {
        for file in skep_saved_files::saved_files("nameserver 192.0.2.1\n", Some("#")).unwrap() {
            let servers = read_servers(file.to_str().unwrap()).unwrap();
            assert_eq!(servers, [SocketAddr::from(([192, 0, 2, 1], 53))], "{file:?}");
        }
    }
}
