//! Recognises the clients that reach a published port through the host's IPsec. The data plane would send
//! their replies past the kernel's policies, in clear text. So their packets go to the node's stack, whose
//! firewall leads them into the mesh.
//!
//! In tunnel mode, a decrypted packet arrives on its uplink a second time (net/xfrm/xfrm_input.c). In
//! transport mode, it stays in the stack anyway.

use core::mem::MaybeUninit;

use aya_ebpf::bindings::bpf_xfrm_state as XfrmState;
use aya_ebpf::helpers::bpf_skb_get_xfrm_state;
use skep_ebpf_programs::headers::Headers;

use crate::family::Family;
use crate::maps::IPSEC_SEEN;
use crate::shared::SharedMap;
use crate::skb::Skb;

/// Whether the kernel has decrypted the packet. Until that has happened once, only the packets that can
/// open a flow are checked, which saves a helper call.
#[inline(never)]
pub fn is_decrypted<A: Family>(skb: &Skb, headers: &Headers<A>) -> bool {
    let Some(seen) = IPSEC_SEEN.shared(0) else {
        return false;
    };
    if seen.get() == 0 && !headers.opens() {
        return false;
    }
    let mut state = MaybeUninit::<XfrmState>::uninit();
    let size = size_of::<XfrmState>() as u32;
    // SAFETY: `size` is the size of `state`, which the helper only writes.
    if unsafe { bpf_skb_get_xfrm_state(skb.raw(), 0, state.as_mut_ptr(), size, 0) } != 0 {
        return false;
    }
    seen.ensure(1);
    true
}
