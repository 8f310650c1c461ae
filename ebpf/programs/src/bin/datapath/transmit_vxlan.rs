//! Sends a packet to another node inside VXLAN. Either `fast_path.rs` or a VXLAN device adds the outer
//! headers, unless `direct_path.rs` can send the packet without them. This is the last step of a program.

use aya_ebpf::bindings::{__sk_buff, BPF_F_TUNINFO_IPV6, BPF_F_ZERO_CSUM_TX, bpf_tunnel_key};
use aya_ebpf::helpers::bpf_skb_set_tunnel_key;
use skep_ebpf_common::{CbSlot, DropReason, is_tunnel_address};
use skep_ebpf_programs::scalar::Scalar;
use skep_ebpf_programs::verdict::Verdict;

use crate::maps::{NODES, ReadMap, node, tunnel_ifindex, vxlan_ifindex};
use crate::skb::Skb;
use crate::transmit::{IPV6_NODE, out_by_tunnel};
use crate::{direct_path, fast_path};

/// Transmits the packet if `verdict` is [`Verdict::TO_TUNNEL`].
#[inline(always)]
pub fn complete(skb: &mut Skb, verdict: Verdict) -> Verdict {
    if verdict == Verdict::TO_TUNNEL {
        Verdict::from_bits(send_away(skb.raw()))
    } else {
        verdict
    }
}

/// Calls [`transmit`] inside a global function: see `global_functions.rs`.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn send_away(context: *mut __sk_buff) -> u32 {
    transmit(&mut Skb::new(context)).into_bits()
}

/// Transmits a packet to another node. Packets of encrypted networks always go through their VXLAN device.
#[inline(always)]
fn transmit(skb: &mut Skb) -> Verdict {
    let vni = skb.cb(CbSlot::VNI);
    let remote = skb.cb(CbSlot::REMOTE);
    if !is_tunnel_address(remote) {
        if remote >= IPV6_NODE {
            return over_ipv6(skb, vni, remote - IPV6_NODE);
        }
        let verdict = direct_path::send(skb, vni, remote);
        if verdict != Verdict::UNDECIDED {
            return verdict;
        }
        let verdict = fast_path::encapsulate(skb, vni, remote);
        if verdict != Verdict::UNDECIDED {
            return verdict;
        }
    }
    through_device(skb, vni, remote)
}

#[inline(always)]
fn through_device(skb: &mut Skb, vni: u32, remote: u32) -> Verdict {
    // SAFETY: all zero is a valid key.
    let mut key: bpf_tunnel_key = unsafe { core::mem::zeroed() };
    key.tunnel_id = vni;
    key.__bindgen_anon_1.remote_ipv4 = remote;
    // Use the same source as the fast path. The route's source may be an address that the peers do not know.
    if !is_tunnel_address(remote)
        && let Some(own) = NODES.read(node())
    {
        key.__bindgen_anon_3.local_ipv4 = own.underlay.to_v4().map_or(0, u32::from_be);
    }
    let size = size_of::<bpf_tunnel_key>() as u32;
    // SAFETY: the key has the size given.
    let result = unsafe { bpf_skb_set_tunnel_key(skb.raw(), &mut key, size, u64::from(BPF_F_ZERO_CSUM_TX)) };
    if result != 0 {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    let ifindex = if is_tunnel_address(remote) {
        tunnel_ifindex()
    } else {
        vxlan_ifindex()
    };
    out_by_tunnel(skb, ifindex)
}

/// Transmits a packet over an IPv6 underlay. Sets the source address, because a host often has several IPv6
/// addresses and its peers know only one. The UDP checksum stays on, as RFC 8200 requires.
#[inline(always)]
fn over_ipv6(skb: &mut Skb, vni: u32, peer: u32) -> Verdict {
    // SAFETY: the values are plain integers, and user space replaces entries atomically.
    let (Some(peer), Some(own)) = (unsafe { (NODES.get(peer), NODES.get(node())) }) else {
        return Verdict::drop(DropReason::DeadNode);
    };
    // SAFETY: all zero is a valid key.
    let mut key: bpf_tunnel_key = unsafe { core::mem::zeroed() };
    key.tunnel_id = vni;
    key.__bindgen_anon_1.remote_ipv6 = peer.underlay.words_be;
    key.__bindgen_anon_3.local_ipv6 = own.underlay.words_be;
    let size = size_of::<bpf_tunnel_key>() as u32;
    // SAFETY: the key has the size given.
    if unsafe { bpf_skb_set_tunnel_key(skb.raw(), &mut key, size, u64::from(BPF_F_TUNINFO_IPV6)) } != 0 {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    out_by_tunnel(skb, vxlan_ifindex())
}
