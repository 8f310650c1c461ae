//! Reduces packets to *kinds of traffic*, for `skep flows --since`. A kind is a [`Sample`] without counts and
//! without the client's port, so all connections from one client to one server port are one kind. Each CPU
//! remembers its recent kinds, and only a new kind causes a map operation.
//!
//! User space divides time into *periods*. A kind that persists is recorded once in each period.

use skep_ebpf_common::{Address, HISTORY_SHARED_ENTRIES, Sample};

use crate::family::Ip;
use crate::headers::{FORM_ERROR, FORM_LATER_FRAGMENT, Headers, TCP, UDP};
use crate::verdict::Verdict;

/// The first port that Linux gives to clients by default (`net.ipv4.ip_local_port_range`).
const FIRST_EPHEMERAL_PORT: u16 = 32_768;
/// The number of kinds that each container interface may add in a period, whatever the others add.
const INTERFACE_QUOTA: u32 = 128;
/// The max number of kinds that outside clients may add for one service in a period.
const SERVICE_QUOTA: u32 = 24;
const RECENT_BITS: u32 = 9;

/// The number of the reason for which a packet is dropped, or 0. A packet that is too big does not count,
/// because its sender repeats it in smaller packets.
#[inline(always)]
pub fn drop_reason(verdict: Verdict) -> u8 {
    if verdict != Verdict::TOO_BIG && (verdict.is_drop() || verdict.needs_reply()) {
        verdict.reason_number() as u8
    } else {
        0
    }
}

/// Sets the addresses, ports and direction of a container's packet in `kind`, whose `dropped` and `audited`
/// must be set. `is_inside` says that the destination is in the sender's network. `role` is a value of
/// [`Sample::role`]. Returns `false` for a packet that is not recorded, such as a reply.
#[inline(always)]
pub fn describe_sent<A: Ip>(headers: &Headers<A>, is_inside: bool, role: u8, kind: &mut Sample) -> bool {
    if headers.form == FORM_ERROR || headers.form == FORM_LATER_FRAGMENT {
        return false;
    }
    let is_from_client_port = u16::from_be(headers.tuple.source_port_be) >= FIRST_EPHEMERAL_PORT;
    let is_to_client_port = u16::from_be(headers.tuple.destination_port_be) >= FIRST_EPHEMERAL_PORT;
    // The ports decide only if network policy does not track the packet.
    let (looks_like_request, looks_like_reply) = match role {
        0 => (
            is_from_client_port && !is_to_client_port,
            is_to_client_port && !is_from_client_port,
        ),
        _ => (role != Sample::REPLY, role == Sample::REPLY),
    };
    let is_violation = kind.dropped | kind.audited != 0;
    kind.source_port_be = 0;
    kind.destination_port_be = headers.tuple.destination_port_be;
    kind.opens = 1;
    kind.refuses = 0;
    match headers.protocol {
        TCP if headers.refuses() && is_inside && kind.dropped == 0 => {
            kind.source_port_be = headers.tuple.source_port_be;
            kind.destination_port_be = 0;
            kind.opens = 0;
            kind.refuses = 1;
        }
        // Later segments count too, because a connection may be older than the history.
        TCP if headers.opens() || looks_like_request => {}
        TCP => return false,
        UDP if looks_like_request || (is_violation && !looks_like_reply) => {}
        UDP if looks_like_reply && !is_violation => return false,
        // The client is unknown, so both ports are kept.
        UDP => {
            kind.source_port_be = headers.tuple.source_port_be;
            kind.opens = 0;
        }
        protocol if protocol == A::ICMP && headers.icmp_type != A::ECHO_REQUEST => return false,
        _ => kind.destination_port_be = 0,
    }
    kind.protocol = headers.protocol;
    kind.source = headers.source_be.address();
    kind.destination = headers.destination_be.address();
    true
}

/// Like [`describe_sent`], for an outside client's packet to a published port. All outside clients have the
/// address 0.0.0.0, so that a flood from many addresses is one kind.
#[inline(always)]
pub fn describe_received<A: Ip>(headers: &Headers<A>, kind: &mut Sample) -> bool {
    kind.source = Address::v4(0);
    kind.destination = headers.destination_be.address();
    kind.source_port_be = 0;
    kind.destination_port_be = headers.tuple.destination_port_be;
    kind.protocol = headers.protocol;
    kind.opens = 1;
    kind.refuses = 0;
    headers.opens()
}

/// The fingerprints of the kinds that one CPU has seen recently.
#[repr(C)]
pub struct RecentKinds([u32; 1 << RECENT_BITS]);

impl RecentKinds {
    /// Remembers the kind. Returns `false` if it was already remembered in this period.
    #[inline(always)]
    pub fn insert(&mut self, period: u32, kind: &Sample) -> bool {
        let [a, b, c, d] = kind.destination.words_be;
        let ports = u32::from(kind.source_port_be) << 16 | u32::from(kind.destination_port_be);
        let outcome = u32::from_ne_bytes([kind.protocol, kind.dropped, kind.audited, kind.opens]);
        let mut hash = absorb(0, period, kind.ifindex);
        hash = absorb(hash, a, b);
        hash = absorb(hash, c, d);
        hash = absorb(hash, kind.source.words_be[3], kind.network);
        hash = absorb(hash, outcome, ports);
        let Some(slot) = self.0.get_mut((hash >> (64 - RECENT_BITS)) as usize) else {
            return true;
        };
        core::mem::replace(slot, hash as u32) != hash as u32
    }
}

/// Mixes two words into `hash`. Most packets are hashed, so this function multiplies only once.
#[inline(always)]
fn absorb(hash: u64, high: u32, low: u32) -> u64 {
    let product = (hash ^ (u64::from(high) << 32 | u64::from(low))).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    product ^ (product >> 32)
}

/// The number of kinds that were added in one period. Concurrent updates may lose a count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct KindQuota {
    period: u32,
    used: u32,
}

impl KindQuota {
    /// Charges a kind to this quota and to `total`. Returns `false` if the kind must not be added.
    #[inline(always)]
    pub fn charge(&mut self, total: &mut Self, period: u32, is_outside: bool) -> bool {
        self.renew(period);
        total.renew(period);
        let fits = if is_outside {
            self.used < SERVICE_QUOTA
        } else {
            self.used < INTERFACE_QUOTA || total.used < HISTORY_SHARED_ENTRIES
        };
        if fits {
            self.used += 1;
            total.used += 1;
        }
        fits
    }

    #[inline(always)]
    fn renew(&mut self, period: u32) {
        if self.period != period {
            self.period = period;
            self.used = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::headers::{TCP_ACK, TCP_RST, TCP_SYN, Tuple};

    /// Returns the ports of a packet's kind, and whether its source is the client.
    fn sent(protocol: u8, tcp_flags: u8, from: u16, to: u16, audited: u8) -> Option<(u16, u16, bool)> {
        sent_as(0, protocol, tcp_flags, (from, to), audited)
    }

    fn sent_as(
        role: u8,
        protocol: u8,
        tcp_flags: u8,
        (from, to): (u16, u16),
        audited: u8,
    ) -> Option<(u16, u16, bool)> {
        let headers = Headers::<u32> {
            protocol,
            tcp_flags,
            tuple: Tuple {
                source_port_be: from.to_be(),
                destination_port_be: to.to_be(),
                ..Tuple::default()
            },
            ..Headers::default()
        };
        let mut kind = Sample {
            audited,
            ..Sample::default()
        };
        let is_recorded = describe_sent(&headers, true, role, &mut kind);
        let [from, to] = [kind.source_port_be, kind.destination_port_be].map(u16::from_be);
        is_recorded.then_some((from, to, kind.opens != 0))
    }

    #[test]
    fn a_kind_has_no_client_port() {
        assert_eq!(sent(TCP, TCP_SYN, 700, 50_051, 0), Some((0, 50_051, true)));
        assert_eq!(sent(TCP, TCP_ACK, 40_000, 80, 0), Some((0, 80, true)));
        assert_eq!(sent(TCP, TCP_ACK, 80, 40_000, 0), None);
        assert_eq!(sent(TCP, TCP_RST | TCP_ACK, 81, 40_000, 0), Some((81, 0, false)));
        assert_eq!(sent(UDP, 0, 40_000, 53, 0), Some((0, 53, true)));
        assert_eq!(sent(UDP, 0, 53, 40_000, 0), None);
        assert_eq!(sent(UDP, 0, 123, 123, 46), Some((0, 123, true)));
    }

    #[test]
    fn a_datagram_of_unknown_direction_keeps_both_ports() {
        assert_eq!(sent(UDP, 0, 123, 123, 0), Some((123, 123, false)));
        assert_eq!(sent(UDP, 0, 53, 40_000, 46), Some((53, 40_000, false)));
    }

    #[test]
    fn the_role_in_a_flow_overrides_the_ports() {
        for (protocol, flags) in [(UDP, 0), (TCP, TCP_ACK)] {
            let request = sent_as(Sample::REQUEST, protocol, flags, (123, 40_000), 0);
            assert_eq!(request, Some((0, 40_000, true)));
            assert_eq!(sent_as(Sample::REPLY, protocol, flags, (40_000, 123), 0), None);
        }
    }

    #[test]
    fn a_kind_is_new_once_in_each_period() {
        let mut recent = RecentKinds([0; 1 << RECENT_BITS]);
        for destination_port_be in 0..=u16::MAX {
            let kind = Sample {
                destination_port_be,
                ..Sample::default()
            };
            let is_new = [1, 1, 2].map(|period| recent.insert(period, &kind));
            assert_eq!(is_new, [true, false, true]);
        }
    }

    #[test]
    fn a_scan_uses_up_no_other_quota() {
        let mut total = KindQuota::default();
        let mut flood = |quota: &mut KindQuota, period, is_outside| {
            let charged = (0..10_000).filter(|_| quota.charge(&mut total, period, is_outside));
            charged.count() as u32
        };
        let [mut scanner, mut other, mut published] = [KindQuota::default(); 3];
        assert_eq!(flood(&mut scanner, 1, false), HISTORY_SHARED_ENTRIES);
        assert_eq!(flood(&mut other, 1, false), INTERFACE_QUOTA);
        assert_eq!(flood(&mut published, 1, true), SERVICE_QUOTA);
        assert_eq!(flood(&mut published, 2, true), SERVICE_QUOTA);
    }
}
