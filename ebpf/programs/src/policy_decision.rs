//! The decision of network policy on a connection, and the verdict that follows from it.
//! `bin/datapath/policy_rules.rs` looks up the rules.

use skep_ebpf_common::{DROP_SLOTS, DropReason};

use crate::scalar::scalar;
use crate::verdict::Verdict;

/// The bit of a [`Decision`] which says that the violated rule is in audit mode.
const AUDITED: u32 = 0x80;
const _: () = assert!(DROP_SLOTS <= AUDITED);

/// [`Self::ALLOW`], or a violation. A violation has the [`DropReason`] that names the violated rule, and is
/// either enforced or only audited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(transparent)]
#[must_use]
pub struct Decision(u32);

impl Decision {
    pub const ALLOW: Self = Self(0);

    /// A violation that is always enforced.
    #[inline(always)]
    pub const fn deny(reason: DropReason) -> Self {
        Self(reason as u32)
    }

    /// A violation of a rule that may be in audit mode.
    #[inline(always)]
    pub const fn violation(reason: DropReason, is_audited: bool) -> Self {
        Self(reason as u32 | if is_audited { AUDITED } else { 0 })
    }

    /// Whether the connection is forbidden.
    #[inline(always)]
    pub fn is_enforced(self) -> bool {
        self != Self::ALLOW && !self.is_audited()
    }

    /// Whether this is a violation that is only reported.
    #[inline(always)]
    pub const fn is_audited(self) -> bool {
        self.0 & AUDITED != 0
    }

    /// Whether this is a violation for `reason`, enforced or audited.
    #[inline(always)]
    pub const fn violates(self, reason: DropReason) -> bool {
        self.reason_number() == reason as u32
    }

    /// The number of the violation's [`DropReason`], or 0 for [`Self::ALLOW`].
    #[inline(always)]
    pub const fn reason_number(self) -> u32 {
        self.0 & !AUDITED
    }

    /// Combines two decisions. An enforced rule takes precedence over an audited one.
    #[inline(always)]
    pub fn stricter(self, other: Self) -> Self {
        if self == Self::ALLOW || (!self.is_enforced() && other.is_enforced()) {
            other
        } else {
            self
        }
    }

    /// The decision for a flow that earlier rules have allowed. The gateway's connections outlast their route,
    /// so that a change of labels fails no request that is in progress.
    #[inline(always)]
    pub const fn for_open_flow(self) -> Self {
        if self.violates(DropReason::NotRouted) {
            Self::ALLOW
        } else {
            self
        }
    }

    /// The verdict for an enforced violation: a refusal, or a silent drop.
    #[inline(always)]
    pub const fn verdict(self, is_refused: bool) -> Verdict {
        Verdict::drop_or_refuse(self.0, is_refused)
    }
}
scalar!(Decision);

/// Which ends of a packet are on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(transparent)]
pub struct LocalEnds(u32);

impl LocalEnds {
    pub const SENDER: Self = Self(1);
    pub const RECEIVER: Self = Self(2);

    /// The ends of a local container's packet to the endpoint with this `ifindex`, which is 0 on other nodes.
    #[inline(always)]
    pub const fn from_sender_to(receiver_ifindex: u32) -> Self {
        // With a branch here, the compiler would duplicate the caller's policy check.
        Self(Self::SENDER.0 | ((receiver_ifindex != 0) as u32 * Self::RECEIVER.0))
    }

    #[inline(always)]
    pub const fn has_sender(self) -> bool {
        self.0 & Self::SENDER.0 != 0
    }

    #[inline(always)]
    pub const fn has_receiver(self) -> bool {
        self.0 & Self::RECEIVER.0 != 0
    }
}
scalar!(LocalEnds);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_violation_keeps_its_reason_and_its_mode() {
        assert!(!Decision::ALLOW.is_enforced() && !Decision::ALLOW.is_audited());
        for &reason in DropReason::ALL {
            for is_audited in [false, true] {
                let decision = Decision::violation(reason, is_audited);
                assert!(decision.violates(reason), "{reason:?}");
                assert_eq!(decision.is_audited(), is_audited, "{reason:?}");
                assert_eq!(decision.is_enforced(), !is_audited, "{reason:?}");
            }
            assert_eq!(Decision::deny(reason).verdict(true), Verdict::refuse(reason));
            assert_eq!(Decision::deny(reason).verdict(false), Verdict::drop(reason));
        }
    }

    #[test]
    fn the_stricter_decision_wins_and_the_first_wins_a_tie() {
        let by_strictness = |reason| {
            [
                Decision::ALLOW,
                Decision::violation(reason, true),
                Decision::deny(reason),
            ]
        };
        for (rank, first) in by_strictness(DropReason::EgressRule).into_iter().enumerate() {
            for (other_rank, second) in by_strictness(DropReason::Isolated).into_iter().enumerate() {
                let expected = if other_rank > rank { second } else { first };
                assert_eq!(first.stricter(second), expected);
            }
        }
    }
}
