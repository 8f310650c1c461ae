//! Chooses what to evict when the gateway is full: the connections and requests that have been idle longest.
//! Nothing is evicted from a client that stays within its share of the limit.

use std::collections::HashMap;
use std::time::Duration;

use skep_common::limiter::Source;

/// A connection or a request that holds memory.
#[derive(Clone, Copy, Debug)]
pub struct Consumer {
    pub client: Source,
    pub bytes: u64,
    /// The time since this connection or request last made progress.
    pub idle_time: Duration,
}

/// Returns the positions of the entries to evict, so that the others use at most `limit` bytes.
///
/// Only clients that exceed their share lose entries. A share is half of `limit`, divided by the number of
/// clients. The halving protects ordinary clients. Suppose that a thousand addresses fill the budget with one
/// idle connection each. With full shares, none of them would exceed its share, and a browser that loads a
/// page would be evicted instead.
pub fn evict(consumers: &[Consumer], limit: u64) -> Vec<usize> {
    let mut used = HashMap::<Source, u64>::new();
    for consumer in consumers {
        *used.entry(consumer.client).or_default() += consumer.bytes;
    }
    let mut total: u64 = used.values().sum();
    let share = limit / 2 / used.len().max(1) as u64;
    let mut victims: Vec<usize> = (0..consumers.len()).collect();
    victims.sort_by_key(|at| std::cmp::Reverse(consumers[*at].idle_time));
    victims.retain(|at| {
        let consumer = &consumers[*at];
        let client_bytes = used.entry(consumer.client).or_default();
        let must_evict = total > limit && *client_bytes > share;
        if must_evict {
            *client_bytes -= consumer.bytes;
            total -= consumer.bytes;
        }
        must_evict
    });
    victims
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn consumer(client: u8, bytes: u64, waited: u64) -> Consumer {
        Consumer {
            client: Source::from(std::net::IpAddr::from([192, 0, 2, client])),
            bytes,
            idle_time: Duration::from_secs(waited),
        }
    }

    #[test]
    fn light_client_is_not_evicted_however_long_idle() {
        let mut consumers = vec![consumer(0, 10, 3600)];
        consumers.extend((0..10).map(|waited| consumer(1, 10, waited)));
        assert_eq!(evict(&consumers, 90), [10, 9]);
    }

    #[test]
    fn evicts_idle_clients_before_busy_client() {
        let mut consumers = vec![consumer(0, 1, 0); 20];
        consumers.extend((1..=100).map(|client| consumer(client, 1, 30)));
        assert_eq!(evict(&consumers, 100), Vec::from_iter(20..40));
    }

    proptest! {
        #[test]
        fn usage_after_eviction_is_within_limit(all in prop::collection::vec((0..8_u8, 1..100_u64, 0..9_u64), 0..50), limit in 0..2000_u64) {
            let consumers: Vec<_> = all.iter().map(|(client, bytes, waited)| consumer(*client, *bytes, *waited)).collect();
            let total: u64 = consumers.iter().map(|consumer| consumer.bytes).sum();
            let freed: u64 = evict(&consumers, limit).iter().map(|at| consumers[*at].bytes).sum();
            prop_assert!(total - freed <= limit);
            prop_assert_eq!(freed == 0, total <= limit);
        }
    }
}
