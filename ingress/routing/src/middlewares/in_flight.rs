//! `inflightreq`: limits how many requests each source may have open at once. Further requests get 429.

use std::collections::HashMap;
use std::hash::RandomState;
use std::sync::Arc;

use http::StatusCode;
use parking_lot::Mutex;

use super::context::{Flow, Middleware, RequestContext};
use super::request_source::Source;
use crate::label_problem::{LabelError, invalid};
use crate::labels::Options;
use crate::request::Reply;

#[derive(Debug)]
struct InFlight {
    amount: u64,
    source: Source,
    keys: RandomState,
    counts: Arc<Counts>,
}

/// The number of open requests, by source. Sources without requests are absent.
type Counts = Mutex<HashMap<u64, u64>>;

/// Counts one open request until it is dropped.
#[derive(Debug)]
struct Slot {
    key: u64,
    counts: Arc<Counts>,
}

pub fn build(options: &Options<'_>) -> Result<Arc<dyn Middleware>, LabelError> {
    Ok(Arc::new(InFlight {
        amount: options
            .number("amount")?
            .ok_or_else(|| invalid!("`inflightreq.amount` is missing"))?,
        source: Source::read(options)?.unwrap_or(Source::Host),
        keys: RandomState::new(),
        counts: Arc::default(),
    }))
}

impl Middleware for InFlight {
    fn request(&self, context: &mut RequestContext<'_>) -> Flow {
        let key = self.source.key(context, &self.keys);
        let mut counts = self.counts.lock();
        let count = counts.get(&key).copied().unwrap_or_default();
        if count >= self.amount {
            return Flow::Reply(Reply::new(StatusCode::TOO_MANY_REQUESTS));
        }
        counts.insert(key, count + 1);
        drop(counts);
        context.state.guards.push(Box::new(Slot {
            key,
            counts: Arc::clone(&self.counts),
        }));
        Flow::Next
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        match counts.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&self.key)),
        }
    }
}
