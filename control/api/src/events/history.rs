//! Keeps the swarm's recent events for `docker events --since`, and broadcasts new events to all subscribers.

use std::collections::VecDeque;

use parking_lot::Mutex;
use skep_model::Timestamp;
use tokio::sync::broadcast;

use crate::core::event::Event;

/// The number of events that are kept for `--since`. moby keeps the same number.
pub(super) const HISTORY: usize = 256;

/// The time range that a client requested.
#[derive(Clone, Copy)]
pub(super) struct TimeRange {
    pub(super) since: Option<Timestamp>,
    pub(super) until: Option<Timestamp>,
}

impl TimeRange {
    pub(super) fn contains(self, at: Timestamp) -> bool {
        self.since.is_none_or(|since| at >= since) && self.until.is_none_or(|until| at <= until)
    }
}

/// The swarm's events as this node saw them.
pub struct EventLog {
    sender: broadcast::Sender<Event>,
    history: Mutex<VecDeque<Event>>,
}

impl EventLog {
    pub fn new() -> EventLog {
        EventLog {
            sender: broadcast::Sender::new(HISTORY),
            history: Mutex::new(VecDeque::new()),
        }
    }

    /// Subscribes to new events. Also returns past events if the client gave a time range. Together, the past
    /// and the new events have no gap and no duplicate.
    pub(super) fn subscribe(&self, span: TimeRange) -> (Vec<Event>, broadcast::Receiver<Event>) {
        let history = self.history.lock();
        let wants_history = span.since.is_some() || span.until.is_some();
        let old = history
            .iter()
            .filter(|event| wants_history && span.contains(event.at));
        (old.cloned().collect(), self.sender.subscribe())
    }

    pub fn publish(&self, event: Event) {
        let mut history = self.history.lock();
        if history.len() == HISTORY {
            history.pop_front();
        }
        history.push_back(event.clone());
        if self.sender.send(event).is_err() {
            tracing::trace!("no client subscribes to events");
        }
    }
}
