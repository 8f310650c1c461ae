//! A node's volume controllers. The managers decide what happens to a volume ([`skep_orchestrator::volume`]),
//! these controllers carry that out, and [`skep_storage`] transfers and stores the bytes.
//!
//! | controller | purpose |
//! |---|---|
//! | [`identity`] | checks that a volume has the expected data before a task starts on it |
//! | `moves` | moves volumes to another node |
//! | [`backups`] | saves volumes to a repository, and restores them |
//! | [`replication`] | keeps an asynchronous copy on a standby node |
//! | [`leases`] | fences the source before a standby takes over |
//!
//! They share [`local`] (a volume's files on this node), `transport` (connections to other nodes) and
//! [`freezer`]. [`api`] handles the `skep volume` commands on a manager. [`nested`] keeps an image's `VOLUME`
//! inside the named volume above it.
//!
//! # Invariants
//!
//! - Only one side of a move can get tasks: the source until one Raft entry decides the move, and the target
//!   from then on. A move deletes no data that was ever in use.
//! - A backup is consistent at one point in time, or does not exist. A restore retains the data that it
//!   replaces.
//! - A standby is always one consistent snapshot, and is never removed while its source is down.
//! - A standby takes over automatically only after the source's lease has expired. The source's tasks are
//!   frozen by then, even if its agent is down.
//! - No container stays frozen for a backup or a snapshot, whichever process dies.

pub mod api;
pub mod backups;
mod context;
mod error;
pub mod freezer;
pub mod identity;
pub mod leases;
pub mod local;
mod moves;
pub mod nested;
mod passes;
mod process;
pub mod replication;
mod report;
mod task_set;
#[cfg(test)]
mod test_timeline;
mod transport;

pub use context::{FetchImage, NodeContext};
pub use error::VolumeError;
use futures_util::future::BoxFuture;
use transport::listener::Listener;

/// Returns the controllers of a node. Each runs as a task of its own, and may be dropped at any time.
pub fn controllers(context: &NodeContext) -> [BoxFuture<'static, ()>; 5] {
    let listener = Listener::new(context.clone());
    [
        Box::pin(moves::run(context.clone(), listener.clone())),
        Box::pin(replication::run(context.clone(), listener)),
        Box::pin(leases::run(context.clone())),
        Box::pin(backups::run(context.clone())),
        Box::pin(identity::run(context.clone())),
    ]
}
