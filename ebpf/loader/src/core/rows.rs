//! Builds the table of a published port. Each client is hashed to a row. The row ranks the tasks, and the client gets the best one.
//! Also limits the rows and tasks per port. `ebpf/common/src/ranking.rs` computes one row, and `ebpf/programs/src/mesh.rs` uses the
//! row.
//!
//! Each row ranks the tasks by rendezvous hash. A new task changes only the rows that it wins, and a removed task changes only the
//! rows that it was in. When a new task wins a row, the former winner moves to second place, so flows that are older than the table
//! still find their task.
//!
//! The columns after the ranks list the best-ranked draining tasks. These tasks keep their flows but get no new ones. If no task is
//! draining, the first of these columns holds a fallback task. The fallback is on a node that runs none of the ranked tasks. If all
//! nodes of the ranked tasks die, the fallback serves the clients for the next few seconds.

pub use skep_ebpf_common::ranking::Candidate;
use skep_ebpf_common::ranking::Ranking;
use skep_ebpf_common::{NO_TASK, Row};

/// Version of the algorithm that ranks tasks. A different one needs a new number: nodes must agree on every row.
pub const ALGORITHM: u32 = 1;
/// Bounds of `rows_log2`.
pub const ROWS_LOG2: std::ops::RangeInclusive<u8> = 4..=14;
/// Tasks one table can name.
pub const MAX_TASKS: usize = NO_TASK as usize;

/// Builds all rows. `candidates` must be sorted by `task_hash`; rows hold indexes into it.
pub fn build(seed: u64, rows_log2: u8, candidates: &[Candidate]) -> Vec<Row> {
    let mut ranking = Ranking::default();
    let numbered = || (0_u16..NO_TASK).zip(candidates.iter().copied());
    let row = |number| {
        ranking.begin(seed, number);
        numbered().for_each(|(index, task)| ranking.offer(index, task));
        numbered().for_each(|(index, task)| ranking.offer_elsewhere(index, task));
        ranking.row()
    };
    (0..1_u32 << rows_log2).map(row).collect()
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod walks;
