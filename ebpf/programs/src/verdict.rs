//! The verdict on a packet: what the steps of a program tell each other. `bin/datapath/verdict.rs` turns the
//! final verdict into an action for the kernel.

use skep_ebpf_common::{DROP_SLOTS, DropReason};

use crate::scalar::scalar;

const DROP: u32 = 0x100;
const REPLIED: u32 = 0x200;
const REFUSE: u32 = 0x400;
const REPORT_MTU: u32 = 0x800;
const RESET_PEER: u32 = 0x1000;
/// The mask of the bits that hold the drop reason.
const REASON: u32 = DROP_SLOTS - 1;
const _: () = assert!(REASON < DROP);

/// The verdict on a packet.
///
/// It is one number instead of an enum with fields, because an eBPF function returns only one register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(transparent)]
#[must_use]
pub struct Verdict(u32);

impl Verdict {
    /// Pass the packet to the interface's other programs and to the node's stack.
    pub const PASS: Self = Self(0);
    /// The packet was redirected: the last helper call was a redirect.
    pub const REDIRECTED: Self = Self(1);
    /// No verdict yet: processing continues.
    pub const UNDECIDED: Self = Self(2);
    /// Send the packet through VXLAN to the node whose address is in `skb->cb`. Sending is deferred to the
    /// end of the program, where enough stack is free.
    pub const TO_TUNNEL: Self = Self(3);
    /// The packet is ARP or neighbour discovery, which `arp.rs` and `neighbour.rs` answer.
    pub const NEIGHBOUR: Self = Self(4);
    /// The packet is broadcast or multicast, which `multicast.rs` delivers.
    pub const MULTICAST: Self = Self(5);
    /// The fast path has decapsulated the packet, but it must go through the VXLAN device instead.
    pub const TO_DEVICE: Self = Self(6);
    /// The packet came over a direct path, and `from_overlay` must handle it.
    pub const TO_OVERLAY: Self = Self(7);
    /// Drop the packet, and reply with an ICMP "packet too big" error. The error has the source
    /// `scratch.reply.icmp_source_be` and reports `scratch.network.mtu`. It is sent at the end of the
    /// program.
    pub const TOO_BIG: Self = Self(REPORT_MTU | DropReason::TooBig as u32);

    /// Drops the packet silently.
    #[inline(always)]
    pub const fn drop(reason: DropReason) -> Self {
        Self(DROP | reason as u32)
    }

    /// Drops the packet with a reset or "port unreachable". The reply is sent at the end of the program.
    #[inline(always)]
    pub const fn refuse(reason: DropReason) -> Self {
        Self(REFUSE | reason as u32)
    }

    /// Like [`Self::drop`] or [`Self::refuse`], for a reason that is given as its number.
    #[inline(always)]
    pub(crate) const fn drop_or_refuse(reason: u32, is_refused: bool) -> Self {
        Self((if is_refused { REFUSE } else { DROP }) | (reason & REASON))
    }

    /// Makes a refusal reset the packet's receiver too. A silent drop stays unchanged.
    #[inline(always)]
    pub const fn with_peer_reset(self) -> Self {
        Self(self.0 | if self.0 & REFUSE != 0 { RESET_PEER } else { 0 })
    }

    /// Whether the verdict is a refusal from [`Self::with_peer_reset`].
    #[inline(always)]
    pub const fn resets_peer(self) -> bool {
        self.0 & RESET_PEER != 0
    }

    /// The verdict for a refused packet whose buffer now carries the reply.
    #[inline(always)]
    pub const fn replied(self) -> Self {
        Self(DROP | REPLIED | self.reason_number())
    }

    /// The verdict for a refused packet that gets no reply.
    #[inline(always)]
    pub const fn unreplied(self) -> Self {
        Self(DROP | self.reason_number())
    }

    /// Whether a reset or an ICMP error still has to be sent.
    #[inline(always)]
    pub const fn needs_reply(self) -> bool {
        self.0 == Self::TOO_BIG.0 || self.0 & REFUSE != 0
    }

    /// Whether the packet is dropped, and no reply is pending.
    #[inline(always)]
    pub const fn is_drop(self) -> bool {
        self.0 & DROP != 0
    }

    /// Whether the verdict came from [`Self::replied`].
    #[inline(always)]
    pub const fn is_replied(self) -> bool {
        self.0 & REPLIED != 0
    }

    /// The number of the [`DropReason`] of a dropped or refused packet.
    #[inline(always)]
    pub const fn reason_number(self) -> u32 {
        self.0 & REASON
    }
}

scalar!(Verdict);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_keeps_its_reason_until_it_is_a_drop() {
        let refusals = DropReason::ALL
            .iter()
            .map(|reason| (Verdict::refuse(*reason), *reason));
        for (refusal, reason) in refusals.chain([(Verdict::TOO_BIG, DropReason::TooBig)]) {
            assert!(refusal.needs_reply() && !refusal.is_drop(), "{reason:?}");
            assert_eq!(refusal.unreplied(), Verdict::drop(reason));
            for (verdict, is_replied) in [(refusal.replied(), true), (refusal.unreplied(), false)] {
                assert!(verdict.is_drop() && !verdict.needs_reply(), "{reason:?}");
                assert_eq!(verdict.is_replied(), is_replied, "{reason:?}");
                assert_eq!(verdict.reason_number(), reason as u32);
            }
        }
    }

    #[test]
    fn only_a_refusal_resets_the_peer() {
        let reason = DropReason::IngressRule;
        let refusal = Verdict::refuse(reason).with_peer_reset();
        assert!(refusal.resets_peer() && refusal.needs_reply());
        assert!(!Verdict::refuse(reason).resets_peer());
        assert_eq!(refusal.unreplied(), Verdict::drop(reason));
        assert_eq!(Verdict::drop(reason).with_peer_reset(), Verdict::drop(reason));
    }

    #[test]
    fn verdicts_without_a_reason_are_distinct_and_drop_nothing() {
        let all = [
            Verdict::PASS,
            Verdict::REDIRECTED,
            Verdict::UNDECIDED,
            Verdict::TO_TUNNEL,
            Verdict::NEIGHBOUR,
            Verdict::MULTICAST,
            Verdict::TO_DEVICE,
            Verdict::TO_OVERLAY,
        ];
        for (at, verdict) in all.iter().enumerate() {
            assert!(!verdict.is_drop() && !verdict.needs_reply(), "{verdict:?}");
            assert!(!all[..at].contains(verdict), "{verdict:?}");
        }
    }
}
