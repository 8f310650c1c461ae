//! Ranks a service's tasks for one row of a published port's table, by rendezvous hashing. All nodes must
//! compute the same rows.
//!
//! A row lists [`COLUMNS`] tasks on different nodes: each node is ranked by its best task, and the row takes
//! that task from each of the top nodes. Draining tasks rank below all other tasks. The loader fills tables
//! with rows. The eBPF programs compute a row themselves if the port has no table, or if they need the row of
//! an earlier version of the task list.

use crate::hash::weight;
use crate::{COLUMNS, NO_TASK, Row, TaskFlags, TaskValue};

/// The fields of a task that its rank depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Candidate {
    pub task_hash: u64,
    pub node: u32,
    pub draining: bool,
}

impl From<&TaskValue> for Candidate {
    #[inline(always)]
    fn from(task: &TaskValue) -> Self {
        Self {
            task_hash: task.task_hash,
            node: task.node,
            draining: task.flags.contains(TaskFlags::DRAINING),
        }
    }
}

#[derive(Debug, Clone, Copy, Default)]
#[repr(C)]
struct Column {
    /// The task's score, or 0 if the column is empty.
    score: u64,
    node: u32,
    index: u16,
    pad: u16,
}

/// Computes one row. Call `begin`, then `offer` for each task, then `row`.
#[derive(Debug, Clone, Copy, Default)]
#[repr(C)]
pub struct Ranking {
    seed: u64,
    row: u32,
    pad: u32,
    /// The columns, sorted by descending score.
    columns: [Column; COLUMNS],
}

impl Ranking {
    /// Ranks all `candidates` for one row. A task's index is its position in the slice.
    #[cfg(feature = "user")]
    pub fn of(seed: u64, row: u32, candidates: &[Candidate]) -> Self {
        let mut ranking = Self::default();
        ranking.begin(seed, row);
        for (index, task) in (0..NO_TASK).zip(candidates) {
            ranking.offer(index, *task);
        }
        ranking
    }

    #[inline(always)]
    pub fn begin(&mut self, seed: u64, row: u32) {
        self.seed = seed;
        self.row = row;
        for column in &mut self.columns {
            column.score = 0;
            column.node = 0;
            column.index = NO_TASK;
        }
    }

    /// The task's weight, with the top bit set unless the task is draining. Never 0.
    #[inline(always)]
    fn score(&self, task: Candidate) -> u64 {
        (u64::from(!task.draining) << 63) | (weight(self.seed, self.row, task.task_hash) >> 1) | 1
    }

    #[inline(always)]
    pub fn offer(&mut self, index: u16, task: Candidate) {
        let mut carried = Column {
            score: self.score(task),
            node: task.node,
            index,
            pad: 0,
        };
        if carried.score <= self.columns[COLUMNS - 1].score {
            return;
        }
        // Insert the task so that the columns stay sorted by score. A row has at most one task per node. So
        // stop at a column that already has a task on the same node: only the better of the two tasks is
        // kept.
        for column in &mut self.columns {
            let previous = *column;
            if carried.score > previous.score {
                *column = carried;
                carried = previous;
            }
            if previous.node == task.node {
                return;
            }
        }
    }

    #[inline(always)]
    pub fn row(&self) -> Row {
        let [a, b, c, d] = &self.columns;
        Row {
            tasks: [a.index, b.index, c.index, d.index],
        }
    }

    /// The node in a column, or 0 if the column is empty.
    #[inline(always)]
    pub fn node(&self, column: usize) -> u32 {
        column_of(&self.columns, column).map_or(0, |column| column.node)
    }

    /// Returns the version of the task list in which a change to `task` may have removed a node from this
    /// row, or 0 if there is no such version. `self` must be the complete ranking at `version`, and the
    /// result is at most `version`.
    ///
    /// A node leaves a row in two cases: its own task is removed or starts to drain, or a new task pushes the
    /// node out of a full row.
    #[inline(always)]
    pub fn eviction(&self, index: u16, task: &TaskValue, version: u32) -> u32 {
        let min_score = self.columns[COLUMNS - 1].score;
        for column in &self.columns {
            if column.node == task.node {
                let has_pushed = column.index == index && min_score != 0;
                return if has_pushed { task.since } else { 0 };
            }
        }
        if task.until <= version && self.score(task.into()) > min_score {
            task.until
        } else {
            0
        }
    }
}

/// Like `columns.get(index)`, but accepted by the verifier of Linux 6.1. The compiler may keep two copies of
/// a narrow index, check the bounds of one, and index with the other. That verifier does not know that the
/// copies are equal, and rejects the access. The volatile read leaves only one copy.
#[inline(always)]
pub fn column_of<T>(columns: &[T; COLUMNS], index: usize) -> Option<&T> {
    // SAFETY: a reference is valid for reads.
    columns.get(unsafe { core::ptr::read_volatile(&raw const index) })
}
