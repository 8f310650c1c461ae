//! Ranks a service's tasks for one row of a published port's table. The loader fills tables with such rows. If a port has no table,
//! the eBPF programs compute the row for each packet. All nodes of all versions must compute the same rows.
//! `ebpf/loader/src/core/rows.rs` explains the columns.

use crate::hash::weight;
use crate::{COLUMNS, NO_TASK, RANKS, Row, TASK_DRAINING, TaskValue};

/// What a row depends on of one task.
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
            draining: task.flags & TASK_DRAINING != 0,
        }
    }
}

/// The best task so far for one column.
#[derive(Debug, Clone, Copy, Default)]
#[repr(C)]
struct Place {
    weight: u64,
    node: u32,
    index: u16,
    pad: u16,
}

impl Place {
    /// Tasks are offered by rising index, so the lower index wins among equal weights.
    #[inline(always)]
    fn yields_to(&self, other: &Place) -> bool {
        self.index == NO_TASK || other.weight > self.weight
    }
}

/// A row in the making. Call `begin`, then `offer` for each task, then `offer_elsewhere` for each task, then `row`.
#[derive(Debug, Clone, Copy, Default)]
#[repr(C)]
pub struct Ranking {
    seed: u64,
    row: u32,
    pad: u32,
    serving: [Place; RANKS],
    draining: [Place; RANKS],
    /// The best serving task on a node that none of the ranks is on.
    elsewhere: Place,
}

const _: () = assert!(RANKS == 3 && COLUMNS == 2 * RANKS);

impl Ranking {
    #[inline(always)]
    pub fn begin(&mut self, seed: u64, row: u32) {
        (self.seed, self.row) = (seed, row);
        for rank in 0..RANKS {
            self.serving[rank].index = NO_TASK;
            self.draining[rank].index = NO_TASK;
        }
        self.elsewhere.index = NO_TASK;
    }

    #[inline(always)]
    fn place(&self, index: u16, task: Candidate) -> Place {
        Place {
            weight: weight(self.seed, self.row, task.task_hash),
            node: task.node,
            index,
            pad: 0,
        }
    }

    #[inline(always)]
    pub fn offer(&mut self, index: u16, task: Candidate) {
        let new = self.place(index, task);
        let [first, second, third] = if task.draining {
            &mut self.draining
        } else {
            &mut self.serving
        };
        if !third.yields_to(&new) {
            return;
        }
        if !second.yields_to(&new) {
            *third = new;
            return;
        }
        *third = *second;
        if first.yields_to(&new) {
            *second = *first;
            *first = new;
        } else {
            *second = new;
        }
    }

    /// Has no effect where all tasks have a rank, so callers may leave it out for up to [`RANKS`] tasks.
    #[inline(always)]
    pub fn offer_elsewhere(&mut self, index: u16, task: Candidate) {
        let [first, second, third] = &self.serving;
        let is_ranked = task.node == first.node || task.node == second.node || task.node == third.node;
        if task.draining || third.index == NO_TASK || is_ranked {
            return;
        }
        let new = self.place(index, task);
        if self.elsewhere.yields_to(&new) {
            self.elsewhere = new;
        }
    }

    #[inline(always)]
    pub fn row(&self) -> Row {
        let ([a, b, c], [d, e, f]) = (&self.serving, &self.draining);
        let mut tasks = [a.index, b.index, c.index, d.index, e.index, f.index];
        let elsewhere = self.elsewhere.index;
        if d.index == NO_TASK {
            tasks[RANKS] = elsewhere;
        } else if elsewhere != NO_TASK && a.node == b.node && a.node == c.node {
            // All ranks are on one node, which may die, and the column behind them is taken: the third rank gives way.
            tasks[RANKS - 1] = elsewhere;
        }
        Row { tasks }
    }
}
