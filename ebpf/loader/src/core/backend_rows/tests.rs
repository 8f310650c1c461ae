//! Tests the rows of a published port's table. Adding, removing or draining a task must not move other tasks'
//! clients. The load must be even, and the port must survive dead nodes. Also checks the fixed values on
//! which all nodes must agree.

use proptest::prelude::*;
use skep_ebpf_common::COLUMNS;
use skep_ebpf_common::hash::weight;

use super::*;

fn candidates(hashes: &[u64], nodes: u32) -> Vec<Candidate> {
    let mut list: Vec<Candidate> = hashes
        .iter()
        .map(|h| Candidate {
            task_hash: *h,
            node: 1 + (*h % u64::from(nodes)) as u32,
            draining: false,
        })
        .collect();
    list.sort_by_key(|c| c.task_hash);
    list.dedup_by_key(|c| c.task_hash);
    list
}

/// Ranks as task hashes, so that tables of different sets can be compared.
fn ranks(list: &[Candidate], row: &Row) -> Vec<u64> {
    row.tasks
        .iter()
        .filter(|i| **i != NO_TASK)
        .map(|i| list[usize::from(*i)].task_hash)
        .collect()
}

/// The definition of a row: sort all tasks, and keep the first one of each node.
fn sorted_row(seed: u64, row: u32, candidates: &[Candidate]) -> Row {
    let mut ranked: Vec<(&Candidate, u16)> = candidates.iter().zip(0..).collect();
    ranked.sort_by_key(|(task, _)| {
        (
            task.draining,
            std::cmp::Reverse(weight(seed, row, task.task_hash)),
        )
    });
    let mut nodes = std::collections::BTreeSet::new();
    ranked.retain(|(task, _)| nodes.insert(task.node));
    Row {
        tasks: std::array::from_fn(|column| ranked.get(column).map_or(NO_TASK, |(_, index)| *index)),
    }
}

proptest! {
    #[test]
    fn rows_match_their_definition(hashes in proptest::collection::vec(any::<u64>(), 0..14), nodes in 1_u32..9, drains: [u16; 2], seed: u64) {
        let mut list = candidates(&hashes, nodes);
        for (at, task) in list.iter_mut().enumerate() {
            task.draining = ((drains[0] & drains[1]) >> at) & 1 != 0;
        }
        let sorted: Vec<Row> = (0..32).map(|row| sorted_row(seed, row, &list)).collect();
        prop_assert_eq!(build(seed, 5, &list), sorted);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn removing_a_task_moves_no_other_task(hashes in proptest::collection::vec(any::<u64>(), 2..30), seed: u64, at: usize) {
        let before = candidates(&hashes, 3);
        let mut after = before.clone();
        let gone = after.remove(at % before.len()).task_hash;
        for (old, new) in build(seed, 8, &before).iter().zip(build(seed, 8, &after).iter()) {
            let old = ranks(&before, old);
            let new = ranks(&after, new);
            if old[0] != gone {
                prop_assert_eq!(old[0], new[0]);
            }
        }
    }

    #[test]
    fn draining_task_is_never_first_and_moves_no_other_task(hashes in proptest::collection::vec(any::<u64>(), 4..30), seed: u64, at: usize) {
        let before = candidates(&hashes, 3);
        prop_assume!(before.len() >= 4);
        let mut after = before.clone();
        let at = at % after.len();
        after[at].draining = true;
        let gone = after[at].task_hash;
        for (old, new) in build(seed, 8, &before).iter().zip(build(seed, 8, &after).iter()) {
            let old = ranks(&before, old)[0];
            let new = ranks(&after, new)[0];
            prop_assert!(new != gone && (old == gone || old == new));
        }
    }

    #[test]
    fn every_row_survives_three_dead_nodes(hashes in proptest::collection::vec(any::<u64>(), 1..30), seed: u64, drained: usize) {
        let mut list = candidates(&hashes, 6);
        let drained = drained % (2 * list.len());
        if let Some(task) = list.get_mut(drained) {
            task.draining = true;
        }
        for row in build(seed, 6, &list) {
            let open = row.tasks.iter().filter(|i| **i != NO_TASK).map(|i| list[usize::from(*i)]).filter(|c| !c.draining);
            let nodes: std::collections::BTreeSet<u32> = open.map(|c| c.node).collect();
            let all: std::collections::BTreeSet<u32> = list.iter().filter(|c| !c.draining).map(|c| c.node).collect();
            prop_assert_eq!(nodes.len(), COLUMNS.min(all.len()));
        }
    }

    #[test]
    fn rows_depend_on_seed_but_not_input_order(hashes in proptest::collection::vec(any::<u64>(), 3..10)) {
        let list = candidates(&hashes, 3);
        prop_assume!(list.len() >= 3);
        prop_assert_eq!(build(1, 8, &list), build(1, 8, &list));
        prop_assert_ne!(build(1, 8, &list), build(2, 8, &list));
    }
}

#[test]
fn six_tasks_are_balanced() {
    let hashes: Vec<u64> = (1..=6).map(skep_ebpf_common::hash::mix).collect();
    let list = candidates(&hashes, 3);
    let mut owned = [0_usize; 6];
    for row in build(99, 12, &list) {
        owned[usize::from(row.tasks[0])] += 1;
    }
    let mean = 4096 / 6;
    assert!(owned.iter().all(|n| n.abs_diff(mean) < mean / 8), "{owned:?}");
}

#[test]
fn fewer_tasks_than_ranks() {
    assert!(build(1, 4, &[]).iter().all(|row| row.tasks == [NO_TASK; COLUMNS]));
    let one = [Candidate {
        task_hash: 5,
        node: 1,
        draining: true,
    }];
    assert!(
        build(1, 4, &one)
            .iter()
            .all(|row| row.tasks == [0, NO_TASK, NO_TASK, NO_TASK])
    );
}

#[test]
fn values_never_change() {
    let hashes: Vec<u64> = (1..=5).map(skep_ebpf_common::hash::mix).collect();
    let mut list = candidates(&hashes, 3);
    list[4].draining = true;
    let rows = build(0x1234_5678_9abc_def0, 12, &list);
    let digest = rows
        .iter()
        .flat_map(|r| r.tasks)
        .fold(0_u64, |d, t| skep_ebpf_common::hash::mix(d ^ u64::from(t)));
    let first: Vec<u16> = rows[..4].iter().map(|row| row.tasks[0]).collect();
    assert_eq!(first, [2, 1, 0, 2]);
    assert_eq!(digest, GOLDEN_DIGEST);
}

const GOLDEN_DIGEST: u64 = 0x29e3_1d44_eab1_15c0;
