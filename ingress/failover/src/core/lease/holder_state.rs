//! Tracks which node holds a floating IP, since when, and why, as far as this node knows. If two nodes
//! claim to hold the address, this file decides which one to believe.

use std::time::Duration;

use crate::core::lease_status::{LeaseStatus, Reason};
use crate::core::message::Tenure;

#[derive(Clone, Debug)]
pub struct HolderState {
    pub holder: Option<u32>,
    /// The latest known term, and the last change of holder.
    pub tenure: Tenure,
    /// When the holder was last confirmed.
    pub last_seen: Duration,
}

impl HolderState {
    pub fn new(now: Duration) -> Self {
        Self {
            holder: None,
            tenure: Tenure {
                term: 0,
                since_unix_ms: 0,
                previous: None,
                reason: Reason::Nobody,
            },
            last_seen: now,
        }
    }

    pub fn status(&self) -> LeaseStatus {
        LeaseStatus {
            holder: self.holder,
            since_unix_ms: self.tenure.since_unix_ms,
            previous: self.tenure.previous,
            reason: self.tenure.reason,
        }
    }

    /// Records a node's announcement that it holds the address. Returns `false` if another holder has the
    /// same or a later term (the number that rises with each change of holder). If no other holder is known,
    /// any term is accepted, because terms can start over when a majority of the observers restarts.
    pub fn learn(&mut self, node: u32, tenure: &Tenure, now: Duration) -> bool {
        let other = self.holder.is_some_and(|holder| holder != node);
        if other && tenure.term <= self.tenure.term {
            return false;
        }
        self.holder = Some(node);
        self.tenure = *tenure;
        self.last_seen = now;
        true
    }

    /// Records an observer's confirmation of the known holder.
    pub fn confirm(&mut self, node: Option<u32>, term: u64, now: Duration) {
        if self.holder.is_some() && node == self.holder && term >= self.tenure.term {
            self.last_seen = now;
        }
    }

    /// Records that the holder has lost the address.
    pub fn end(&mut self, reason: impl FnOnce(u32) -> Reason, unix_ms: u64) {
        if let Some(holder) = self.holder.take() {
            self.tenure.previous = Some(holder);
            self.tenure.reason = reason(holder);
            self.tenure.since_unix_ms = unix_ms;
        }
    }

    /// Records this node as the new holder.
    pub fn begin(&mut self, me: u32, term: u64, handed_by: Option<u32>, unix_ms: u64, now: Duration) {
        self.end(Reason::LeaseEnded, unix_ms);
        if let Some(from) = handed_by {
            self.tenure.previous = Some(from);
            self.tenure.reason = Reason::HandedOver(from);
        } else if self.tenure.reason == Reason::Nobody {
            self.tenure.reason = Reason::FirstHolder;
        }
        self.tenure.term = term;
        self.holder = Some(me);
        self.tenure.since_unix_ms = unix_ms;
        self.last_seen = now;
    }

    /// The previous holder, if the address has no holder now.
    pub fn lapsed(&self) -> Option<u32> {
        self.tenure.previous.filter(|_| self.holder.is_none())
    }
}
