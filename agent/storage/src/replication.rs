//! Replicates directories to a standby node. The standby copy is always a consistent snapshot of all
//! directories, and earlier recovery points are kept for a day.
//!
//! A [`Replicator`] on the source sends changes in the same way as a volume move. The programs that write to
//! the directories are frozen only while it captures the last changes, which it sends afterwards.
//! [`run_standby`] on the target collects the changes, and applies them atomically (`replication/store.rs`).
//! [`unpack`] restores a recovery point into real directories, and [`send_back`] sends one to the source.

#[cfg(test)]
mod fuzz;
mod journal;
mod layout;
mod replicator;
mod restore_recovery_point;
mod standby;
mod store;
#[cfg(test)]
mod tests;
mod verify;

pub use layout::{RecoveryTimes, StandbyStatus};
pub use replicator::Replicator;
pub use restore_recovery_point::{send_back, unpack};
pub use standby::{read_metadata, read_status, run_standby};

pub use crate::core::wire::Commit;
