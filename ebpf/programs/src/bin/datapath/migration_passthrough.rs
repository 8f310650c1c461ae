//! Leaves a port's connections to the node's firewall while its service still runs in Docker Swarm. The
//! firewall forwards them to other hosts (`agent/migrate-common/src/port_forwarding.rs`). When the routing
//! mesh takes over the port, existing TCP connections keep going through the firewall.

use aya_ebpf::bindings::BPF_ANY;
use skep_ebpf_common::PublishedFlags;
use skep_ebpf_programs::headers::{Headers, TCP};

use crate::family::Family;
use crate::maps::FORWARDED_FLOWS;
use crate::scratch::PortScratch;

/// Whether the packet must go to the node's stack. Call this only after `mesh::find_port` has succeeded.
#[inline(always)]
pub fn is_passed<A: Family>(port: &PortScratch, headers: &Headers<A>) -> bool {
    let flags = port.published.flags;
    if !flags.intersects(PublishedFlags::PASSED | PublishedFlags::WAS_PASSED) {
        return false;
    }
    if headers.protocol != TCP {
        return flags.contains(PublishedFlags::PASSED);
    }
    let is_known = FORWARDED_FLOWS.get_ptr(port.hash).is_some();
    if flags.contains(PublishedFlags::PASSED) {
        if !is_known {
            // The LRU map evicts its oldest entry, so this cannot fail.
            FORWARDED_FLOWS
                .insert(port.hash, port.hash, u64::from(BPF_ANY))
                .unwrap_or(());
        }
        return true;
    }
    if is_known && headers.opens() {
        // The client is reusing its port for a new connection, so forget the old one. The removal fails only
        // if another CPU has already removed the entry.
        FORWARDED_FLOWS.remove(port.hash).unwrap_or(());
        return false;
    }
    is_known
}
