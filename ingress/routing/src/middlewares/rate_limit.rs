//! The `ratelimit` middleware, which limits the requests per second from each source. Excess requests get 429.
//! The counting follows Traefik's `pkg/middlewares/ratelimiter`. Where Traefik would briefly delay a request,
//! this gateway passes it at once.

use std::collections::HashMap;
use std::hash::RandomState;
use std::sync::Arc;
use std::time::Duration;

use http::header::RETRY_AFTER;
use http::{HeaderValue, StatusCode};
use parking_lot::Mutex;

use super::context::{Flow, Middleware, RequestContext, Uptime};
use super::request_source::{IpStrategy, Source};
use crate::label_problem::LabelError;
use crate::labels::Options;
use crate::request::Reply;

/// The number of maps over which the token buckets are spread, so that requests of different sources seldom
/// wait for the same lock.
const SHARDS: usize = 16;

/// Max number of sources that are tracked, across all shards.
const MAX_SOURCES: usize = 65_536;

#[derive(Debug)]
struct RateLimit {
    /// The allowed requests per second.
    rate: f64,
    burst: f64,
    /// How many seconds early a request may arrive and still pass.
    tolerance: f64,
    source: Source,
    keys: RandomState,
    shards: [Mutex<HashMap<u64, Bucket>>; SHARDS],
}

/// A token bucket. It refills at `rate` tokens per second, and holds at most `burst` tokens. Each request
/// takes one token.
#[derive(Clone, Copy, Debug)]
struct Bucket {
    tokens: f64,
    updated_at: Uptime,
}

pub fn build(options: &Options<'_>) -> Result<Arc<dyn Middleware>, LabelError> {
    let average = options.number::<u32>("average")?.unwrap_or_default();
    let period = options
        .duration("period")?
        .filter(|period| !period.is_zero())
        .unwrap_or(Duration::from_secs(1));
    let rate = f64::from(average) / period.as_secs_f64();
    Ok(Arc::new(RateLimit {
        rate,
        burst: f64::from(options.number::<u32>("burst")?.unwrap_or(1).max(1)),
        tolerance: if rate < 1.0 { 0.5 } else { 0.5 / rate.floor() },
        source: Source::read(options)?.unwrap_or(Source::Address(IpStrategy::default())),
        keys: RandomState::new(),
        shards: Default::default(),
    }))
}

impl Middleware for RateLimit {
    fn request(&self, context: &mut RequestContext<'_>) -> Flow {
        // An average of 0 means no limit, as in Traefik.
        if self.rate == 0.0 {
            return Flow::Next;
        }
        match self.take(self.source.key(context, &self.keys), context.now) {
            Ok(()) => Flow::Next,
            Err(seconds) => {
                let seconds = HeaderValue::from(seconds.ceil() as u64);
                Flow::Reply(Reply::new(StatusCode::TOO_MANY_REQUESTS).with_header(RETRY_AFTER, seconds))
            }
        }
    }
}

impl RateLimit {
    /// Takes a token from the bucket of the source `key`.
    ///
    /// # Errors
    /// If the request exceeds the limit, returns the seconds until the next request is allowed.
    fn take(&self, key: u64, now: Uptime) -> Result<(), f64> {
        let shard = &self.shards[key as usize % SHARDS];
        let mut buckets = shard.lock();
        let full = Bucket {
            tokens: self.burst,
            updated_at: now,
        };
        let bucket = buckets.get(&key).copied().unwrap_or(full);
        let level = self.tokens_at(&bucket, now) - 1.0;
        let wait = -level / self.rate;
        if wait > self.tolerance {
            return Err(wait);
        }
        if buckets.len() >= MAX_SOURCES / SHARDS {
            buckets.retain(|_, bucket| self.tokens_at(bucket, now) < self.burst);
            // The map is still more than half full, perhaps because an attacker uses many addresses. Evict
            // many buckets at once, so that not every request has to scan the map.
            if buckets.len() > MAX_SOURCES / SHARDS / 2 {
                // Evict the half of the buckets with the most tokens. Their sources have been idle longest or
                // sent least. The remaining sources stay rate-limited.
                let mut levels: Vec<f64> = buckets
                    .values()
                    .map(|bucket| self.tokens_at(bucket, now))
                    .collect();
                let middle = *levels.select_nth_unstable_by(buckets.len() / 2, f64::total_cmp).1;
                buckets.retain(|_, bucket| self.tokens_at(bucket, now) < middle);
            }
        }
        let bucket = Bucket {
            tokens: level,
            updated_at: now,
        };
        buckets.insert(key, bucket);
        Ok(())
    }

    fn tokens_at(&self, bucket: &Bucket, now: Uptime) -> f64 {
        let seconds = now.saturating_sub(bucket.updated_at).as_secs_f64();
        (bucket.tokens + seconds * self.rate).min(self.burst)
    }
}
