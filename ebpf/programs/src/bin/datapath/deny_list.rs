//! Keeps banned clients away from published ports (`skep ingress deny`). They are treated like the clients
//! that an allow list excludes (`allow_list.rs`).

use aya_ebpf::maps::lpm_trie::Key;
use skep_ebpf_common::{AllowedKey, DropReason};
use skep_ebpf_programs::headers::Headers;
use skep_ebpf_programs::verdict::Verdict;

use crate::allow_list::reject;
use crate::family::Family;
use crate::maps::{DENIED, DENY_EXEMPT};

/// Checks the client against the deny list. Runs on the entry node, and only while the list has entries.
#[inline(never)]
pub fn check<A: Family>(headers: &Headers<A>) -> Verdict {
    let key = AllowedKey {
        set: A::KEY_BIT,
        // Check the flow's source instead of the source in the IP header, because the packet may be an ICMP
        // error from a router.
        address: headers.tuple.source_be.address(),
    };
    let key = Key::new(AllowedKey::BITS, key);
    if DENIED.get(&key).is_none() || DENY_EXEMPT.get(&key).is_some() {
        return Verdict::UNDECIDED;
    }
    reject(headers, DropReason::Banned)
}
