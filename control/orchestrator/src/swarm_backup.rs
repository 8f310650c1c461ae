//! Decides when the swarm's own state goes to the backup repository, and which of those files stay.
//! `agent/volume/src/backups/swarm_state.rs` uploads them.
//!
//! The status is a label of the secret that holds the backup key, so a new key needs a new confirmation.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use prost::Message;
use serde::{Deserialize, Serialize};
use skep_model::*;

use crate::backup_file::KEY_SECRET;
use crate::state::ClusterState;

const STATUS_LABEL: &str = "skep.backup.status";
const DAY: Nanos = 24 * 3600 * SECOND;
/// The age at which a backup is repeated although nothing has changed.
pub const INTERVAL: Nanos = DAY;
const KEPT_NEWEST: usize = 10;
const KEPT_DAYS: usize = 14;

/// Exists once a user has confirmed the backup key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub confirmed_at: Timestamp,
    /// The time of the last backup, or 0.
    pub saved_at: Timestamp,
    /// Why the last attempt failed.
    pub error: String,
}

fn key_secret(state: &ClusterState) -> Option<&SecretOrConfig> {
    let mut secrets = state.secrets.values().map(|secret| &**secret);
    secrets.find(|secret| secret.spec.name == KEY_SECRET)
}

impl Status {
    pub fn read(state: &ClusterState) -> Option<Status> {
        serde_json::from_str(key_secret(state)?.spec.labels.get(STATUS_LABEL)?).ok()
    }

    /// Returns the change that stores this status, or `None` if the swarm has no backup key.
    pub fn store(&self, state: &ClusterState) -> Option<Change> {
        let secret = key_secret(state)?;
        let mut labels = secret.spec.labels.clone();
        labels.insert(STATUS_LABEL.to_string(), serde_json::json!(self).to_string());
        Some(Change::UpdateSecretOrConfig(UpdateSecretOrConfig {
            kind: SecretOrConfigKind::Secret.into(),
            id: secret.id.clone(),
            version: secret.meta.version,
            spec: SecretOrConfigSpec {
                name: KEY_SECRET.to_string(),
                labels,
                ..SecretOrConfigSpec::default()
            },
        }))
    }
}

/// Hashes what a restore would miss: what users have declared, and where the volumes are. Tasks and reports do not
/// count, because they change all the time. The result is valid only within one process.
pub fn fingerprint(state: &ClusterState) -> u64 {
    let hasher = &mut DefaultHasher::new();
    state
        .cluster
        .as_ref()
        .map(|cluster| cluster.meta.version)
        .hash(hasher);
    (state
        .backup_repository
        .as_ref()
        .map(|repository| repository.config.encode_to_vec()))
    .hash(hasher);
    for service in state.services.values() {
        (&service.id, service.spec.encode_to_vec()).hash(hasher);
    }
    for node in state.nodes.values() {
        (&node.id, &node.address, node.spec.encode_to_vec()).hash(hasher);
    }
    for network in state.networks.values() {
        (&network.id, network.spec.encode_to_vec()).hash(hasher);
    }
    for object in state.secrets.values().chain(state.configs.values()) {
        (
            &object.id,
            (object.spec.name != KEY_SECRET).then_some(object.meta.version),
        )
            .hash(hasher);
    }
    for volume in state.volumes.values() {
        (
            &volume.id,
            &volume.node_id,
            volume.generation,
            &volume.users,
            volume.is_established,
        )
            .hash(hasher);
    }
    state.directory_pins.keys().for_each(|id| id.hash(hasher));
    state.floating_ips.keys().for_each(|id| id.hash(hasher));
    state
        .deny_list
        .values()
        .for_each(|shard| shard.encode_to_vec().hash(hasher));
    hasher.finish()
}

/// Returns the times of the backups to remove. The newest ones stay, and the last one of each recent day that has
/// any. Backups after `now` stay and do not count, because a wrong clock must not displace the good ones.
pub fn outdated(times: &BTreeSet<Timestamp>, now: Timestamp) -> Vec<Timestamp> {
    let mut days = BTreeSet::new();
    let newest_first = times.range(..=now).rev().copied().enumerate();
    let outdated = newest_first.filter(|(rank, time)| {
        let is_daily = days.len() < KEPT_DAYS && days.insert(time / DAY);
        *rank >= KEPT_NEWEST && !is_daily
    });
    outdated.map(|(_, time)| time).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_backups_stay_with_one_for_each_recent_day() {
        let hour = DAY / 24;
        let now = 30 * DAY - hour;
        let mut times = BTreeSet::from_iter((0..40 * 24).map(|count| count * hour));
        for time in outdated(&times, now) {
            times.remove(&time);
        }
        let daily = (17..30).map(|day| day * DAY - hour);
        let newest = (0..10).map(|age| now - age * hour);
        let future = (30 * 24..40 * 24).map(|count| count * hour);
        assert_eq!(times, daily.chain(newest).chain(future).collect());
    }
}
