//! The keys that nodes sign their probes with, as the managers send them. When a key is replaced:
//! `swarm/src/core/probe_key.rs`.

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
