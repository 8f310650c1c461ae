//! Deletes the conntrack entries that `core/stale_flows.rs` finds stale, so that the next packet of each flow
//! passes the current rules.

use std::collections::BTreeSet;
use std::io;

use skep_common::blocking::in_place;
use skep_ebpf_loader::Tables;

use crate::core::problems::Problems;
use crate::firewall::core::conntrack::{list_requests, read_response};
use crate::firewall::core::stale_flows::{Change, Translation};
use crate::io::netlink_socket::{self, exchange};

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
    let socket = netlink_socket::open(libc::NETLINK_NETFILTER)?;
    let mut deletions = Vec::new();
    for request in list_requests() {
        exchange(&socket, &request, |datagram| {
            read_response(datagram, |entry| {
                if change.is_stale(entry.original, entry.reply) {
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
