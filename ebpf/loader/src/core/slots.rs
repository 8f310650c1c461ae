//! Allocates space in the eBPF arrays for each service's task list and lookup table. Also decides which services get a table.
//!
//! All ports of a service share one list and one table. A table only saves time: without it, the programs compute each packet's row
//! from the list, with the same result. That work grows with the number of tasks, so the services with the most tasks get the tables.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use skep_ebpf_common::{MAX_ROWS, MAX_TASKS, NO_ROWS, PublishedValue, TaskValue};

use crate::core::published::{Group, Ranked};
use crate::core::regions::Gaps;

/// Rows that tables may take. The rest is for new tables, which are written beside the old ones.
const ROWS_IN_USE: u32 = MAX_ROWS / 4 * 3;

/// What stands in the arrays, with its first slot.
#[derive(Debug, Default)]
pub struct Written {
    lists: BTreeMap<Vec<TaskValue>, u32>,
    tables: BTreeMap<Ranked, u32>,
}

impl Written {
    /// The lists by their first slot and length.
    pub fn lists(&self) -> BTreeMap<(u32, u32), &[TaskValue]> {
        let lists = self.lists.iter();
        lists
            .map(|(list, base)| ((*base, list.len() as u32), list.as_slice()))
            .collect()
    }
}

/// The first slot of a list or table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Slot {
    /// The contents are there already.
    Known(u32),
    /// The caller must write the contents.
    New(u32),
}

/// The arrays during one sync.
#[derive(Debug)]
pub struct Slots<'a> {
    pub written: Written,
    tasks: Gaps,
    rows: Gaps,
    /// The tables that are worth their room.
    chosen: BTreeSet<&'a Ranked>,
}

impl<'a> Slots<'a> {
    /// `held`: the ports in the kernel. What they lead to stays untouched. `groups`: what is wanted.
    pub fn new<'b>(
        mut written: Written,
        held: impl Iterator<Item = &'b PublishedValue> + Clone,
        groups: &'a [Group<'_>],
    ) -> Self {
        let lists: BTreeSet<(u32, u32)> = held
            .clone()
            .map(|port| (port.tasks_base, port.records()))
            .collect();
        let tables = held.filter(|port| port.rows_base != NO_ROWS);
        let tables: BTreeSet<(u32, u32)> = tables.map(|port| (port.rows_base, port.rows_mask + 1)).collect();
        let wanted: BTreeSet<&Vec<TaskValue>> = groups.iter().map(|group| &group.tasks).collect();
        written
            .lists
            .retain(|list, base| wanted.contains(list) && lists.contains(&(*base, list.len() as u32)));
        let chosen = choose(groups, &written);
        written
            .tables
            .retain(|table, base| chosen.contains(table) && tables.contains(&(*base, 1 << table.rows_log2)));
        Self {
            written,
            tasks: Gaps::beside(MAX_TASKS, &lists),
            rows: Gaps::beside(MAX_ROWS, &tables),
            chosen,
        }
    }

    /// `None`: there is no room.
    pub fn list(&mut self, tasks: &[TaskValue]) -> Option<Slot> {
        if let Some(base) = self.written.lists.get(tasks) {
            return Some(Slot::Known(*base));
        }
        let base = self.tasks.take(tasks.len() as u32)?;
        self.written.lists.insert(tasks.to_vec(), base);
        Some(Slot::New(base))
    }

    /// The list at this slot is overwritten.
    pub fn forget_list(&mut self, base: u32) {
        self.written.lists.retain(|_, other| *other != base);
    }

    /// `None`: the programs compute the rows.
    pub fn table(&mut self, ranked: &Ranked) -> Option<Slot> {
        if let Some(base) = self.written.tables.get(ranked) {
            return Some(Slot::Known(*base));
        }
        self.chosen.get(ranked)?;
        let base = self.rows.take(1 << ranked.rows_log2)?;
        self.written.tables.insert(ranked.clone(), base);
        Some(Slot::New(base))
    }
}

/// The tables with the most tasks, and among equals those that are written. The row of a single task is computed as fast as it is read.
fn choose<'a>(groups: &'a [Group<'_>], written: &Written) -> BTreeSet<&'a Ranked> {
    let all = groups.iter().map(|group| &group.ranked);
    let all: BTreeSet<&Ranked> = all.filter(|ranked| ranked.candidates.len() > 1).collect();
    let mut all: Vec<&Ranked> = all.into_iter().collect();
    all.sort_by_cached_key(|ranked| Reverse((ranked.candidates.len(), written.tables.contains_key(*ranked))));
    let mut rows = 0;
    let fits = |ranked: &&Ranked| {
        rows += 1 << ranked.rows_log2;
        rows <= ROWS_IN_USE
    };
    all.into_iter().take_while(fits).collect()
}
