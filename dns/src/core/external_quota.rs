//! Limits how many queries a client outside the swarm may send, and handles excess queries. An IPv6 /64
//! counts as one client.
//!
//! The source address of a UDP query may be forged. UDP therefore has a separate quota, and cannot use up a
//! client's TCP quota.

use std::collections::HashMap;
use std::time::Duration;

use skep_common::limiter::Source;

/// Max queries per second from one client. Caching resolvers send far fewer.
const CLIENT_RATE: u64 = 500;
/// Max full UDP responses per second to all clients of a /24 or /48. This stops an attacker from flooding a
/// network by spoofing many of its addresses.
const NETWORK_RATE: u64 = 5000;
/// The capacity of a token bucket, in seconds' worth of queries at the allowed rate.
const BURST_S: u64 = 2;
/// Max number of clients that are tracked.
const MAX_CLIENTS: usize = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Respond,
    /// Send only a truncated reply. It gives a spoofing attacker no amplification, and a real client retries
    /// over TCP.
    Truncate,
    Ignore,
}

/// The remaining quota of each client. `now` is always the time since an arbitrary fixed point.
#[derive(Debug, Default)]
pub struct Quota {
    datagrams: Buckets<CLIENT_RATE>,
    networks: Buckets<NETWORK_RATE>,
    connections: Buckets<CLIENT_RATE>,
}

impl Quota {
    /// Counts a UDP query, and decides how to respond.
    pub fn check_udp(&mut self, client: Source, now: Duration) -> Verdict {
        let bucket = self.datagrams.bucket(client, now);
        if !bucket.spend(1) {
            // The client is over its quota. Alternate between a truncated reply and no reply.
            bucket.last_truncated = !bucket.last_truncated;
            return match bucket.last_truncated {
                true => Verdict::Truncate,
                false => Verdict::Ignore,
            };
        }
        match self.networks.bucket(client.network(), now).spend(1) {
            true => Verdict::Respond,
            false => Verdict::Truncate,
        }
    }

    /// Takes `cost` queries from the client's TCP quota. Returns false if the quota is used up and the client
    /// has to wait.
    pub fn spend(&mut self, client: Source, cost: u64, now: Duration) -> bool {
        self.connections.bucket(client, now).spend(cost)
    }
}

/// Token buckets that refill at `PER_SECOND` queries per second.
#[derive(Debug, Default)]
struct Buckets<const PER_SECOND: u64>(HashMap<Source, Bucket>);

#[derive(Clone, Copy, Debug)]
struct Bucket {
    /// The remaining tokens. One token is a millionth of a query.
    tokens: u64,
    updated_at: Duration,
    /// Whether the last query above the quota got a truncated reply.
    last_truncated: bool,
}

const TOKENS_PER_QUERY: u64 = 1_000_000;

impl<const PER_SECOND: u64> Buckets<PER_SECOND> {
    const CAPACITY: u64 = PER_SECOND * BURST_S * TOKENS_PER_QUERY;

    fn bucket(&mut self, source: Source, now: Duration) -> &mut Bucket {
        if self.0.len() >= MAX_CLIENTS {
            self.evict(now);
        }
        let bucket = self.0.entry(source).or_insert(Bucket {
            tokens: Self::CAPACITY,
            updated_at: now,
            last_truncated: false,
        });
        bucket.tokens = Self::tokens_at(bucket, now);
        bucket.updated_at = now;
        bucket
    }

    fn tokens_at(bucket: &Bucket, now: Duration) -> u64 {
        let micros = u64::try_from(now.saturating_sub(bucket.updated_at).as_micros()).unwrap_or(u64::MAX);
        let refill = micros.saturating_mul(PER_SECOND);
        bucket.tokens.saturating_add(refill).min(Self::CAPACITY)
    }

    /// Evicts the clients whose token buckets have refilled completely. If more than half of `MAX_CLIENTS`
    /// remain, evicts all clients: with that many active clients, the source addresses are probably spoofed.
    fn evict(&mut self, now: Duration) {
        self.0
            .retain(|_, bucket| Self::tokens_at(bucket, now) < Self::CAPACITY);
        if self.0.len() > MAX_CLIENTS / 2 {
            self.0.clear();
        }
    }
}

impl Bucket {
    fn spend(&mut self, cost: u64) -> bool {
        let left = self.tokens.checked_sub(cost * TOKENS_PER_QUERY);
        self.tokens = left.unwrap_or(self.tokens);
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
        (of(Verdict::Respond), of(Verdict::Truncate))
    }

    #[test]
    fn limits_flooding_client_only() {
        let mut quota = Quota::default();
        let mut send_queries =
            |client, times, now| count((0..times).map(|_| quota.check_udp(source(client), now)));
        assert_eq!(send_queries(1, 3000, START), (BURST_S * CLIENT_RATE, 1000));
        assert_eq!(send_queries(2, 100, START), (100, 0));
        assert_eq!(send_queries(1, 3000, Duration::from_secs(1)).0, CLIENT_RATE);
    }

    #[test]
    fn spoofed_udp_does_not_consume_tcp_quota() {
        let mut quota = Quota::default();
        assert_eq!(
            count((0..3000).map(|_| quota.check_udp(source(1), START))).1,
            1000
        );
        assert!(quota.spend(source(1), BURST_S * CLIENT_RATE, START));
        assert!(!quota.spend(source(1), 1, START));
        assert!(quota.spend(source(1), CLIENT_RATE, Duration::from_secs(1)));
    }

    #[test]
    fn addresses_of_one_network_share_a_quota() {
        let mut quota = Quota::default();
        let subnet = |n| IpAddr::from(Ipv6Addr::new(0x2001, 0xdb8, 0, n, 0, 0, 0, 1)).into();
        let allowed = count((0..30_000).map(|n| quota.check_udp(subnet(n), START)));
        assert_eq!(allowed, (BURST_S * NETWORK_RATE, 20_000));
        assert_eq!(quota.check_udp(source(1), START), Verdict::Respond);
    }

    #[test]
    fn spoofed_sources_use_bounded_memory() {
        let mut quota = Quota::default();
        for n in 0..3 * MAX_CLIENTS as u32 {
            quota.check_udp(source(n << 8), START);
            assert!(quota.datagrams.0.len() <= MAX_CLIENTS && quota.networks.0.len() <= MAX_CLIENTS);
        }
    }
}
