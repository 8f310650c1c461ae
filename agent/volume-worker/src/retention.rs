//! Decides which backups are removed. Days, weeks and months are in UTC, and count only if they contain a
//! backup. So a volume that gets no new backups keeps its old ones.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use skep_storage::backups::Backup;

const DAY: i64 = 24 * 3600 * 1_000_000_000;
/// All backups younger than this are kept, so that a backup from before a risky change survives the next
/// nightly backup.
const KEEP_WITHIN: i64 = 2 * DAY;

/// Maps a time to the number of its day, week or month.
type Period = fn(i64) -> i64;

/// How many daily, weekly and monthly backups are kept. The last backup of each day, week or month is the one
/// that is kept. The `+ 3` makes weeks begin on Monday, because day 0 (1 January 1970) was a Thursday.
const RETENTION_POLICY: [(usize, Period); 3] = [
    (7, |at| at.div_euclid(DAY)),
    (4, |at| (at.div_euclid(DAY) + 3).div_euclid(7)),
    (12, month),
];

fn month(at: i64) -> i64 {
    let date = TimeZone::UTC.to_datetime(Timestamp::from_nanosecond(at.into()).unwrap_or_default());
    i64::from(date.year()) * 12 + i64::from(date.month())
}

/// Returns the backups of `swarm` that have expired. A backup expires only if none of its volumes needs it
/// under the retention policy. `now` is in nanoseconds since 1970.
pub fn expired<'a>(backups: &'a [Backup], swarm: &str, now: i64) -> Vec<&'a Backup> {
    let mut old: Vec<&Backup> = backups.iter().filter(|backup| backup.swarm == swarm).collect();
    // Ignore backups with a future timestamp, so that they do not make real ones expire.
    old.retain(|backup| backup.at <= now);
    old.sort_by_key(|backup| std::cmp::Reverse(backup.at));
    let mut histories: BTreeMap<(&str, &str), Vec<&Backup>> = BTreeMap::new();
    for backup in &old {
        for name in &backup.volumes {
            let identity = backup.identities.iter().find(|identity| identity.name == *name);
            let id = identity.map_or("", |identity| &identity.id);
            histories.entry((name, id)).or_default().push(backup);
        }
    }
    let mut retained = BTreeSet::new();
    for history in histories.values() {
        for (count, period) in RETENTION_POLICY {
            let mut latest = history.clone();
            latest.dedup_by_key(|backup| period(backup.at));
            retained.extend(latest.into_iter().take(count).map(|backup| &backup.id));
        }
    }
    old.retain(|backup| !retained.contains(&backup.id) && backup.at < now - KEEP_WITHIN);
    old
}

#[cfg(test)]
mod tests {

    use skep_storage::backups::Identity;

    use super::*;

    /// Saturday, 26 December 2026, at noon.
    const NOW: i64 = 20_813 * DAY + DAY / 2;

    fn backup(hours_ago: i64, volumes: &[&str]) -> Backup {
        Backup {
            id: format!("{hours_ago}{volumes:?}"),
            at: NOW - hours_ago * DAY / 24,
            volumes: volumes.iter().map(|name| name.to_string()).collect(),
            swarm: "ours".to_string(),
            ..Backup::default()
        }
    }

    fn kept_days(backups: &[Backup]) -> Vec<i64> {
        let gone = expired(backups, "ours", NOW);
        let kept = backups.iter().filter(|backup| !gone.contains(backup));
        kept.map(|backup| (NOW - backup.at) / DAY).collect()
    }

    #[test]
    fn seven_days_four_weeks_and_twelve_months_are_kept() {
        let daily: Vec<_> = (0..500).map(|days| backup(days * 24, &["db"])).collect();
        let months = [26, 56, 87, 117, 148, 179, 209, 240, 270, 301, 329];
        assert_eq!(
            kept_days(&daily),
            [&[0, 1, 2, 3, 4, 5, 6, 13, 20][..], &months].concat()
        );
    }

    #[test]
    fn recent_backups_and_those_of_others_are_kept() {
        let mut all = [0, 1, 72, 73, 74, 75, 76, -9000].map(|hours| backup(hours, &["db"]));
        all[4].swarm = "theirs".to_string();
        all[5].volumes.push("removed".to_string());
        all[6].identities.push(Identity {
            name: "db".to_string(),
            id: "another volume of that name".to_string(),
            ..Identity::default()
        });
        assert_eq!(expired(&all, "ours", NOW), [&all[3]]);
    }
}
