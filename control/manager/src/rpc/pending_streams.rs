//! Waits for the streams that this manager has requested from nodes. A stream is a log
//! (`docker service logs`) or a connection (`docker exec` on another node). Each request has an id, which
//! links the node's stream to the waiting client. A node counts as unavailable if its stream does not start
//! in time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skep_model::NodeId;
use skep_model::id::object_id;
use tokio::sync::oneshot;

/// How long to wait for a node that is not responding to any request. The timeout is needed because a node
/// that has just died still has a session with the leader.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// Max number of [`SILENCE_TIMEOUT`] periods that a request waits while its node responds to other requests.
const MAX_WAIT_PERIODS: usize = 12;

/// Stream requests that are waiting for their node to respond.
pub struct PendingStreams<T> {
    waiting: Mutex<BTreeMap<String, Waiter<T>>>,
}

struct Waiter<T> {
    node_id: NodeId,
    sender: oneshot::Sender<T>,
    /// Whether the node has responded to another request in the current wait period.
    is_node_busy: bool,
}

/// Handle to one pending request. Dropping it cancels the request.
pub struct Pending<T> {
    streams: Arc<PendingStreams<T>>,
    id: String,
    receiver: oneshot::Receiver<T>,
}

impl<T> Drop for Pending<T> {
    fn drop(&mut self) {
        self.streams.waiting.lock().remove(&self.id);
    }
}

impl<T> Pending<T> {
    /// Returns the request id, which the node must send in its first chunk.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Waits until the node opens the stream. Returns `None` on timeout.
    pub async fn wait(mut self) -> Option<T> {
        for _ in 0..MAX_WAIT_PERIODS {
            if let Ok(stream) = tokio::time::timeout(SILENCE_TIMEOUT, &mut self.receiver).await {
                return stream.ok();
            }
            // Keep waiting in two cases. If the node has responded to another request during this wait, it is
            // only busy. If this request is no longer in `waiting`, its stream is being delivered right now.
            if let Some(waiter) = self.streams.waiting.lock().get_mut(&self.id)
                && !std::mem::take(&mut waiter.is_node_busy)
            {
                break;
            }
        }
        None
    }
}

impl<T> Default for PendingStreams<T> {
    fn default() -> PendingStreams<T> {
        PendingStreams {
            waiting: Mutex::default(),
        }
    }
}

impl<T> PendingStreams<T> {
    /// Registers a request for a stream from `node_id`.
    pub fn register(self: &Arc<PendingStreams<T>>, node_id: &NodeId) -> Pending<T> {
        let (sender, receiver) = oneshot::channel();
        let id = object_id(rand::random());
        let waiter = Waiter {
            node_id: node_id.clone(),
            sender,
            is_node_busy: false,
        };
        self.waiting.lock().insert(id.clone(), waiter);
        Pending {
            streams: Arc::clone(self),
            id,
            receiver,
        }
    }

    /// Removes the request `id` of `node_id`, and returns the sender that delivers the stream. Returns `None`
    /// if nobody is waiting for it.
    pub fn take(&self, id: &str, node_id: &NodeId) -> Option<oneshot::Sender<T>> {
        let mut waiting = self.waiting.lock();
        if waiting.get(id)?.node_id != node_id {
            return None;
        }
        let Waiter { sender, .. } = waiting.remove(id)?;
        let others = waiting.values_mut().filter(|other| other.node_id == node_id);
        others.for_each(|other| other.is_node_busy = true);
        (!sender.is_closed()).then_some(sender)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_requested_node_may_respond_once() {
        let inbox = Arc::new(PendingStreams::default());
        let waiter = inbox.register(&"n1".into());
        let id = waiter.id().to_string();
        assert!(inbox.take(&id, &"n2".into()).is_none());
        let sender = inbox.take(&id, &"n1".into()).unwrap();
        assert!(inbox.take(&id, &"n1".into()).is_none());
        sender.send("a log").unwrap();
        assert_eq!(waiter.wait().await, Some("a log"));
    }

    #[tokio::test(start_paused = true)]
    async fn request_waits_for_busy_node_but_not_silent_node() {
        let inbox = Arc::new(PendingStreams::default());
        let waiters: Vec<_> = (0..10).map(|_| inbox.register(&"slow".into())).collect();
        let ids: Vec<String> = waiters.iter().map(|waiter| waiter.id().to_string()).collect();
        let silent = inbox.register(&"dead".into());
        let node = async {
            for id in &ids {
                tokio::time::sleep(SILENCE_TIMEOUT / 2).await;
                inbox.take(id, &"slow".into()).unwrap().send(()).unwrap();
            }
        };
        let responses = futures_util::future::join_all(waiters.into_iter().map(Pending::wait));
        let silent = tokio::time::timeout(SILENCE_TIMEOUT * 2, silent.wait());
        let (responses, silent, ()) = tokio::join!(responses, silent, node);
        assert_eq!((responses, silent), (vec![Some(()); 10], Ok(None)));
    }

    #[test]
    fn dropped_waiter_is_unregistered() {
        let inbox = Arc::new(PendingStreams::<()>::default());
        let waiter = inbox.register(&"n1".into());
        let id = waiter.id().to_string();
        drop(waiter);
        assert!(inbox.take(&id, &"n1".into()).is_none());
    }
}
