//! Waits for the streams that this manager has requested from nodes. A stream is a log (`docker service logs`) or a connection
//! (`docker exec` on another node). Each request has an id, which links the node's stream to the waiting client. A node counts as
//! unavailable if its stream does not start in time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skep_model::id::object_id;
use tokio::sync::oneshot;

/// How long a node may answer no order at all. A node that died a moment ago still has a session with the leader.
const SILENCE: Duration = Duration::from_secs(5);
/// How many such spans an order waits while its node answers other orders.
const SPANS: usize = 12;

/// Orders that no node has answered yet.
pub struct Inbox<T> {
    waiting: Mutex<BTreeMap<String, Waiting<T>>>,
}

struct Waiting<T> {
    node_id: String,
    begun: oneshot::Sender<T>,
    /// The node answered another order lately.
    is_node_busy: bool,
}

/// One order's place; dropping it gives it up.
pub struct Pending<T> {
    entry: Entry<T>,
    begun: oneshot::Receiver<T>,
}

/// Takes itself out of the inbox.
struct Entry<T> {
    inbox: Arc<Inbox<T>>,
    id: String,
}

impl<T> Drop for Entry<T> {
    fn drop(&mut self) {
        self.inbox.waiting.lock().remove(&self.id);
    }
}

impl<T> Pending<T> {
    /// What the node's first piece must say.
    pub fn id(&self) -> &str {
        &self.entry.id
    }

    /// Waits until the node begins; `None` if that takes too long.
    pub async fn begun(mut self) -> Option<T> {
        for _ in 0..SPANS {
            if let Ok(begun) = tokio::time::timeout(SILENCE, &mut self.begun).await {
                return begun.ok();
            }
            // Without an entry, the node's answer is being handed over.
            if let Some(waiting) = self.entry.inbox.waiting.lock().get_mut(&self.entry.id)
                && !std::mem::take(&mut waiting.is_node_busy)
            {
                break;
            }
        }
        None
    }
}

impl<T> Default for Inbox<T> {
    fn default() -> Inbox<T> {
        Inbox {
            waiting: Mutex::default(),
        }
    }
}

impl<T> Inbox<T> {
    /// A place for what a node will be asked for.
    pub fn wait_for(self: &Arc<Inbox<T>>, node_id: &str) -> Pending<T> {
        let (tell, begun) = oneshot::channel();
        let id = object_id(rand::random());
        let waiting = Waiting {
            node_id: node_id.to_string(),
            begun: tell,
            is_node_busy: false,
        };
        self.waiting.lock().insert(id.clone(), waiting);
        Pending {
            entry: Entry {
                inbox: Arc::clone(self),
                id,
            },
            begun,
        }
    }

    /// Who waits for what `node_id` begins to send; `None` if nobody does (any more).
    pub fn take(&self, id: &str, node_id: &str) -> Option<oneshot::Sender<T>> {
        let mut waiting = self.waiting.lock();
        if waiting.get(id)?.node_id != node_id {
            return None;
        }
        let Waiting { begun, .. } = waiting.remove(id)?;
        let others = waiting.values_mut().filter(|other| other.node_id == node_id);
        others.for_each(|other| other.is_node_busy = true);
        (!begun.is_closed()).then_some(begun)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_node_that_was_asked_answers_and_only_once() {
        let inbox = Arc::new(Inbox::default());
        let place = inbox.wait_for("n1");
        let id = place.id().to_string();
        assert!(inbox.take(&id, "n2").is_none());
        let sender = inbox.take(&id, "n1").unwrap();
        assert!(inbox.take(&id, "n1").is_none());
        sender.send("a log").unwrap();
        assert_eq!(place.begun().await, Some("a log"));
    }

    #[tokio::test(start_paused = true)]
    async fn an_order_waits_while_its_node_answers_others_but_not_for_a_silent_node() {
        let inbox = Arc::new(Inbox::default());
        let places: Vec<_> = (0..10).map(|_| inbox.wait_for("slow")).collect();
        let ids: Vec<String> = places.iter().map(|place| place.id().to_string()).collect();
        let silent = inbox.wait_for("dead");
        let node = async {
            for id in &ids {
                tokio::time::sleep(SILENCE / 2).await;
                inbox.take(id, "slow").unwrap().send(()).unwrap();
            }
        };
        let answers = futures_util::future::join_all(places.into_iter().map(Pending::begun));
        let silent = tokio::time::timeout(SILENCE * 2, silent.begun());
        let (answers, silent, ()) = tokio::join!(answers, silent, node);
        assert_eq!((answers, silent), (vec![Some(()); 10], Ok(None)));
    }

    #[test]
    fn who_waits_no_more_is_not_sent_to() {
        let inbox = Arc::new(Inbox::<()>::default());
        let place = inbox.wait_for("n1");
        let id = place.id().to_string();
        drop(place);
        assert!(inbox.take(&id, "n1").is_none());
    }
}
