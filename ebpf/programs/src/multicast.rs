//! Decides which broadcast and multicast packets the overlay carries, and limits their rate.
//! `bin/datapath/multicast.rs` delivers them.

use skep_ebpf_common::DropReason;

use crate::family::Ip;
use crate::headers::{Headers, ICMPV6, UDP};

const IGMP: u8 = 2;
/// The ICMPv6 types of Multicast Listener Discovery (RFC 2710, RFC 3810).
const MLD_QUERY: u8 = 130;
const MLD_DONE: u8 = 132;
const MLD_V2_REPORT: u8 = 143;

/// The first address of 240.0.0.0/4, in host order. Linux routes that range as unicast, except for
/// 255.255.255.255.
const RESERVED: u32 = 0xf000_0000;

/// How many copies one container may cause per second. The sender's CPU makes them in one softirq, which
/// cgroups do not limit.
pub const COPIES_PER_SECOND: u32 = 50_000;

/// Returns the drop reason for a broadcast or multicast packet that the overlay does not carry.
#[inline(always)]
pub fn unsupported_reason<A: Ip>(headers: &Headers<A>) -> Option<DropReason> {
    let is_mld =
        headers.protocol == ICMPV6 && matches!(headers.icmp_type, MLD_QUERY..=MLD_DONE | MLD_V2_REPORT);
    if is_mld || headers.protocol == IGMP {
        return Some(DropReason::MembershipReport);
    }
    let destination_be = headers.destination_be.address().to_v4();
    let is_reserved = destination_be.is_some_and(|v4_be| (RESERVED..u32::MAX).contains(&u32::from_be(v4_be)));
    // An ICMP error about a datagram also has the protocol UDP, but opens no flow.
    if headers.protocol != UDP || !headers.opens() || is_reserved {
        return Some(DropReason::UnsupportedProtocol);
    }
    None
}

/// Counts a container's copies per second. All CPUs write without a lock, so the quota is approximate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct CopyQuota {
    second: u32,
    copies: u32,
}

impl CopyQuota {
    /// Counts the copies of one packet. Returns `false`, and counts none, if they exceed the quota.
    #[inline(always)]
    pub fn take(&mut self, now_s: u32, copies: u32) -> bool {
        if self.second != now_s {
            self.second = now_s;
            self.copies = 0;
        }
        if self.copies + copies > COPIES_PER_SECOND {
            return false;
        }
        self.copies += copies;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::headers::{FORM_ERROR, FORM_LATER_FRAGMENT, FORM_UNFRAGMENTED, TCP};

    #[test]
    fn only_udp_is_carried() {
        let unsupported = Some(DropReason::UnsupportedProtocol);
        for (protocol, form, destination, expected) in [
            (UDP, FORM_UNFRAGMENTED, [224, 0, 0, 251], None),
            (UDP, FORM_LATER_FRAGMENT, [239, 255, 255, 255], None),
            (UDP, FORM_UNFRAGMENTED, [255; 4], None),
            (UDP, FORM_UNFRAGMENTED, [10, 0, 1, 255], None),
            (UDP, FORM_UNFRAGMENTED, [240, 0, 0, 0], unsupported),
            (UDP, FORM_ERROR, [224, 0, 0, 251], unsupported),
            (TCP, FORM_UNFRAGMENTED, [224, 0, 0, 251], unsupported),
            (
                IGMP,
                FORM_UNFRAGMENTED,
                [224, 0, 0, 22],
                Some(DropReason::MembershipReport),
            ),
        ] {
            let headers = Headers {
                protocol,
                form,
                destination_be: u32::from_ne_bytes(destination),
                ..Headers::default()
            };
            assert_eq!(unsupported_reason(&headers), expected, "{headers:?}");
        }
    }

    #[test]
    fn the_quota_is_renewed_every_second() {
        let mut quota = CopyQuota::default();
        assert!(quota.take(7, COPIES_PER_SECOND - 2));
        assert!(!quota.take(7, 3));
        assert!(quota.take(7, 2));
        assert!(!quota.take(7, 1));
        assert!(quota.take(8, COPIES_PER_SECOND));
    }
}
