//! Splits lists of ended tasks into packets, and reassembles them. Nodes exchange these lists so that they
//! can stop sending traffic to an ended task before the managers react.

use std::collections::{BTreeMap, BTreeSet};

use super::message::Part;
use super::message::parts::MAX_HASHES;

/// The max number of chunks per list, enough for 7,680 tasks. It bounds the work that one peer can cause on
/// the probe thread.
const MAX_CHUNKS: u16 = 64;

/// The lists of ended tasks of this node and of its peers.
#[derive(Debug, Default)]
pub struct EndedTasks {
    generation: u64,
    own: BTreeSet<u64>,
    others: BTreeMap<u32, ReportedTasks>,
}

#[derive(Debug, Default)]
struct ReportedTasks {
    boot: u64,
    generation: u64,
    chunks: BTreeMap<u16, Vec<u64>>,
    /// The latest complete list.
    complete: BTreeSet<u64>,
}

impl EndedTasks {
    /// Replaces this node's list. Returns whether it has changed.
    pub fn set(&mut self, own: &BTreeSet<u64>) -> bool {
        let changed = self.own != *own;
        if changed {
            self.own.clone_from(own);
            self.generation += 1;
        }
        changed
    }

    /// Splits this node's list into message parts.
    pub fn parts(&self) -> Vec<Part> {
        let hashes: Vec<u64> = self.own.iter().copied().collect();
        let mut lists: Vec<&[u64]> = hashes.chunks(MAX_HASHES).collect();
        if lists.is_empty() {
            lists.push(&[]);
        }
        // Truncate a list that is too long. Other nodes learn of the remaining tasks from the managers.
        let chunks = u16::try_from(lists.len()).unwrap_or(u16::MAX).min(MAX_CHUNKS);
        let chunk = |(hashes, chunk): (&&[u64], u16)| Part::Withdrawn {
            generation: self.generation,
            chunk,
            chunks,
            hashes: hashes.to_vec(),
        };
        lists.iter().zip(0..chunks).map(chunk).collect()
    }

    /// Handles a chunk of a peer's list. Returns whether it completes a changed list. `boot` is the peer's
    /// boot ID.
    pub fn receive(&mut self, from: u32, boot: u64, part: &Part) -> bool {
        let Part::Withdrawn {
            generation,
            chunk,
            chunks,
            hashes,
        } = part
        else {
            return false;
        };
        if *chunk >= *chunks || *chunks > MAX_CHUNKS {
            return false;
        }
        let reported = self.others.entry(from).or_default();
        if (reported.boot, reported.generation) != (boot, *generation) {
            reported.boot = boot;
            reported.generation = *generation;
            reported.chunks.clear();
        }
        reported.chunks.insert(*chunk, hashes.clone());
        let mut complete = BTreeSet::new();
        for chunk in 0..*chunks {
            let Some(hashes) = reported.chunks.get(&chunk) else {
                return false;
            };
            complete.extend(hashes.iter().copied());
        }
        let is_new = complete != reported.complete;
        if is_new {
            reported.complete = complete;
        }
        is_new
    }

    /// Removes the lists of former peers. Returns whether any was removed.
    pub fn retain(&mut self, peers: &BTreeSet<u32>) -> bool {
        let before = self.others.len();
        self.others.retain(|node, _| peers.contains(node));
        self.others.len() != before
    }

    /// The hashes of the tasks that each node reports as ended. Empty lists are omitted.
    pub fn others(&self) -> BTreeMap<u32, BTreeSet<u64>> {
        self.others
            .iter()
            .filter(|(_, reported)| !reported.complete.is_empty())
            .map(|(node, reported)| (*node, reported.complete.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn reported(own: &BTreeSet<u64>) -> EndedTasks {
        let mut sender = EndedTasks::default();
        sender.set(own);
        sender
    }

    #[test]
    fn new_list_or_restart_replaces_previous_list() {
        let mut sender = reported(&BTreeSet::from([1, 2]));
        let mut receiver = EndedTasks::default();
        assert!(receiver.receive(7, 100, &sender.parts()[0]));
        assert!(!receiver.receive(7, 100, &sender.parts()[0]), "nothing new");
        assert_eq!(receiver.others(), BTreeMap::from([(7, BTreeSet::from([1, 2]))]));
        sender.set(&BTreeSet::new());
        assert!(receiver.receive(7, 100, &sender.parts()[0]));
        assert_eq!(receiver.others(), BTreeMap::new());
        assert!(receiver.receive(7, 101, &reported(&BTreeSet::from([3])).parts()[0]));
        assert_eq!(receiver.others(), BTreeMap::from([(7, BTreeSet::from([3]))]));
        assert!(receiver.retain(&BTreeSet::new()));
        assert_eq!(receiver.others(), BTreeMap::new());
    }

    #[test]
    fn a_list_has_a_limited_length() {
        let mut receiver = EndedTasks::default();
        let parts = reported(&(0..10_000).collect()).parts();
        assert_eq!(
            parts.iter().filter(|part| receiver.receive(7, 1, part)).count(),
            1
        );
        assert_eq!(receiver.others()[&7].len(), usize::from(MAX_CHUNKS) * MAX_HASHES);
        for (chunk, chunks) in [(100, 1), (100, u16::MAX)] {
            let generation = 1;
            let hashes = vec![1];
            receiver.receive(
                7,
                1,
                &Part::Withdrawn {
                    generation,
                    chunk,
                    chunks,
                    hashes,
                },
            );
        }
        assert_eq!(receiver.others[&7].chunks.len(), usize::from(MAX_CHUNKS));
    }

    proptest! {
        #[test]
        fn chunks_reassemble_in_any_order(
            own in proptest::collection::btree_set(any::<u64>(), 0..400), order in any::<prop::sample::Index>(),
        ) {
            let mut parts = reported(&own).parts();
            let middle = order.index(parts.len());
            parts.rotate_left(middle);
            let mut receiver = EndedTasks::default();
            let complete = parts.iter().filter(|part| receiver.receive(7, 1, part)).count();
            prop_assert_eq!(complete, usize::from(!own.is_empty()));
            prop_assert_eq!(receiver.others().remove(&7).unwrap_or_default(), own);
        }
    }
}
