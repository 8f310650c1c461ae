//! Lets containers reply by unicast to a broadcast or multicast datagram (a *query*), if network policy does
//! not let them open a connection to its sender.
//!
//! A flow cannot track such a reply, because SSDP servers reply from any port. So one entry for each query
//! records its source. For a short time, every local container that may receive the query may send datagrams
//! to that address and port.

use aya_ebpf::bindings::BPF_ANY;
use skep_ebpf_common::{QueryValue, REPLY_WINDOW_S};
use skep_ebpf_programs::headers::UDP;
use skep_ebpf_programs::policy_decision::LocalEnds;

use crate::family::Family;
use crate::maps::{MULTICAST_QUERIES, ReadMap};
use crate::policy_rules;
use crate::scratch::Scratch;

/// Records the packet as a query. Returns `false` if the insert fails. The clock must have been read.
#[inline(always)]
pub fn record_query<A: Family>(scratch: &mut Scratch<A>) -> bool {
    // Write the fields one by one, here and below, because the stack has no space for a copy of the key.
    let key = &mut scratch.multicast.query;
    key.network = scratch.network.vni;
    key.address = scratch.packet.headers.source_be.address();
    key.port_be = scratch.packet.headers.tuple.source_port_be;
    let query = QueryValue {
        expires_s: scratch.packet.now_s + REPLY_WINDOW_S,
        destination_port_be: scratch.packet.headers.tuple.destination_port_be,
        pad: 0,
    };
    MULTICAST_QUERIES
        .insert(&scratch.multicast.query, &query, u64::from(BPF_ANY))
        .is_ok()
}

/// Whether the packet along `scratch.policy.path` replies to a recent query, and the current rules let the
/// packet's sender receive that query. The clock must have been read.
#[inline(always)]
pub fn is_reply<A: Family>(scratch: &mut Scratch<A>, local: LocalEnds) -> bool {
    let headers = &scratch.packet.headers;
    if headers.protocol != UDP || !headers.opens() || !local.has_sender() || !local.has_receiver() {
        return false;
    }
    let key = &mut scratch.multicast.query;
    key.network = scratch.network.vni;
    key.address = scratch.policy.path.destination_be.address();
    key.port_be = headers.tuple.destination_port_be;
    let Some(query) = MULTICAST_QUERIES.read(&scratch.multicast.query) else {
        return false;
    };
    if query.expires_s < scratch.packet.now_s {
        return false;
    }
    // For the opposite direction, `evaluate` takes the server's port from the packet's source port.
    let source_port_be = scratch.packet.headers.tuple.source_port_be;
    scratch.packet.headers.tuple.source_port_be = query.destination_port_be;
    let decision = policy_rules::evaluate(scratch, 1);
    scratch.packet.headers.tuple.source_port_be = source_port_be;
    if !decision.is_enforced() {
        return true;
    }
    // `evaluate` has swapped the client's and the server's workloads. The caller reports a violation for the
    // packet's own direction.
    policy_rules::load_workloads(scratch, 0);
    false
}
