//! Implements the packet interface of `src/packet.rs` for the kernel's `__sk_buff`. Uses eBPF helper
//! functions to read and write bytes, resize the packet, update checksums and insert tunnel headers.

use core::mem::MaybeUninit;

use aya_ebpf::bindings::bpf_adj_room_mode::BPF_ADJ_ROOM_MAC;
use aya_ebpf::bindings::{
    __sk_buff, BPF_ADJ_ROOM_ENCAP_L2_SHIFT, BPF_F_ADJ_ROOM_ENCAP_L2_ETH, BPF_F_ADJ_ROOM_ENCAP_L3_IPV4,
    BPF_F_ADJ_ROOM_ENCAP_L4_UDP, BPF_F_ADJ_ROOM_FIXED_GSO, BPF_F_MARK_MANGLED_0, BPF_F_PSEUDO_HDR,
    BPF_F_RECOMPUTE_CSUM,
};
use aya_ebpf::helpers::{
    bpf_csum_diff, bpf_l3_csum_replace, bpf_l4_csum_replace, bpf_skb_adjust_room, bpf_skb_change_head,
    bpf_skb_change_tail, bpf_skb_change_type, bpf_skb_load_bytes, bpf_skb_store_bytes,
};
use skep_ebpf_common::{Address, CbSlot, Outcome, Redirect};
use skep_ebpf_programs::headers::ETHERTYPE_IPV6;
use skep_ebpf_programs::packet::{AccessError, L3, Packet};

use crate::unaligned;

pub struct Skb(*mut __sk_buff);

/// A buffer on the stack that can be read word by word.
#[repr(C, align(4))]
struct Aligned<const N: usize>([u8; N]);

#[inline(always)]
fn check(result: i64) -> Result<(), AccessError> {
    if result == 0 { Ok(()) } else { Err(AccessError) }
}

// SAFETY, for all blocks below: the context pointer is the program's own, and the verifier checks every
// access.
impl Skb {
    #[inline(always)]
    pub fn new(pointer: *mut __sk_buff) -> Self {
        Self(pointer)
    }

    #[inline(always)]
    pub fn raw(&self) -> *mut __sk_buff {
        self.0
    }

    #[inline(always)]
    pub fn ifindex(&self) -> u32 {
        unsafe { (*self.0).ifindex }
    }

    /// The length in bytes, including the Ethernet header.
    #[inline(always)]
    pub fn length(&self) -> u32 {
        unsafe { (*self.0).len }
    }

    #[inline(always)]
    pub fn is_ipv6(&self) -> bool {
        unsafe { (*self.0).protocol == u32::from(ETHERTYPE_IPV6.to_be()) }
    }

    #[inline(always)]
    pub fn ethertype(&self) -> u16 {
        u16::from_be(unsafe { (*self.0).protocol } as u16)
    }

    /// Returns the frame's VLAN ID, or 0 if it is untagged or only priority-tagged.
    #[inline(always)]
    pub fn vlan_id(&self) -> u32 {
        unsafe { (*self.0).vlan_present * ((*self.0).vlan_tci & 0xfff) }
    }

    /// Prepends an Ethernet header with zero addresses. If the packet goes on to the network stack, the stack
    /// skips that header (Linux commit 84316ca4e100). A redirect to a device without Ethernet headers removes
    /// it.
    #[inline(always)]
    pub fn push_ethernet(&mut self) -> Result<(), AccessError> {
        check(unsafe { bpf_skb_change_head(self.0, L3 as u32, 0) })?;
        self.store(L3 - 2, &self.ethertype().to_be_bytes())
    }

    /// The payload bytes per segment of a GSO packet, or 0 for other packets.
    #[inline(always)]
    pub fn segment_size(&self) -> u32 {
        unsafe { (*self.0).gso_size }
    }

    /// The number of GSO segments; 0 for a single packet.
    #[inline(always)]
    pub fn segments(&self) -> u32 {
        unsafe { (*self.0).gso_segs }
    }

    #[inline(always)]
    pub fn cb(&self, slot: CbSlot) -> u32 {
        unsafe { (*self.0).cb[slot.index()] }
    }

    #[inline(always)]
    pub fn set_cb(&mut self, slot: CbSlot, value: u32) {
        unsafe { (*self.0).cb[slot.index()] = value };
    }

    /// What the forwarding program has recorded with [`Self::set_outcome`].
    #[inline(always)]
    pub fn outcome(&self) -> Option<Outcome> {
        Outcome::from_number(self.cb(CbSlot::OUTCOME))
    }

    #[inline(always)]
    pub fn set_outcome(&mut self, outcome: Outcome) {
        self.set_cb(CbSlot::OUTCOME, outcome as u32);
    }

    /// Records how and through which interface the packet leaves.
    #[inline(always)]
    pub fn record_redirect(&mut self, how: Redirect, ifindex: u32) {
        self.set_cb(CbSlot::REDIRECT, how as u32);
        self.set_cb(CbSlot::IFINDEX, ifindex);
    }

    #[inline(always)]
    pub fn mark(&self) -> u32 {
        unsafe { (*self.0).mark }
    }

    #[inline(always)]
    pub fn set_mark(&mut self, mark: u32) {
        unsafe { (*self.0).mark = mark };
    }

    /// Whether the host's own stack made the packet. A forwarded or bridged packet has an input interface.
    #[inline(always)]
    pub fn is_from_this_host(&self) -> bool {
        unsafe { (*self.0).ingress_ifindex == 0 }
    }

    /// Whether the packet's type is PACKET_BROADCAST.
    #[inline(always)]
    pub fn is_broadcast(&self) -> bool {
        unsafe { (*self.0).pkt_type == 1 }
    }

    /// Whether the packet's type is PACKET_OTHERHOST.
    #[inline(always)]
    pub fn is_for_another_host(&self) -> bool {
        unsafe { (*self.0).pkt_type == 3 }
    }

    /// Sets PACKET_HOST. Otherwise, `ip_rcv` drops a packet that was addressed to another MAC.
    #[inline(always)]
    pub fn set_for_this_host(&mut self) {
        unsafe {
            if (*self.0).pkt_type != 0 {
                bpf_skb_change_type(self.0, 0);
            }
        }
    }

    /// Returns a pointer to the packet's bytes at `offset`, if they are in the linear data, as headers
    /// usually are. This avoids a helper call, which is costly, especially with Spectre mitigations.
    #[inline(always)]
    fn direct_access<T>(&self, offset: usize) -> Option<*const T> {
        let (begin, end) = unsafe { ((*self.0).data as usize, (*self.0).data_end as usize) };
        let at = begin + offset;
        (at + size_of::<T>() <= end).then_some(at as *const T)
    }

    #[inline(always)]
    fn replace_by_difference(
        &mut self,
        field: usize,
        from: &Address,
        to: &Address,
        flags: u64,
    ) -> Result<(), AccessError> {
        let from = from.words_be.as_ptr().cast_mut();
        let to = to.words_be.as_ptr().cast_mut();
        let difference = unsafe { bpf_csum_diff(from, 16, to, 16, 0) };
        if difference < 0 {
            return Err(AccessError);
        }
        check(unsafe { bpf_l4_csum_replace(self.0, field as u32, 0, difference as u64, flags) })
    }

    /// Reads bytes directly into `to`.
    #[inline(always)]
    pub fn load_into<const N: usize>(&self, offset: usize, to: &mut [u8; N]) -> Result<(), AccessError> {
        let to = to.as_mut_ptr().cast();
        check(unsafe { bpf_skb_load_bytes(self.0.cast(), offset as u32, to, N as u32) })
    }

    /// Inserts space for the tunnel headers after the Ethernet header. A GSO packet keeps its segment size,
    /// so its segments must fit with the new headers.
    #[inline(always)]
    pub fn push_tunnel_headers(&mut self, bytes: usize) -> Result<(), AccessError> {
        const INNER_ETHERNET: u64 = 14 << BPF_ADJ_ROOM_ENCAP_L2_SHIFT;
        let flags = BPF_F_ADJ_ROOM_ENCAP_L3_IPV4 | BPF_F_ADJ_ROOM_ENCAP_L4_UDP | BPF_F_ADJ_ROOM_ENCAP_L2_ETH;
        let flags = u64::from(flags | BPF_F_ADJ_ROOM_FIXED_GSO) | INNER_ETHERNET;
        check(unsafe { bpf_skb_adjust_room(self.0, bytes as i32, BPF_ADJ_ROOM_MAC, flags) })
    }

    /// Removes bytes after the Ethernet header. `flags` are further flags of bpf_skb_adjust_room().
    #[inline(always)]
    pub fn pop_tunnel_headers(&mut self, bytes: usize, flags: u64) -> Result<(), AccessError> {
        let difference = -(bytes as i32);
        // Without `BPF_F_ADJ_ROOM_FIXED_GSO`, the kernel would add the removed bytes to a GSO packet's
        // segment size.
        let flags = flags | u64::from(BPF_F_ADJ_ROOM_FIXED_GSO);
        check(unsafe { bpf_skb_adjust_room(self.0, difference, BPF_ADJ_ROOM_MAC, flags) })
    }

    /// Undoes [`Self::pop_tunnel_headers`]. `headers` has the old Ethernet header and the removed bytes.
    #[inline(always)]
    pub fn restore_tunnel_headers<const N: usize>(&mut self, headers: &[u8; N]) -> Result<(), AccessError> {
        let length = (N - L3) as u32;
        let flags = u64::from(BPF_F_ADJ_ROOM_FIXED_GSO);
        check(unsafe { bpf_skb_adjust_room(self.0, length as i32, BPF_ADJ_ROOM_MAC, flags) })?;
        check(unsafe { bpf_skb_store_bytes(self.0, 0, headers.as_ptr().cast(), L3 as u32, 0) })?;
        // `skb->csum` covers everything after the Ethernet header.
        let rest = headers.as_ptr().wrapping_add(L3).cast();
        let flags = u64::from(BPF_F_RECOMPUTE_CSUM);
        check(unsafe { bpf_skb_store_bytes(self.0, L3 as u32, rest, length, flags) })
    }

    /// Truncates or extends the packet, and resets its offloads.
    #[inline(always)]
    pub fn resize(&mut self, length: u32) -> Result<(), AccessError> {
        check(unsafe { bpf_skb_change_tail(self.0, length, 0) })
    }

    /// Adds to a transport checksum, unless the checksum is offloaded.
    #[inline(always)]
    pub fn add_to_checksum(&mut self, field: usize, remainder_be: u16) -> Result<(), AccessError> {
        check(unsafe { bpf_l4_csum_replace(self.0, field as u32, 0, u64::from(remainder_be), 0) })
    }
}

impl Packet for Skb {
    #[inline(always)]
    fn load<const N: usize>(&self, offset: usize) -> Result<[u8; N], AccessError> {
        if let Some(direct_access) = self.direct_access::<[u8; N]>(offset) {
            return Ok(unsafe { unaligned::read(direct_access.cast()) });
        }
        let mut bytes = MaybeUninit::<Aligned<N>>::uninit();
        let result =
            unsafe { bpf_skb_load_bytes(self.0.cast(), offset as u32, bytes.as_mut_ptr().cast(), N as u32) };
        check(result)?;
        // SAFETY: the helper wrote N bytes.
        Ok(unsafe { unaligned::read(bytes.as_ptr().cast()) })
    }

    #[inline(always)]
    fn store<const N: usize>(&mut self, offset: usize, bytes: &[u8; N]) -> Result<(), AccessError> {
        check(unsafe { bpf_skb_store_bytes(self.0, offset as u32, bytes.as_ptr().cast(), N as u32, 0) })
    }

    #[inline(always)]
    fn replace_l3(&mut self, field: usize, from_be: u32, to_be: u32) -> Result<(), AccessError> {
        check(unsafe { bpf_l3_csum_replace(self.0, field as u32, u64::from(from_be), u64::from(to_be), 4) })
    }

    #[inline(always)]
    fn replace_l4_address(
        &mut self,
        field: usize,
        from_be: u32,
        to_be: u32,
        udp: bool,
    ) -> Result<(), AccessError> {
        let flags = 4 | u64::from(BPF_F_PSEUDO_HDR) | zero_flag(udp);
        check(unsafe {
            bpf_l4_csum_replace(self.0, field as u32, u64::from(from_be), u64::from(to_be), flags)
        })
    }

    #[inline(always)]
    fn replace_l4_ipv6_address(
        &mut self,
        field: usize,
        from: &Address,
        to: &Address,
        udp: bool,
    ) -> Result<(), AccessError> {
        let flags = u64::from(BPF_F_PSEUDO_HDR) | zero_flag(udp);
        self.replace_by_difference(field, from, to, flags)
    }

    /// Writes the address with `BPF_F_RECOMPUTE_CSUM`, to repair `skb->csum`. When the transport checksum was
    /// updated for this address, the kernel also adjusted `skb->csum`. That adjustment is correct only for
    /// IPv4, and the flag cancels it. `BPF_F_IPV6` would prevent the adjustment, but needs Linux 6.16.
    #[inline(always)]
    fn replace_ipv6_address(&mut self, offset: usize, to: &Address) -> Result<(), AccessError> {
        let from = to.words_be.as_ptr().cast();
        let flags = u64::from(BPF_F_RECOMPUTE_CSUM);
        check(unsafe { bpf_skb_store_bytes(self.0, offset as u32, from, 16, flags) })
    }

    #[inline(always)]
    fn load_ipv6_address(&self, offset: usize, to: &mut Address) -> Result<(), AccessError> {
        if let Some(direct_access) = self.direct_access::<Address>(offset) {
            *to = unsafe { direct_access.read_unaligned() };
            return Ok(());
        }
        let to = to.words_be.as_mut_ptr().cast();
        check(unsafe { bpf_skb_load_bytes(self.0.cast(), offset as u32, to, 16) })
    }

    #[inline(always)]
    fn store_ipv6_address(&mut self, offset: usize, address: &Address) -> Result<(), AccessError> {
        let from = address.words_be.as_ptr().cast();
        check(unsafe { bpf_skb_store_bytes(self.0, offset as u32, from, 16, 0) })
    }

    #[inline(always)]
    fn replace_l4_data(&mut self, field: usize, from: &Address, to: &Address) -> Result<(), AccessError> {
        self.replace_by_difference(field, from, to, 0)
    }

    #[inline(always)]
    fn replace_l4_word(
        &mut self,
        field: usize,
        from_be: u16,
        to_be: u16,
        udp: bool,
    ) -> Result<(), AccessError> {
        let flags = 2 | zero_flag(udp);
        check(unsafe {
            bpf_l4_csum_replace(self.0, field as u32, u64::from(from_be), u64::from(to_be), flags)
        })
    }
}

#[inline(always)]
fn zero_flag(udp: bool) -> u64 {
    if udp { u64::from(BPF_F_MARK_MANGLED_0) } else { 0 }
}
