//! A silence keeps one kind of finding on one object out of the swarm's health and alerts
//! (`skep silence`). `control/orchestrator/src/conditions/silences.rs` applies the silences.

use prost::Message;

use crate::time::{Nanos, Timestamp};

#[derive(Clone, PartialEq, Eq, Message)]
pub struct Silence {
    /// The id of the findings, such as `node-down`.
    #[prost(string, tag = "1")]
    pub check: String,
    /// See [`crate::api::condition::Condition::object`].
    #[prost(string, tag = "2")]
    pub object: String,
    /// `None` if the silence lasts until it is removed.
    #[prost(int64, optional, tag = "3")]
    pub expires_at: Option<Timestamp>,
}

impl Silence {
    pub fn is_active(&self, now: Timestamp) -> bool {
        self.expires_at.is_none_or(|end| now < end)
    }

    pub fn matches(&self, check: &str, object: &str) -> bool {
        self.check == check && self.object == object
    }
}

/// Adds, replaces or removes a silence. Also removes the silences that have expired.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct UpdateSilence {
    #[prost(string, tag = "1")]
    pub check: String,
    #[prost(string, tag = "2")]
    pub object: String,
    /// `None` for a silence that lasts until it is removed.
    #[prost(int64, optional, tag = "3")]
    pub duration: Option<Nanos>,
    #[prost(bool, tag = "4")]
    pub remove: bool,
}
