//! The managers' rules for backups of volumes. The leader starts *jobs* (`due.rs`), and so do the `skep volume` commands. One node
//! carries out each job (`agent/src/backups/`), and reports its result (`core/apply/volume_backups.rs`).
//!
//! A restore is the only job that stops tasks. Its node first fetches the data beside the volume, while the tasks run. The node's
//! report then begins the phase `Swapping`: the planner stops the tasks (`core/plan/moves.rs`), and new tasks do not get the node
//! (`bars` in `core/volumes.rs`). The node swaps the data, and its last report lets the tasks start.

pub mod due;
pub mod items;
pub mod labels;
pub mod policy;

/// The schedule of a repository that was set without one.
pub const DEFAULT_SCHEDULE: &str = "0 3 * * *";
