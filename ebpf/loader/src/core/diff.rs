//! Compares the actual and the desired contents of an eBPF map, and lists the entries to write and to remove.

use std::collections::BTreeMap;

/// Entries to write (missing or different) and keys to remove.
pub fn diff<K: Ord + Copy, V: PartialEq + Copy>(
    actual: &BTreeMap<K, V>,
    desired: &BTreeMap<K, V>,
) -> (Vec<(K, V)>, Vec<K>) {
    let written = desired
        .iter()
        .filter(|(k, v)| actual.get(k) != Some(v))
        .map(|(k, v)| (*k, *v))
        .collect();
    let removed = actual
        .keys()
        .filter(|k| !desired.contains_key(k))
        .copied()
        .collect();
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
