//! Detects the start and end of a SYN flood. During a flood, `bin/datapath/flood_protection.rs` drops each
//! client's first SYN.
//!
//! An attacker sends each SYN only once, with a spoofed source address. A real client that gets no response
//! retransmits its SYN after a second (RFC 6298, 2.1). That second SYN is admitted. The check costs one table
//! lookup, whereas letting a task respond to the SYN costs twenty times as much. After a client has completed
//! a handshake, its SYNs are admitted immediately for a while. This helps clients such as load balancers.
//!
//! A UDP client may never send again, so no datagram is dropped. Instead, each sender has a quota:
//! [`UdpQuota`].

/// A CPU updates [`Handshakes`] once its own count has changed by this much. The node's count is thus wrong
/// by less than this for each CPU, which is small against a limit of 16,384 or more.
const BATCH: u32 = 16;

/// The handshakes that one CPU has begun, minus those that it has finished, since it last updated
/// [`Handshakes`]. A connection's packets usually arrive on one CPU, so this stays near zero without a flood.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct LocalHandshakes(i32);

/// Counts the node's unfinished handshakes per second. All CPUs write without a lock, because a few lost
/// updates do not matter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Handshakes {
    second: u32,
    unfinished: u32,
    /// The last second in which the number of unfinished handshakes exceeded the limit.
    flooded_s: u32,
}

impl Handshakes {
    /// Counts a new handshake. Returns whether `limit` was exceeded in this or the previous second.
    #[inline(always)]
    pub fn begin(&mut self, local: &mut LocalHandshakes, now_s: u32, limit: u32) -> bool {
        local.0 += 1;
        if local.0 >= BATCH as i32 {
            local.0 = 0;
            if self.second != now_s {
                self.second = now_s;
                self.unfinished = 0;
            }
            self.unfinished += BATCH;
            if self.unfinished > limit {
                self.flooded_s = now_s;
            }
        }
        now_s.wrapping_sub(self.flooded_s) <= 1
    }

    #[inline(always)]
    pub fn finish(&mut self, local: &mut LocalHandshakes) {
        local.0 -= 1;
        if local.0 <= -(BATCH as i32) {
            local.0 = 0;
            self.unfinished = self.unfinished.saturating_sub(BATCH);
        }
    }
}

/// How many new UDP flows one sender may open per second. At this rate, a sender needs over two minutes to
/// fill a table of 8,192 slots, and its flows time out before that.
const FLOWS_PER_SECOND: u32 = 64;

/// Counts a sender's new UDP flows per second. Flows over the quota go to a separate table, where they evict
/// only each other. All CPUs write without a lock, so the quota is approximate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct UdpQuota {
    second: u32,
    flows: u32,
}

impl UdpQuota {
    /// Counts a new flow. Returns `false` if it exceeds the quota.
    #[inline(always)]
    pub fn take(&mut self, now_s: u32) -> bool {
        if self.second != now_s {
            self.second = now_s;
            self.flows = 0;
        }
        if self.flows >= FLOWS_PER_SECOND {
            return false;
        }
        self.flows += 1;
        true
    }
}

/// How long a client stays verified, in seconds.
const VERIFIED_TTL_S: u32 = 600;
/// The resolution of the timestamp, in seconds.
const STEP_S: u32 = 16;

/// The last client in a hash bucket to complete a handshake. It is stored as a 16-bit fingerprint and a
/// 16-bit timestamp.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct VerifiedClient(u32);

impl VerifiedClient {
    #[inline(always)]
    pub fn new(fingerprint: u16, now_s: u32) -> Self {
        Self((fingerprint as u32) << 16 | (now_s / STEP_S) & 0xffff)
    }

    #[inline(always)]
    pub fn is(self, fingerprint: u16, now_s: u32) -> bool {
        let age = (now_s / STEP_S).wrapping_sub(self.0) & 0xffff;
        self.0 >> 16 == fingerprint as u32 && age <= VERIFIED_TTL_S / STEP_S
    }
}

/// Words per bucket. Each word holds four fingerprints.
const WORDS: usize = 4;
/// The value 1 in each 16-bit lane.
const ONES: u64 = 0x0001_0001_0001_0001;

/// The 16-bit fingerprints of a bucket's last sixteen SYNs. The newest is in the lowest bits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct RecentSyns([u64; WORDS]);

impl RecentSyns {
    /// Returns whether the fingerprint is present. If not, inserts it in place of the oldest one.
    #[inline(always)]
    pub fn check_and_insert(&mut self, fingerprint: u16) -> bool {
        // 0 marks an empty slot, so the fingerprint 0 is stored as 1.
        let fingerprint = if fingerprint == 0 { 1 } else { fingerprint as u64 };
        let [a, b, c, d] = self.0;
        if has(a, fingerprint) || has(b, fingerprint) || has(c, fingerprint) || has(d, fingerprint) {
            return true;
        }
        self.0 = [
            a << 16 | fingerprint,
            b << 16 | a >> 48,
            c << 16 | b >> 48,
            d << 16 | c >> 48,
        ];
        false
    }
}

/// Whether any 16-bit lane of `word` equals the fingerprint. This is the usual SWAR test for a zero lane.
#[inline(always)]
const fn has(word: u64, fingerprint: u64) -> bool {
    let differences = word ^ (fingerprint * ONES);
    differences.wrapping_sub(ONES) & !differences & (ONES << 15) != 0
}

#[cfg(test)]
mod tests {
    extern crate std;

    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;

    const LIMIT: u32 = 1024;

    #[test]
    fn completed_handshakes_leave_the_shared_count_alone() {
        let mut handshakes = Handshakes::default();
        let mut local = LocalHandshakes::default();
        for number in 0..1_000_000_u32 {
            assert!(!handshakes.begin(&mut local, 100 + number / 200_000, LIMIT));
            assert_eq!(handshakes, Handshakes::default());
            handshakes.finish(&mut local);
        }
    }

    #[test]
    fn handshakes_that_finish_on_another_cpu_are_not_a_flood() {
        let mut handshakes = Handshakes::default();
        let [mut first, mut second] = [LocalHandshakes::default(); 2];
        for _ in 0..100 * LIMIT {
            assert!(!handshakes.begin(&mut first, 100, LIMIT));
            handshakes.finish(&mut second);
        }
    }

    #[test]
    fn flood_is_counted_across_cpus_and_clears_after_one_second() {
        const CPUS: u32 = 8;
        let mut handshakes = Handshakes::default();
        let mut cpus = [LocalHandshakes::default(); CPUS as usize];
        let first =
            (0..2 * LIMIT).find(|number| handshakes.begin(&mut cpus[(number % CPUS) as usize], 100, LIMIT));
        assert!(
            (LIMIT..=LIMIT + CPUS * BATCH).contains(&first.unwrap()),
            "{first:?}"
        );
        let mut idle = LocalHandshakes::default();
        assert!(handshakes.begin(&mut idle, 101, LIMIT));
        assert!(!handshakes.begin(&mut idle, 102, LIMIT));
    }

    #[test]
    fn sender_quota_is_per_second() {
        let mut opened = UdpQuota::default();
        for now_s in [100, 101] {
            assert_eq!((0..1000).filter(|_| opened.take(now_s)).count(), 64);
        }
    }

    #[test]
    fn client_stays_verified_for_ten_minutes() {
        let known = VerifiedClient::new(7, 100_000);
        assert!(known.is(7, 100_000) && known.is(7, 100_590));
        assert!(!known.is(8, 100_000) && !known.is(7, 100_630) && !known.is(7, 99_000));
    }

    proptest! {
        #[test]
        fn remembers_last_sixteen_syns(marks in proptest::collection::vec(1_u16..40, 0..200)) {
            let mut recent = RecentSyns::default();
            let mut last = VecDeque::new();
            for fingerprint in marks {
                prop_assert_eq!(recent.check_and_insert(fingerprint), last.contains(&fingerprint));
                if !last.contains(&fingerprint) {
                    last.push_front(fingerprint);
                    last.truncate(16);
                }
            }
        }
    }
}
