//! Compares the actual and the desired contents of an eBPF map, and lists the entries to write and to remove.

use std::collections::BTreeMap;

/// Entries to write (missing or different) and keys to remove.
pub fn diff<K: Ord + Copy, V: PartialEq + Copy>(
    actual: &BTreeMap<K, V>,
    desired: &BTreeMap<K, V>,
) -> (Vec<(K, V)>, Vec<K>) {
    let mut written = Vec::new();
    let mut removed = Vec::new();
    // Both maps are sorted, so one pass over them replaces a lookup for each entry.
    let mut actual = actual.iter().peekable();
    for (key, value) in desired {
        while let Some((old, _)) = actual.next_if(|(old, _)| *old < key) {
            removed.push(*old);
        }
        let old = actual.next_if(|(old, _)| *old == key);
        if old.is_none_or(|(_, old)| old != value) {
            written.push((*key, *value));
        }
    }
    removed.extend(actual.map(|(old, _)| *old));
    (written, removed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn applying_diff_yields_desired_state(actual: BTreeMap<u8, u8>, desired: BTreeMap<u8, u8>) {
            let (written, removed) = diff(&actual, &desired);
            let mut result = actual.clone();
            result.extend(written);
            for key in removed {
                result.remove(&key);
            }
            prop_assert_eq!(result, desired);
        }

        #[test]
        fn diff_of_equal_maps_is_empty(actual: BTreeMap<u8, u8>) {
            let (written, removed) = diff(&actual, &actual);
            prop_assert!(written.is_empty() && removed.is_empty());
        }
    }
}
