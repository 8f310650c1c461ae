//! Deletes the conntrack entries that `core/stale_flows.rs` finds stale, so that the next packet of each flow
//! passes the current rules.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Write};

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use skep_common::blocking::in_place;
use skep_ebpf_loader::Tables;

use crate::core::problems::Problems;
use crate::firewall::core::conntrack::{Entry, list_request, read_response};
use crate::firewall::core::stale_flows::{Change, Translation};

/// The kernel limits the datagrams of a dump to this size (net/netlink/af_netlink.c `netlink_recvmsg`).
const MAX_DATAGRAM_SIZE: usize = 32 << 10;

#[derive(Debug, Default)]
pub struct Conntrack {
    /// The translations with which the kernel's entries are known to agree.
    checked: BTreeSet<Translation>,
}

impl Conntrack {
    /// Records that the firewall's rules were missing. Flows that began meanwhile are not translated.
    pub fn invalidate(&mut self) {
        self.checked.clear();
    }

    /// Deletes the stale entries if the translations have changed. `current` must already be in force. A
    /// failure is added to `problems`, and the next call tries again.
    pub fn sync(&mut self, current: BTreeSet<Translation>, tables: &Tables, problems: &mut Problems) {
        if current == self.checked {
            return;
        }
        match in_place(|| delete_stale(&Change::new(&self.checked, &current, tables))) {
            Ok(()) => self.checked = current,
            Err(error) => problems.extend([format!(
                "UDP senders may not reach new tasks: cannot delete conntrack entries: {error}"
            )]),
        }
    }
}

fn delete_stale(change: &Change<'_>) -> io::Result<()> {
    let mut netlink = File::from(socket(
        AddressFamily::Netlink,
        SockType::Datagram,
        SockFlag::SOCK_CLOEXEC,
        SockProtocol::NetlinkNetFilter,
    )?);
    let mut buffer = vec![0; MAX_DATAGRAM_SIZE];
    let mut deletions = Vec::new();
    exchange(&mut netlink, &mut buffer, &list_request(), |entry| {
        if change.is_stale(entry.original, entry.reply) {
            deletions.push(entry.delete_request());
        }
    })?;
    for request in deletions {
        match exchange(&mut netlink, &mut buffer, &request, |_| {}) {
            // The entry has expired meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    }
    Ok(())
}

/// Sends a request, and calls `visit` for each entry of the response.
fn exchange(
    netlink: &mut File,
    buffer: &mut [u8],
    request: &[u8],
    mut visit: impl FnMut(Entry<'_>),
) -> io::Result<()> {
    netlink.write_all(request)?;
    loop {
        let size = netlink.read(buffer)?;
        if read_response(&buffer[..size], &mut visit)? {
            return Ok(());
        }
    }
}
