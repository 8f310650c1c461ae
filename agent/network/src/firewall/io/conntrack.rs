//! Deletes the conntrack entries that `core/stale_flows.rs` finds stale, so that the next packet of each flow
//! passes the current rules.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use skep_common::blocking::in_place;
use skep_ebpf_loader::Tables;

use crate::core::ports::PortRecord;
use crate::core::problems::Problems;
use crate::firewall::core::conntrack::{Entry, list_requests, read_response};
use crate::firewall::core::stale_flows::{Change, Sender, Translation, lost_translations, senders};
use crate::io::netlink_socket::{self, exchange};

#[derive(Debug, Default)]
pub struct Conntrack {
    /// The translations with which the kernel's entries are known to agree.
    checked: BTreeSet<Translation>,
    /// The [`senders`] at that time.
    senders: BTreeSet<Sender>,
    /// Other translations that may have left entries.
    unchecked: BTreeSet<Translation>,
}

impl Conntrack {
    /// `lost_ports` are the host ports that went away while no agent ran, each with its endpoint's address.
    pub fn new(lost_ports: &[(Ipv4Addr, PortRecord)]) -> Self {
        Self {
            unchecked: lost_translations(lost_ports),
            ..Self::default()
        }
    }

    /// Records that the firewall's rules were missing. Flows that began meanwhile are not translated.
    pub fn invalidate(&mut self) {
        self.unchecked.append(&mut self.checked);
    }

    /// Deletes the stale entries if the translations have changed, or one of the [`senders`] is removed.
    /// `current` must already be in force. A failure is added to `problems`, and the next call tries again.
    pub fn sync(&mut self, current: BTreeSet<Translation>, tables: &Tables, problems: &mut Problems) {
        let senders = senders(tables);
        let removed: BTreeSet<IpAddr> = self
            .senders
            .difference(&senders)
            .map(|sender| sender.source)
            .collect();
        if current == self.checked && removed.is_empty() && self.unchecked.is_empty() {
            self.senders = senders;
            return;
        }
        let previous = &(&self.unchecked - &current) | &self.checked;
        let change = Change::new(&previous, &current, tables);
        let deleted = in_place(|| {
            delete_stale(|entry| {
                removed.contains(&entry.original.source.ip()) || change.is_stale(entry.original, entry.reply)
            })
        });
        match deleted {
            Ok(()) => {
                self.checked = current;
                self.unchecked.clear();
                self.senders = senders;
            }
            Err(error) => problems.extend([format!(
                "UDP senders may not reach new tasks: cannot delete conntrack entries: {error}"
            )]),
        }
    }
}

fn delete_stale(is_stale: impl Fn(&Entry) -> bool) -> io::Result<()> {
    let socket = netlink_socket::open(libc::NETLINK_NETFILTER)?;
    let mut deletions = Vec::new();
    for request in list_requests() {
        exchange(&socket, &request, |datagram| {
            read_response(datagram, |entry| {
                if is_stale(&entry) {
                    deletions.push(entry.delete_request());
                }
            })
        })?;
    }
    for request in deletions {
        match exchange(&socket, &request, |datagram| read_response(datagram, |_| {})) {
            // The entry has expired meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::net::{TcpListener, TcpStream, UdpSocket};

    use super::*;
    use crate::io::test_namespace;

    /// Flows to port 2 have a zone, and flows to port 3 have one in their original direction only.
    const RULES: &str = "nft 'table inet test {
        chain raw { type filter hook output priority raw;
            udp dport 2 ct zone set 7; udp dport 3 ct original zone set 8; }
        chain filter { type filter hook output priority filter; ct state new ct mark set 9; }
    }'";

    /// Deletes the flows to these ports. Returns the destination ports of all flows that were listed.
    fn delete(ports: &[u16]) -> Vec<u16> {
        let listed = RefCell::new(Vec::new());
        let deleted = delete_stale(|entry| {
            assert_eq!(entry.original.destination, entry.reply.source);
            let port = entry.original.destination.port();
            listed.borrow_mut().push(port);
            ports.contains(&port)
        });
        deleted.unwrap();
        let mut listed = listed.into_inner();
        listed.sort_unstable();
        listed
    }

    #[test]
    #[ignore = "needs root"]
    fn only_stale_udp_flows_are_deleted_in_any_zone() {
        test_namespace::run(RULES, || {
            for host in ["127.0.0.1", "::1"] {
                let sender = UdpSocket::bind((host, 0)).unwrap();
                for port in 1..=4 {
                    sender.send_to(b"", (host, port)).unwrap();
                }
                let _listener = TcpListener::bind((host, 5)).unwrap();
                TcpStream::connect((host, 5)).unwrap();
            }
            assert_eq!(delete(&[1, 2, 3]), [1, 1, 2, 2, 3, 3, 4, 4]);
            assert_eq!(delete(&[]), [4, 4]);
        });
    }
}
