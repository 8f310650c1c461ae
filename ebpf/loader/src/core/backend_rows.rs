//! Builds the table of a published port. Each client is hashed to a row. The row ranks the tasks, and the
//! client gets the best one. Also limits the rows and tasks per port. `ebpf/common/src/rendezvous_hash.rs`
//! computes one row, and `ebpf/programs/src/mesh.rs` uses the row.
//!
//! Each row ranks the tasks by rendezvous hash. Adding or removing a task changes only the rows that list
//! that task.

pub use skep_ebpf_common::rendezvous_hash::Candidate;
use skep_ebpf_common::rendezvous_hash::Ranking;
use skep_ebpf_common::{NO_TASK, Row};

/// The version of the algorithm that ranks tasks. Any change to the algorithm needs a new number, because
/// nodes must agree on every row.
pub const ALGORITHM: u32 = 1;
/// The allowed range of `rows_log2`, the base-2 logarithm of a table's number of rows.
pub const ROWS_LOG2: std::ops::RangeInclusive<u8> = 4..=14;
/// The max number of tasks that one table can refer to.
pub const MAX_TASKS: usize = NO_TASK as usize;

/// Builds all rows. `candidates` must be sorted by `task_hash`; rows hold indexes into it.
pub fn build(seed: u64, rows_log2: u8, candidates: &[Candidate]) -> Vec<Row> {
    (0..1_u32 << rows_log2)
        .map(|number| row(seed, number, candidates))
        .collect()
}

/// Builds one row, as [`build`] does.
pub fn row(seed: u64, number: u32, candidates: &[Candidate]) -> Row {
    Ranking::of(seed, number, candidates).row()
}

#[cfg(test)]
mod tests;
