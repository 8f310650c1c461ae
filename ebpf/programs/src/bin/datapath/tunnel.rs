//! The last step for a packet to another node: sends the packet either directly (`shortcut.rs`) or through a VXLAN device.

use aya_ebpf::bindings::{__sk_buff, BPF_F_ZERO_CSUM_TX, bpf_tunnel_key};
use aya_ebpf::helpers::bpf_skb_set_tunnel_key;
use skep_ebpf_common::{DropReason, is_of_tunnel};

use crate::maps::{tunnel_ifindex, vxlan_ifindex};
use crate::send::out_by_tunnel;
use crate::shortcut;
use crate::skb::Skb;
use crate::verdict::{AWAY, Code, UNDECIDED, drop};

/// Size of `bpf_tunnel_key` before its local address was added: accepted by every kernel.
const TUNNEL_KEY_SIZE: u32 = 28;

/// Sends off a packet whose outcome is [`AWAY`].
#[inline(always)]
pub fn settle(skb: &mut Skb, code: Code) -> Code {
    if code == AWAY { send_away(skb.raw()) } else { code }
}

/// Packets of encrypted networks always take their VXLAN device. A global function: see `global.rs`.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn send_away(context: *mut __sk_buff) -> Code {
    let skb = &mut Skb::new(context);
    let (vni, remote) = (skb.note(3), skb.note(4));
    if !is_of_tunnel(remote) {
        let code = shortcut::leave(skb, vni, remote);
        if code != UNDECIDED {
            return code;
        }
    }
    by_device(skb, vni, remote)
}

#[inline(always)]
fn by_device(skb: &mut Skb, vni: u32, remote: u32) -> Code {
    // SAFETY: all zero is a valid key.
    let mut key: bpf_tunnel_key = unsafe { core::mem::zeroed() };
    key.tunnel_id = vni;
    key.__bindgen_anon_1.remote_ipv4 = remote;
    // SAFETY: the key is larger than the size given.
    let result = unsafe {
        bpf_skb_set_tunnel_key(
            skb.raw(),
            &mut key,
            TUNNEL_KEY_SIZE,
            u64::from(BPF_F_ZERO_CSUM_TX),
        )
    };
    if result != 0 {
        return drop(DropReason::RewriteFailed);
    }
    let ifindex = if is_of_tunnel(remote) {
        tunnel_ifindex()
    } else {
        vxlan_ifindex()
    };
    out_by_tunnel(skb, ifindex)
}
