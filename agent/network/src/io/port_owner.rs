//! Searches procfs for the process that has bound a port on this node.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use skep_common::blocking::in_place;
use skep_common::socket_table::{self, Socket};
use tokio::time::Instant;

/// How long the result of a search is reused.
const CACHE_TTL: Duration = Duration::from_secs(30);

/// The name and pid of a process.
type Owner = (String, u32);

/// Caches the owners of ports. A search reads the file descriptors of all processes, which is too slow to
/// repeat at each update of the network while a conflict lasts.
#[derive(Debug, Default)]
pub struct PortOwners {
    searches: BTreeMap<(IpAddr, u16, String), Search>,
}

#[derive(Debug)]
struct Search {
    owner: Option<Owner>,
    at: Instant,
}

impl PortOwners {
    /// Returns the process that has bound the port. Returns `None` if the process has exited or is in another
    /// pid namespace. `transport` is `tcp` or `udp`.
    pub fn find(&mut self, address: IpAddr, port: u16, transport: &str) -> Option<Owner> {
        self.searches.retain(|_, search| search.at.elapsed() < CACHE_TTL);
        let entry = self.searches.entry((address, port, transport.to_string()));
        let search = entry.or_insert_with(|| Search {
            owner: in_place(|| find(address, port, transport)),
            at: Instant::now(),
        });
        search.owner.clone()
    }
}

fn find(address: IpAddr, port: u16, transport: &str) -> Option<Owner> {
    let tables = [transport.to_string(), format!("{transport}6")];
    // Unreadable files are skipped, because a kernel without IPv6 has no `tcp6` or `udp6`.
    let tables = tables
        .iter()
        .filter_map(|table| fs::read_to_string(format!("/proc/self/net/{table}")).ok());
    let sockets: Vec<String> = tables.flat_map(|table| inodes(&table, address, port)).collect();
    let sockets: Vec<String> = sockets.iter().map(|inode| format!("socket:[{inode}]")).collect();
    let processes = fs::read_dir("/proc").ok()?.flatten();
    let mut pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let owner = pids.find(|pid| has_any_socket(&Path::new("/proc").join(pid.to_string()), &sockets))?;
    let name = fs::read_to_string(format!("/proc/{owner}/comm")).ok()?;
    Some((name.trim().to_string(), owner))
}

/// Returns the inodes of the sockets in a procfs `table` that listen on this address and port.
fn inodes(table: &str, address: IpAddr, port: u16) -> Vec<String> {
    let lines = table.lines().filter_map(|line| {
        let Socket { local, remote, .. } = socket_table::parse(line).next()?;
        // Connected sockets are skipped, because they share the port of the listening socket.
        let is_ours = remote.port() == 0 && local.port() == port;
        let inode = line.split_whitespace().nth(9)?;
        (is_ours && (local.ip() == address || local.ip().is_unspecified())).then(|| inode.to_string())
    });
    lines.collect()
}

fn has_any_socket(process: &Path, sockets: &[String]) -> bool {
    let Ok(files) = fs::read_dir(process.join("fd")) else {
        return false;
    };
    let mut links = files.flatten().filter_map(|file| fs::read_link(file.path()).ok());
    links.any(|link| sockets.iter().any(|socket| link.as_os_str() == socket.as_str()))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, UdpSocket};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn search_is_repeated_only_after_the_ttl() {
        let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let socket = UdpSocket::bind((address, 0)).unwrap();
        let port = socket.local_addr().unwrap().port();
        let mut owners = PortOwners::default();
        let owner = owners.find(address, port, "udp");
        assert!(owner.is_some());
        // A search skips connected sockets.
        socket.connect((address, port)).unwrap();
        assert_eq!(owners.find(address, port, "udp"), owner);
        tokio::time::advance(CACHE_TTL).await;
        assert_eq!(owners.find(address, port, "udp"), None);
    }

    #[test]
    fn this_process_is_found() {
        let own = std::process::id();
        let tcp = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        let udp = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        for (port, transport) in [
            (tcp.local_addr().unwrap().port(), "tcp"),
            (udp.local_addr().unwrap().port(), "udp"),
        ] {
            let (_, found) = find(Ipv4Addr::LOCALHOST.into(), port, transport).unwrap();
            assert_eq!(found, own);
            assert_eq!(
                find(Ipv4Addr::from([192, 0, 2, 1]).into(), port, transport).is_some(),
                transport == "tcp"
            );
        }
    }
}
