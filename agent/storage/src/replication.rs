//! Keeps a copy of some folders on another node. The copy is always one consistent snapshot of all folders, and earlier recovery points stay for a day.
//!
//! A [`Replicator`] on the source sends changes as a move does. It needs the programs frozen only while it looks at the last changes, and
//! sends those afterwards. [`hold`] on the target collects the changes, and applies them all or none (`replication/store.rs`). [`unpack`]
//! makes real folders from a recovery point, and [`send_back`] takes one to the source.

#[cfg(test)]
mod fuzz;
mod journal;
mod layout;
mod replicator;
mod standby;
mod store;
#[cfg(test)]
mod tests;
mod unpack;
mod verify;

pub use layout::Held;
pub use replicator::Replicator;
pub use standby::{held, hold};
pub use unpack::{send_back, unpack};

pub use crate::core::wire::Commit;
