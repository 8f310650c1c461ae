//! The managers' rules for volume backups. Jobs are started by the leader (`schedule.rs`) and by the
//! `skep volume` commands. One node executes each job (`agent/volume/src/backups/`), and reports its result
//! (`apply/volume_backups.rs`).
//!
//! A restore is the only job that stops tasks. Its node first downloads the data next to the volume, while
//! the tasks keep running. The node's report then starts the phase `Swapping`. The planner stops the tasks
//! (`plan/volume_moves.rs`), and new tasks are kept off the node (`excluded_nodes` in
//! `volume_data/local_volumes.rs`). The node swaps the downloaded data into the volume, and its final report
//! lets the tasks start.

pub mod assignments;
pub mod policy;
pub mod schedule;

/// The default backup schedule, for a repository that was configured without a schedule.
pub const DEFAULT_SCHEDULE: &str = "0 3 * * *";
