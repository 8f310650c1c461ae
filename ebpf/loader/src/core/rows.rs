//! Makes the table of a published port: each row ranks the tasks, and so decides which task a client gets. Also the limits on
//! rows and tasks of one port. One row: `ebpf/common/src/ranking.rs`. How a packet uses its row:
//! `ebpf/programs/src/mesh.rs`.
//!
//! Each row ranks the tasks by rendezvous hash. A new task changes only the rows that it wins, and a removed one only the
//! rows that it had. Where a new task is first, the former first is second, so flows that are older than the table still
//! find their task.
//!
//! The columns behind the ranks name the best of the tasks that drain: they keep their flows and get no new ones. While none
//! drains, the first of these columns names a task on a node that none of the ranked tasks is on, for the seconds in which their
//! nodes are gone.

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
