//! All published ports share large arrays, which hold their task lists and lookup tables. This file finds
//! free space in these arrays.

use std::collections::BTreeSet;

/// The free ranges of an array at the start of a sync. Ranges that the sync frees are not reused before the
/// next sync, because a packet in flight may still read them.
#[derive(Debug)]
pub struct FreeList {
    /// The free ranges, as pairs of length and first slot.
    free: BTreeSet<(u32, u32)>,
}

impl FreeList {
    /// The free ranges of an array of `size` slots. `in_use` has pairs of first slot and length.
    pub fn excluding(size: u32, in_use: &BTreeSet<(u32, u32)>) -> Self {
        let mut free = BTreeSet::new();
        let mut at = 0;
        let in_use = in_use.iter().copied().filter(|(_, length)| *length > 0);
        for (base, length) in in_use.chain([(size, 0)]) {
            if base > at {
                free.insert((base - at, at));
            }
            at = at.max(base + length);
        }
        Self { free }
    }

    /// Allocates `length` consecutive slots, and returns the index of the first one. Uses the smallest gap
    /// that is large enough, so that large gaps are not fragmented.
    pub fn take(&mut self, length: u32) -> Option<u32> {
        if length == 0 {
            return Some(0);
        }
        let (gap, base) = *self.free.range((length, 0)..).next()?;
        self.free.remove(&(gap, base));
        if gap > length {
            self.free.insert((gap - length, base + length));
        }
        Some(base)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn regions_never_overlap_and_every_gap_is_found(lengths in proptest::collection::vec(1_u32..20, 1..40), size in 20_u32..200) {
            let mut used = BTreeSet::new();
            let mut gaps = FreeList::excluding(size, &used);
            for length in lengths {
                let is_free = |base: u32| base + length <= size && used.iter().all(|(b, l)| base + length <= *b || b + l <= base);
                match gaps.take(length) {
                    Some(base) => {
                        prop_assert!(is_free(base));
                        used.insert((base, length));
                    }
                    None => {
                        prop_assert!(!(0..size).any(is_free));
                        used.pop_first();
                        gaps = FreeList::excluding(size, &used);
                    }
                }
            }
        }
    }

    /// Each update of a service moves its list. Many small lists must not end up scattered over the whole
    /// array.
    #[test]
    fn small_list_updates_leave_space_for_large_list() {
        let mut used: Vec<(u32, u32)> = (0..100).map(|number| (number * 3, 3)).collect();
        for update in 0..2000_u32 {
            let length = 1 + update % 5;
            let base = FreeList::excluding(1200, &used.iter().copied().collect()).take(length);
            used[(update * 37 % 100) as usize] = (base.unwrap(), length);
        }
        assert!(
            FreeList::excluding(1200, &used.into_iter().collect())
                .take(600)
                .is_some()
        );
    }
}
