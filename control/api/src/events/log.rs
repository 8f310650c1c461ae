//! Keeps the swarm's recent events for `docker events --since`, and hands new events to all clients that listen.

use std::collections::VecDeque;

use parking_lot::Mutex;
use skep_model::Timestamp;
use tokio::sync::broadcast;

use crate::core::change::Event;

/// Events kept for `since`; as many as moby keeps.
pub(super) const HISTORY: usize = 256;

/// The time range that a client requested.
#[derive(Clone, Copy)]
pub(super) struct Span {
    pub(super) since: Option<Timestamp>,
    pub(super) until: Option<Timestamp>,
}

impl Span {
    pub(super) fn holds(self, at: Timestamp) -> bool {
        self.since.is_none_or(|since| at >= since) && self.until.is_none_or(|until| at <= until)
    }
}

/// The swarm's events as this node saw them.
pub struct EventLog {
    sender: broadcast::Sender<Event>,
    past: Mutex<VecDeque<Event>>,
}

impl EventLog {
    pub fn new() -> EventLog {
        EventLog {
            sender: broadcast::Sender::new(HISTORY),
            past: Mutex::new(VecDeque::new()),
        }
    }

    /// Subscribes to new events. Also returns past events if the client gave a time. No event is duplicated or lost between the two.
    pub(super) fn follow(&self, span: Span) -> (Vec<Event>, broadcast::Receiver<Event>) {
        let past = self.past.lock();
        let wants_past = span.since.is_some() || span.until.is_some();
        let old = past.iter().filter(|event| wants_past && span.holds(event.at));
        (old.cloned().collect(), self.sender.subscribe())
    }

    pub fn tell(&self, event: Event) {
        let mut past = self.past.lock();
        if past.len() == HISTORY {
            past.pop_front();
        }
        past.push_back(event.clone());
        if self.sender.send(event).is_err() {
            tracing::trace!("nobody listens to events");
        }
    }
}
