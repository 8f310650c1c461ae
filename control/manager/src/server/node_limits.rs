//! Limits the load that one node can put on a manager: the size of each message, the number of open calls,
//! and the rate of requests. All connections of a node share one budget. If a node exceeds its rate, the
//! manager reads its messages more slowly instead of dropping them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::try_unfold;
use http_body_util::{BodyExt, StreamBody};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};
use tonic::Status;
use tonic::body::Body;

use crate::rpc::core::framing::Framing;

/// The sustained rate at which one node may send. A report about one task counts as about 400 bytes.
const BYTES_PER_SECOND: f64 = 512.0 * 1024.0;
/// The burst allowance: a node that was idle may send this many seconds' worth of its rate at once.
const BURST: Duration = Duration::from_secs(8);
/// The max number of open sessions per node. Only one is live. The others are replaced sessions whose
/// connections have not timed out yet.
const MAX_SESSIONS: usize = 8;
const MAX_UNARY_CALLS: usize = 64;
const MAX_TRANSFERS: usize = 1024;
/// The max number of connections per node. Each call may have its own connection. The extra 128 are for Raft
/// and for idle connections.
pub const MAX_CONNECTIONS: usize = MAX_SESSIONS + MAX_UNARY_CALLS + MAX_TRANSFERS + 128;
/// How many unread bytes a call may have at the manager.
pub const CALL_WINDOW: u32 = 1 << 20;
/// How many unread bytes a connection may have. That covers all calls of a node, so an unread log blocks no other.
pub const CONNECTION_WINDOW: u32 = CALL_WINDOW * MAX_CONNECTIONS as u32;

/// A class of RPC methods. Each class has its own limit of open calls, so that a node's log streams cannot
/// lock out its session.
#[derive(Clone, Copy, Debug)]
pub enum Class {
    Session,
    Unary,
    /// A log or a tunnelled connection. Its reader sets the pace, so it has no rate limit.
    Transfer,
}

impl Class {
    /// Returns how many bytes a message counts against the node's rate limit. A unary call counts more,
    /// because most such calls write a log entry.
    fn cost(self, length: usize) -> usize {
        match self {
            Class::Session => length + (1 << 10),
            Class::Unary => length + (8 << 10),
            Class::Transfer => 0,
        }
    }
}

/// The limits on one node's open calls and request rate at this manager.
pub struct Budget {
    sessions: Arc<Semaphore>,
    unary_calls: Arc<Semaphore>,
    transfers: Arc<Semaphore>,
    /// The time at which all requests so far would have completed at the sustained rate (the "theoretical
    /// arrival time" of GCRA).
    theoretical_arrival: Mutex<Instant>,
}

/// An open call. It counts against its node's budget until it is dropped.
pub struct Call {
    budget: Arc<Budget>,
    class: Class,
    _permit: OwnedSemaphorePermit,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget {
            sessions: Arc::new(Semaphore::new(MAX_SESSIONS)),
            unary_calls: Arc::new(Semaphore::new(MAX_UNARY_CALLS)),
            transfers: Arc::new(Semaphore::new(MAX_TRANSFERS)),
            theoretical_arrival: Mutex::new(Instant::now()),
        }
    }
}

impl Budget {
    /// Counts a new call against the node's limit of open calls.
    ///
    /// # Errors
    /// Fails if the node has too many open calls, with a status that clients retry.
    pub fn open(self: Arc<Self>, class: Class) -> Result<Arc<Call>, Status> {
        let permits = match class {
            Class::Session => &self.sessions,
            Class::Unary => &self.unary_calls,
            Class::Transfer => &self.transfers,
        };
        let permit = permits.clone().try_acquire_owned();
        let permit =
            permit.map_err(|_| Status::unavailable("this node has too many open calls to the manager"))?;
        Ok(Arc::new(Call {
            budget: self,
            class,
            _permit: permit,
        }))
    }

    /// Waits until the node is within its rate limit, and then counts `bytes` against that limit. A cancelled
    /// wait counts nothing.
    pub async fn spend(&self, bytes: usize) {
        if bytes == 0 {
            return;
        }
        let mut theoretical_arrival = self.theoretical_arrival.lock().await;
        if *theoretical_arrival > Instant::now() + BURST {
            sleep_until(*theoretical_arrival - BURST).await;
        }
        *theoretical_arrival = Instant::now().max(*theoretical_arrival)
            + Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND);
    }
}

/// Wraps a request body so that it fails as soon as a message header announces more than `max_message` bytes.
/// If `call` is given, each message also counts against the node's rate limit.
pub fn limit_request(body: Body, max_message: usize, call: Option<Arc<Call>>) -> Body {
    let start = (body, Framing::default(), call);
    let frames = try_unfold(start, move |(mut body, mut framing, call)| async move {
        let Some(frame) = body.frame().await.transpose()? else {
            return Ok(None);
        };
        let mut data = frame.data_ref().map_or(&[][..], |data| &data[..]);
        while let Some(length) = framing.next_length(&mut data) {
            if length > max_message {
                return Err(Status::out_of_range(format!(
                    "the request is too large: it has {length} bytes, and the limit is {max_message}"
                )));
            }
            if let Some(call) = &call {
                call.budget.spend(call.class.cost(length)).await;
            }
        }
        Ok(Some((frame, (body, framing, call))))
    });
    Body::new(StreamBody::new(frames))
}

/// Keeps the call open until its response is sent, because an unread response occupies memory.
pub fn hold_until_sent(body: Body, call: Option<Arc<Call>>) -> Body {
    let Some(call) = call else { return body };
    Body::new(body.map_frame(move |frame| {
        let _open = &call;
        frame
    }))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http_body_util::Full;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn calls_of_a_node_share_one_rate_limit() {
        let budget = Arc::new(Budget::default());
        let start = Instant::now();
        for (class, seconds) in [(Class::Session, 0), (Class::Session, 7), (Class::Transfer, 7)] {
            let empty_messages = Body::new(Full::new(Bytes::from(vec![0; 5 * 4000])));
            let call = budget.clone().open(class).unwrap();
            limit_request(empty_messages, 0, Some(call))
                .collect()
                .await
                .unwrap();
            assert_eq!(start.elapsed().as_secs(), seconds);
        }
    }

    #[tokio::test]
    async fn a_full_class_refuses_only_its_own_calls() {
        let budget = Arc::new(Budget::default());
        let open = |class| budget.clone().open(class).ok();
        let calls: Vec<_> = std::iter::from_fn(|| open(Class::Transfer)).collect();
        assert_eq!(calls.len(), MAX_TRANSFERS);
        assert!(open(Class::Session).is_some());
        drop(calls);
        assert!(open(Class::Transfer).is_some());
    }
}
