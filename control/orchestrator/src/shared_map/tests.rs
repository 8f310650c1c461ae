//! Compares the shared map with a `BTreeMap`, and counts the work of a comparison.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;

/// Many keys share a prefix.
impl Key for u16 {
    fn prefix(&self) -> Prefix {
        (u64::from(*self / 20), 0)
    }
}

/// Each step inserts or removes a run of keys, so that branches are split, merged and emptied.
fn steps() -> impl Strategy<Value = Vec<(bool, u16, u16)>> {
    proptest::collection::vec((any::<bool>(), 0..400_u16, 1..120_u16), 1..20)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn matches_btree_map_and_isolates_clones(steps in steps()) {
        let mut map = SharedMap::default();
        let mut model = BTreeMap::new();
        for (number, (inserts, first, count)) in steps.into_iter().enumerate() {
            let copy = map.clone();
            let before = model.clone();
            for key in first..first + count {
                let value = Arc::new(number);
                match inserts {
                    true => prop_assert_eq!(map.insert(key, value.clone()), model.insert(key, value)),
                    false => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                }
            }
            prop_assert!(map.iter().eq(&model) && copy.iter().eq(&before));
            prop_assert_eq!((map.len(), map.get(&count)), (model.len(), model.get(&count)));
            prop_assert!(map.iter_from(|key| *key < first).eq(model.range(first..)));
            let keys: BTreeSet<&u16> = before.keys().chain(model.keys()).collect();
            let pairs = keys.into_iter().map(|key| (key, before.get(key), model.get(key)));
            prop_assert!(copy.changes_to(&map).eq(pairs.filter(|(_, old, new)| old != new)));
        }
    }
}

#[test]
fn a_comparison_visits_only_the_branches_that_changed() {
    let old: SharedMap<u16, Arc<()>> = (0..20_000).map(|key| (2 * key, Arc::new(()))).collect();
    let mut new = old.clone();
    for key in 1000..1100 {
        new.insert(2 * key + 1, Arc::new(()));
        new.remove(&(20_000 + 2 * key));
    }
    VISITS.set(0);
    SKIPS.set(0);
    assert_eq!(old.changes_to(&new).count(), 200);
    let work = VISITS.get() + SKIPS.get();
    assert!(work < 1000, "{work} steps");
}

#[test]
fn string_keys_of_any_length_work() {
    let texts = [
        "",
        "\0",
        "a",
        "a\0",
        "ab",
        "sixteen-bytes-16",
        "sixteen-bytes-16a",
        "sixteen-bytes-16b",
        "ä",
    ];
    let mut map: SharedMap<String, usize> = texts.iter().rev().map(|text| (text.to_string(), 0)).collect();
    let copy = map.clone();
    for text in texts {
        *map.get_mut(text).unwrap() += text.len();
    }
    map.values_mut().for_each(|value| *value += 1);
    assert!(map.keys().eq(texts) && map.iter().all(|(text, value)| *value == text.len() + 1));
    assert!(copy.values().all(|value| *value == 0));
    assert_eq!(map.get_mut("b"), None);
}
