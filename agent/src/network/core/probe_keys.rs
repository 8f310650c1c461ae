//! Reads the keys that sign probes from the managers' items. `swarm/src/core/probe_key.rs` decides when a key is replaced.

use skep_swarm::model::Items;

use skep_probe::Keys;

/// The key to sign with, and the second key that is also accepted during a change of keys.
pub fn probe_keys(items: &Items) -> Keys {
    let Some(swarm) = &items.swarm else {
        return Keys::default();
    };
    let keys = [&swarm.probe_key, &swarm.other_probe_key];
    // A key that is absent has no bytes, and is skipped.
    Keys::new(keys.into_iter().filter_map(|key| key.as_slice().try_into().ok()))
}
