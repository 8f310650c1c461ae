//! Allocates space in the eBPF arrays for each service's task list and lookup table. Also decides which
//! services get a table.
//!
//! All ports of a service share one list and one table. A table only saves time: without it, the programs
//! compute each packet's row from the list, with the same result. That work grows with the number of tasks,
//! so the services with the most tasks get the tables.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use skep_ebpf_common::{MAX_ROWS, MAX_TASKS, NO_ROWS, PublishedValue, TaskValue};

use crate::core::free_list::FreeList;
use crate::core::port_groups::{Group, RowInputs};

/// The max number of rows that all lookup tables in use may have together. The remaining rows are kept free,
/// because an updated table is written before the old one is released.
const MAX_ROWS_IN_USE: u32 = MAX_ROWS / 4 * 3;

/// The task lists and lookup tables that are in the eBPF arrays, each with its first slot.
#[derive(Debug, Default)]
pub struct ArrayContents {
    lists: BTreeMap<Vec<TaskValue>, u32>,
    tables: BTreeMap<RowInputs, u32>,
}

impl ArrayContents {
    /// Returns the task lists, keyed by first slot and length.
    pub fn lists(&self) -> BTreeMap<(u32, u32), &[TaskValue]> {
        let lists = self.lists.iter();
        lists
            .map(|(list, base)| ((*base, list.len() as u32), list.as_slice()))
            .collect()
    }
}

/// The array index at which a task list or lookup table starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Slot {
    /// The array already has the contents.
    Existing(u32),
    /// The caller must write the contents.
    New(u32),
}

/// Allocates slots in the arrays during one sync.
#[derive(Debug)]
pub struct SlotAllocator<'a> {
    pub written: ArrayContents,
    tasks: FreeList,
    rows: FreeList,
    /// The tables that get space in `ROWS`.
    chosen: BTreeSet<&'a RowInputs>,
}

impl<'a> SlotAllocator<'a> {
    /// Creates the allocator for one sync. `actual` lists the published ports that are now in the kernel.
    /// Their slots must not be reused. `groups` is the desired state.
    pub fn new<'b>(
        mut written: ArrayContents,
        actual: impl Iterator<Item = &'b PublishedValue> + Clone,
        groups: &'a [Group<'_>],
    ) -> Self {
        let lists: BTreeSet<(u32, u32)> = actual
            .clone()
            .map(|port| (port.tasks_base, port.records()))
            .collect();
        let tables = actual.filter(|port| port.rows_base != NO_ROWS);
        let tables: BTreeSet<(u32, u32)> = tables.map(|port| (port.rows_base, port.rows_mask + 1)).collect();
        let desired: BTreeSet<&Vec<TaskValue>> = groups.iter().map(|group| &group.tasks).collect();
        written
            .lists
            .retain(|list, base| desired.contains(list) && lists.contains(&(*base, list.len() as u32)));
        let chosen = choose(groups, &written);
        written
            .tables
            .retain(|table, base| chosen.contains(table) && tables.contains(&(*base, 1 << table.rows_log2)));
        Self {
            written,
            tasks: FreeList::excluding(MAX_TASKS, &lists),
            rows: FreeList::excluding(MAX_ROWS, &tables),
            chosen,
        }
    }

    /// Finds or allocates the slots for a list. Returns `None` if the array is full.
    pub fn list(&mut self, tasks: &[TaskValue]) -> Option<Slot> {
        if let Some(base) = self.written.lists.get(tasks) {
            return Some(Slot::Existing(*base));
        }
        let base = self.tasks.take(tasks.len() as u32)?;
        self.written.lists.insert(tasks.to_vec(), base);
        Some(Slot::New(base))
    }

    /// Forgets the list of `length` tasks at `base`, which the caller will overwrite. `base` alone does not
    /// identify the list: an empty list occupies no slot, so it may have the same base as another list.
    pub fn forget_list(&mut self, base: u32, length: u32) {
        let lists = &mut self.written.lists;
        lists.retain(|list, other| (*other, list.len() as u32) != (base, length));
    }

    /// Finds or allocates the slots for a lookup table. Returns `None` if the service gets no table. The eBPF
    /// programs then compute its rows for each packet.
    pub fn table(&mut self, ranked: &RowInputs) -> Option<Slot> {
        if let Some(base) = self.written.tables.get(ranked) {
            return Some(Slot::Existing(*base));
        }
        self.chosen.get(ranked)?;
        let base = self.rows.take(1 << ranked.rows_log2)?;
        self.written.tables.insert(ranked.clone(), base);
        Some(Slot::New(base))
    }
}

/// Chooses the lookup tables that get space in `ROWS`. Prefers the tables with the most tasks. Among tables
/// with equally many tasks, prefers those that are already in the kernel. A service with a single task needs
/// no table.
fn choose<'a>(groups: &'a [Group<'_>], written: &ArrayContents) -> BTreeSet<&'a RowInputs> {
    let all = groups.iter().map(|group| &group.ranked);
    let all: BTreeSet<&RowInputs> = all.filter(|ranked| ranked.candidates.len() > 1).collect();
    let mut all: Vec<&RowInputs> = all.into_iter().collect();
    all.sort_by_cached_key(|ranked| Reverse((ranked.candidates.len(), written.tables.contains_key(*ranked))));
    let mut rows = 0;
    let fits = |ranked: &&RowInputs| {
        rows += 1 << ranked.rows_log2;
        rows <= MAX_ROWS_IN_USE
    };
    all.into_iter().take_while(fits).collect()
}

#[cfg(test)]
mod tests {
    use skep_ebpf_common::{Address, TaskFlags};

    use super::*;

    #[test]
    fn forgetting_an_empty_list_keeps_the_list_at_its_base() {
        let tasks = [TaskValue {
            task_hash: 1,
            address: Address::default(),
            node: 1,
            flags: TaskFlags::empty(),
            since: 0,
            until: TaskValue::CURRENT,
        }];
        let mut slots = SlotAllocator::new(ArrayContents::default(), std::iter::empty(), &[]);
        let Some(Slot::New(base)) = slots.list(&tasks) else {
            panic!("the list got no new slot");
        };
        slots.forget_list(base, 0);
        assert_eq!(slots.list(&tasks), Some(Slot::Existing(base)));
        slots.forget_list(base, 1);
        assert!(slots.written.lists().is_empty());
    }
}
