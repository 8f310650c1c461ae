//! Limits how many queries a client outside the swarm may send, and handles excess queries. An IPv6 /64 counts as one client.
//!
//! The source address of a UDP query may be forged. UDP therefore has a separate quota, and cannot use up a client's TCP quota.

use std::collections::HashMap;
use std::time::Duration;

use skep_common::limiter::Source;

/// Max queries per second from one client. Caching resolvers send far fewer.
const RATE: u64 = 500;
/// Max full UDP responses per second to all clients of a /24 or /48. This stops an attacker from flooding a network by spoofing many of its addresses.
const RATE_OF_NETWORK: u64 = 5000;
/// The burst size, in seconds' worth of the rate.
const BURST_S: u64 = 2;
/// Max number of clients that are tracked.
const MOST: usize = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Answer,
    /// Send only a truncated reply. It gives a spoofing attacker no amplification, and a real client retries over TCP.
    SayLess,
    Ignore,
}

/// The remaining quota of each client. `now` is always the time since an arbitrary fixed point.
#[derive(Debug, Default)]
pub struct Quota {
    datagrams: Buckets<RATE>,
    networks: Buckets<RATE_OF_NETWORK>,
    connections: Buckets<RATE>,
}

impl Quota {
    /// Counts a UDP query, and decides how to respond.
    pub fn ask(&mut self, client: Source, now: Duration) -> Verdict {
        let bucket = self.datagrams.of(client, now);
        if !bucket.spend(1) {
            bucket.says_less = !bucket.says_less;
            return match bucket.says_less {
                true => Verdict::SayLess,
                false => Verdict::Ignore,
            };
        }
        match self.networks.of(client.network(), now).spend(1) {
            true => Verdict::Answer,
            false => Verdict::SayLess,
        }
    }

    /// Charges a client's TCP quota for work that is worth `cost` queries. Returns false if the client has to wait.
    pub fn spend(&mut self, client: Source, questions: u64, now: Duration) -> bool {
        self.connections.of(client, now).spend(questions)
    }
}

/// Token buckets that refill at `PER_SECOND` queries per second.
#[derive(Debug, Default)]
struct Buckets<const PER_SECOND: u64>(HashMap<Source, Bucket>);

#[derive(Clone, Copy, Debug)]
struct Bucket {
    /// The remaining tokens. One token is a millionth of a query.
    left: u64,
    at: Duration,
    /// Whether the last query above the quota got a truncated reply.
    says_less: bool,
}

const QUESTION: u64 = 1_000_000;

impl<const PER_SECOND: u64> Buckets<PER_SECOND> {
    const FULL: u64 = PER_SECOND * BURST_S * QUESTION;

    fn of(&mut self, source: Source, now: Duration) -> &mut Bucket {
        if self.0.len() >= MOST {
            self.forget(now);
        }
        let bucket = self.0.entry(source).or_insert(Bucket {
            left: Self::FULL,
            at: now,
            says_less: false,
        });
        (bucket.left, bucket.at) = (Self::left(bucket, now), now);
        bucket
    }

    fn left(bucket: &Bucket, now: Duration) -> u64 {
        let micros = u64::try_from(now.saturating_sub(bucket.at).as_micros()).unwrap_or(u64::MAX);
        let gained = micros.saturating_mul(PER_SECOND);
        bucket.left.saturating_add(gained).min(Self::FULL)
    }

    /// Evicts the clients whose buckets are full again. If that frees too little, the source addresses are spoofed, and all clients are evicted.
    fn forget(&mut self, now: Duration) {
        self.0.retain(|_, bucket| Self::left(bucket, now) < Self::FULL);
        if self.0.len() > MOST / 2 {
            self.0.clear();
        }
    }
}

impl Bucket {
    fn spend(&mut self, questions: u64) -> bool {
        let left = self.left.checked_sub(questions * QUESTION);
        self.left = left.unwrap_or(self.left);
        left.is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv6Addr};

    use super::*;

    const START: Duration = Duration::ZERO;

    fn source(number: u32) -> Source {
        IpAddr::from(number.to_be_bytes()).into()
    }

    /// Counts the full responses and the truncated ones.
    fn count(verdicts: impl Iterator<Item = Verdict>) -> (u64, u64) {
        let verdicts: Vec<Verdict> = verdicts.collect();
        let of = |kind| verdicts.iter().filter(|verdict| **verdict == kind).count() as u64;
        (of(Verdict::Answer), of(Verdict::SayLess))
    }

    #[test]
    fn a_flood_gets_few_answers_and_others_get_all() {
        let mut quota = Quota::default();
        let mut asked = |client, times, now| count((0..times).map(|_| quota.ask(source(client), now)));
        assert_eq!(asked(1, 3000, START), (BURST_S * RATE, 1000));
        assert_eq!(asked(2, 100, START), (100, 0));
        assert_eq!(asked(1, 3000, Duration::from_secs(1)).0, RATE);
    }

    #[test]
    fn datagrams_in_a_client_s_name_leave_its_connections_alone() {
        let mut quota = Quota::default();
        assert_eq!(count((0..3000).map(|_| quota.ask(source(1), START))).1, 1000);
        assert!(quota.spend(source(1), BURST_S * RATE, START));
        assert!(!quota.spend(source(1), 1, START));
        assert!(quota.spend(source(1), RATE, Duration::from_secs(1)));
    }

    #[test]
    fn a_network_cannot_be_flooded_through_its_many_addresses() {
        let mut quota = Quota::default();
        let subnet = |n| IpAddr::from(Ipv6Addr::new(0x2001, 0xdb8, 0, n, 0, 0, 0, 1)).into();
        let answered = count((0..30_000).map(|n| quota.ask(subnet(n), START)));
        assert_eq!(answered, (BURST_S * RATE_OF_NETWORK, 20_000));
        assert_eq!(quota.ask(source(1), START), Verdict::Answer);
    }

    #[test]
    fn forged_senders_take_no_more_memory() {
        let mut quota = Quota::default();
        for n in 0..3 * MOST as u32 {
            quota.ask(source(n << 8), START);
            assert!(quota.datagrams.0.len() <= MOST && quota.networks.0.len() <= MOST);
        }
    }
}
