//! Detects the start and end of a SYN flood. During a flood, `bin/datapath/flood.rs` drops each client's first SYN.
//!
//! An attacker sends each SYN only once, with a false source address. A real client that gets no answer sends its SYN again after a
//! second (RFC 6298, 2.1). That second SYN is let in. The check costs one table look-up, whereas a task's answer costs the node twenty
//! times as much. After a client has finished a handshake, it is admitted at once for a while. This helps clients such as load
//! balancers.
//!
//! A UDP client may never send again, so no datagram is dropped. Instead, each sender has a share of the table: [`Opened`].

/// Handshakes that no client has finished, by the second. Written by every CPU without a lock: a count that is lost is one of
/// thousands.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Handshakes {
    second: u32,
    unfinished: u32,
    /// When there were too many last.
    flooded_s: u32,
}

impl Handshakes {
    /// Counts one more. `true`: in this second or the one before there were more than `limit` unfinished ones.
    #[inline(always)]
    pub fn begin(&mut self, now_s: u32, limit: u32) -> bool {
        if self.second != now_s {
            self.second = now_s;
            self.unfinished = 0;
        }
        self.unfinished += 1;
        if self.unfinished > limit {
            self.flooded_s = now_s;
        }
        now_s.wrapping_sub(self.flooded_s) <= 1
    }

    #[inline(always)]
    pub fn finish(&mut self) {
        self.unfinished = self.unfinished.saturating_sub(1);
    }
}

/// A sender's share, in new UDP flows per second. One sender needs over two minutes to fill 8,192 places, and no idle flow lives
/// that long.
const SHARE: u32 = 64;

/// The UDP flows that a sender has opened in one second. Flows beyond the sender's share wait in a table of their own, where they
/// evict only each other. Every CPU writes the count without a lock, so a few more flows may count as within the share.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Opened {
    second: u32,
    flows: u32,
}

impl Opened {
    /// Counts a new flow. `false`: the flow is beyond the share.
    #[inline(always)]
    pub fn take(&mut self, now_s: u32) -> bool {
        if self.second != now_s {
            self.second = now_s;
            self.flows = 0;
        }
        if self.flows >= SHARE {
            return false;
        }
        self.flows += 1;
        true
    }
}

/// A client is remembered for so long.
const KNOWN_S: u32 = 600;
/// In steps of so many seconds.
const STEP_S: u32 = 16;

/// The client of a group that finished a handshake last: a mark of 16 bits, and when.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Known(u32);

impl Known {
    #[inline(always)]
    pub fn note(mark: u16, now_s: u32) -> Self {
        Self((mark as u32) << 16 | (now_s / STEP_S) & 0xffff)
    }

    #[inline(always)]
    pub fn is(self, mark: u16, now_s: u32) -> bool {
        let age = (now_s / STEP_S).wrapping_sub(self.0) & 0xffff;
        self.0 >> 16 == mark as u32 && age <= KNOWN_S / STEP_S
    }
}

/// Words of a group: four marks fit into each.
const WORDS: usize = 4;
/// A one in each mark's place.
const ONES: u64 = 0x0001_0001_0001_0001;

/// The last sixteen SYNs of a group of flows: a mark of 16 bits for each, the newest in the lowest bits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Heard([u64; WORDS]);

impl Heard {
    /// Is this mark among them? If not, it takes the place of the oldest.
    #[inline(always)]
    pub fn again(&mut self, mark: u16) -> bool {
        // Places are empty by 0.
        let mark = if mark == 0 { 1 } else { mark as u64 };
        let [a, b, c, d] = self.0;
        if has(a, mark) || has(b, mark) || has(c, mark) || has(d, mark) {
            return true;
        }
        self.0 = [
            a << 16 | mark,
            b << 16 | a >> 48,
            c << 16 | b >> 48,
            d << 16 | c >> 48,
        ];
        false
    }
}

/// Is one of the four marks this one? (A word has a zero among its parts if a borrow reaches a part's highest bit that was not set.)
#[inline(always)]
const fn has(word: u64, mark: u64) -> bool {
    let differences = word ^ (mark * ONES);
    differences.wrapping_sub(ONES) & !differences & (ONES << 15) != 0
}

#[cfg(test)]
mod tests {
    extern crate std;

    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn many_clients_that_finish_are_no_flood() {
        let mut handshakes = Handshakes::default();
        for number in 0..1_000_000_u32 {
            assert!(!handshakes.begin(100 + number / 200_000, 10));
            handshakes.finish();
        }
    }

    #[test]
    fn a_flood_is_over_a_second_after_its_last() {
        let mut handshakes = Handshakes::default();
        let flooded = (0..20).filter(|_| handshakes.begin(100, 10)).count();
        assert_eq!(flooded, 10);
        assert!(handshakes.begin(101, 10));
        assert!(!handshakes.begin(102, 10));
    }

    #[test]
    fn a_sender_has_its_share_in_each_second() {
        let mut opened = Opened::default();
        for now_s in [100, 101] {
            assert_eq!((0..1000).filter(|_| opened.take(now_s)).count(), 64);
        }
    }

    #[test]
    fn a_client_is_known_for_ten_minutes() {
        let known = Known::note(7, 100_000);
        assert!(known.is(7, 100_000) && known.is(7, 100_590));
        assert!(!known.is(8, 100_000) && !known.is(7, 100_630) && !known.is(7, 99_000));
    }

    proptest! {
        #[test]
        fn the_last_sixteen_are_known(marks in proptest::collection::vec(1_u16..40, 0..200)) {
            let mut heard = Heard::default();
            let mut last = VecDeque::new();
            for mark in marks {
                prop_assert_eq!(heard.again(mark), last.contains(&mark));
                if !last.contains(&mark) {
                    last.push_front(mark);
                    last.truncate(16);
                }
            }
        }
    }
}
