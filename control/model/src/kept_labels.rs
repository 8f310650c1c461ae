//! Labels that survive deployments. `skep migrate` and Skep's advice set labels that a service's stack file
//! does not have, so the next deployment would remove them. A second label, with the suffix `.keep`, prevents
//! that.

use crate::{Labels, allow_list};

/// If this label is true, an update that omits `skep.volume.affinity` keeps it.
pub const KEEP_AFFINITY_LABEL: &str = "skep.volume.affinity.keep";
/// If this label is true, an update that omits `skep.volume.shared` keeps it.
pub const KEEP_SHARED_LABEL: &str = "skep.volume.shared.keep";

/// Copies each kept label, and its keep label, from a service's `old` labels to the `new` labels of an
/// update. Copies neither if `new` has one of the two.
pub fn carry_over(old: &Labels, new: &mut Labels) {
    for keep_key in [allow_list::KEEP_LABEL, KEEP_AFFINITY_LABEL, KEEP_SHARED_LABEL] {
        let key = keep_key.trim_end_matches(".keep");
        let keys = [key, keep_key];
        let should_keep = old.get(keep_key).is_some_and(|keep| keep == "true") && old.contains_key(key);
        if should_keep && !keys.iter().any(|key| new.contains_key(*key)) {
            let carried = old.iter().filter(|(key, _)| keys.contains(&key.as_str()));
            new.extend(carried.map(|(key, value)| (key.clone(), value.clone())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        let pairs = pairs.iter();
        pairs
            .map(|(key, value)| (key.to_string(), value.to_string()))
            .collect()
    }

    #[test]
    fn only_an_update_without_both_labels_keeps_them() {
        let updated = |old: &Labels, mut new: Labels| {
            carry_over(old, &mut new);
            new
        };
        for (key, keep_key) in [
            (allow_list::LABEL, allow_list::KEEP_LABEL),
            ("skep.volume.affinity", KEEP_AFFINITY_LABEL),
            ("skep.volume.shared", KEEP_SHARED_LABEL),
        ] {
            let kept = labels(&[(key, "old"), (keep_key, "true")]);
            assert_eq!(updated(&kept, Labels::new()), kept);
            assert_eq!(updated(&labels(&[(key, "old")]), Labels::new()), Labels::new());
            for new in [labels(&[(key, "new")]), labels(&[(keep_key, "true")])] {
                assert_eq!(updated(&kept, new.clone()), new);
            }
        }
    }
}
