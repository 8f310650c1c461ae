//! Records which node holds a floating IP, since when, and why. Users see the reason as text, such as "first
//! assignment", "lease of ... ended" or "handed over by ...". `lease/claiming.rs` decides which node gets an
//! address.

use std::fmt::{self, Display, Formatter};

/// Why the holder last changed. The numbers are node indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// As far as this node knows, no node has held the address yet.
    Nobody,
    FirstHolder,
    LeaseEnded(u32),
    HandedOver(u32),
    GaveUp(u32),
    /// The holder has no grants from a majority. The reason changes when it gets them.
    NoMajority,
    /// No node is known to hold the address, but another host answers for it.
    Conflict,
}

impl Reason {
    /// The text for users. `name` returns a node's name.
    pub fn text(&self, name: impl Fn(u32) -> String) -> String {
        match *self {
            Self::Nobody => "never assigned".to_string(),
            Self::FirstHolder => "first assignment".to_string(),
            Self::LeaseEnded(node) => format!("lease of {} ended", name(node)),
            Self::HandedOver(node) => format!("handed over by {}", name(node)),
            Self::GaveUp(node) => format!("{} gave up", name(node)),
            Self::NoMajority => "taken without a majority".to_string(),
            Self::Conflict => "another host answers for it".to_string(),
        }
    }
}

impl Display for Reason {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text(|node| format!("node {node}")))
    }
}

/// The current holder of an address's lease, as far as this node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseStatus {
    /// The holder's node index, or `None` if no holder is known.
    pub holder: Option<u32>,
    /// Unix time of the last change in milliseconds.
    pub since_unix_ms: u64,
    /// The previous holder.
    pub previous: Option<u32>,
    pub reason: Reason,
}

impl LeaseStatus {
    /// Whether another host answers for the address, and no node is known to hold it.
    pub fn has_conflict(&self) -> bool {
        self.reason == Reason::Conflict
    }

    /// Whether a node holds the address although a majority of the observers has not granted it.
    pub fn lacks_majority(&self) -> bool {
        self.holder.is_some() && self.reason == Reason::NoMajority
    }
}
