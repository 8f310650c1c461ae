//! The managers' rules for volume backups. Jobs are started by the leader (`due.rs`) and by the `skep volume` commands. One node executes each job (`agent/src/backups/`), and reports its result (`core/apply/volume_backups.rs`).
//!
//! A restore is the only job that stops tasks. Its node first downloads the data next to the volume, while the tasks keep running. The node's report then starts the phase `Swapping`: the planner stops the tasks (`core/plan/moves.rs`), and new tasks are kept off the node (`bars` in `core/volumes.rs`). The node swaps the data, and its final report lets the tasks start.

pub mod due;
pub mod items;
pub mod labels;
pub mod policy;

/// The backup schedule of a repository that was configured without one.
pub const DEFAULT_SCHEDULE: &str = "0 3 * * *";
