//! Builds the warning that users see after `docker swarm init --force-new-cluster`: "this swarm was recreated
//! from the data of one manager". The warning gives the age of that data. `control/api/src/swarm.rs` decides
//! how long `docker info` shows the warning.

use skep_model::{Meta, RestoreInfo, Timestamp};

use crate::duration_format::format_minutes;
use crate::state::ClusterState;

const MINUTE: Timestamp = 60_000_000_000;

/// The time of the latest change to any record, or 0 for an empty state.
pub fn last_modified(state: &ClusterState) -> Timestamp {
    let secrets_and_configs = state.secrets.values().chain(state.configs.values());
    let all = [
        latest(state.cluster.iter().map(|record| &record.meta)),
        latest(state.nodes.values().map(|record| &record.meta)),
        latest(state.services.values().map(|record| &record.meta)),
        latest(state.tasks.values().map(|record| &record.meta)),
        latest(state.networks.values().map(|record| &record.meta)),
        latest(secrets_and_configs.map(|record| &record.meta)),
    ];
    all.into_iter().max().unwrap_or_default()
}

/// Warns users that the swarm was restored from one manager's data, and says how old that data was.
pub fn restore_warning(restored: &RestoreInfo) -> String {
    let minutes = restored.at.saturating_sub(restored.last_change_at).max(0) / MINUTE;
    let age = format_minutes(minutes.unsigned_abs());
    format!(
        "this swarm was recreated from the data of one manager (--force-new-cluster or skep restore). Its newest change was {age} \
         old then: later ones are lost"
    )
}

fn latest<'a>(records: impl Iterator<Item = &'a Meta>) -> Timestamp {
    records.map(|meta| meta.updated_at).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_restore_age_in_two_units() {
        let text = |minutes: i64| {
            restore_warning(&RestoreInfo {
                at: minutes * MINUTE,
                last_change_at: 0,
            })
        };
        for (minutes, age) in [(0, "0 min"), (61, "1 h 1 min"), (1500, "1 d 1 h")] {
            assert!(
                text(minutes).contains(&format!("was {age} old")),
                "{}",
                text(minutes)
            );
        }
    }
}
