//! Leaves connections to the node's firewall while a port's service still runs in Docker Swarm: the firewall
//! passes them on to other hosts (`agent/migrate/src/port_forwarding.rs`). When the routing mesh takes the
//! port over, the TCP connections that were seen until then stay there.

use aya_ebpf::bindings::BPF_ANY;
use skep_ebpf_common::published::{PASSED, WAS_PASSED};
use skep_ebpf_programs::headers::TCP;

use crate::family::Family;
use crate::maps::PASSED_FLOWS;
use crate::scratch::Scratch;

/// Whether the packet goes to the node's stack. `mesh::look_up` has found its port.
#[inline(always)]
pub fn is_passed<A: Family>(scratch: &Scratch<A>) -> bool {
    let flags = scratch.published.flags;
    if flags & (PASSED | WAS_PASSED) == 0 {
        return false;
    }
    if scratch.headers.protocol != TCP {
        return flags & PASSED != 0;
    }
    let is_known = PASSED_FLOWS.get_ptr(scratch.hash).is_some();
    if flags & PASSED != 0 {
        if !is_known {
            // The LRU map evicts its oldest entry, so this cannot fail.
            PASSED_FLOWS
                .insert(scratch.hash, scratch.hash, u64::from(BPF_ANY))
                .unwrap_or(());
        }
        return true;
    }
    if is_known && scratch.headers.opens() {
        // The client uses its port for a new connection. Only another CPU can have removed the entry.
        PASSED_FLOWS.remove(scratch.hash).unwrap_or(());
        return false;
    }
    is_known
}
