//! Creates, lists, restores and tests backups. Selects the backup for a given time, and describes
//! what a restore will do.

use anyhow::{Context, ensure};
use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use skep_client::prompt::confirm;
use skep_host::{say, say_error};
use skep_model::{SECOND, VolumeJobKind};
use skep_orchestrator::duration_format::format_age;
use skep_storage::backups::Backup;
use skep_volume::api::requests::{FindRecoveryPoint, ListBackups, Locate, VolumeLocation};

use super::jobs::{self, DataSource, request};
use crate::commands::stats::format_bytes;
use crate::commands::tables::render_table;

/// How far a backup's timestamp may be ahead of this host's clock, in seconds.
const MAX_CLOCK_SKEW_S: i64 = 300;

#[derive(Debug, clap::Args)]
pub struct VolumeSelector {
    /// The name of a volume, or a directory listed in the label skep.volume.bind-mounts
    volume: String,
    /// The volume's node; needed if several nodes have a volume of that name, or if no task uses it
    #[arg(long)]
    node: Option<String>,
    /// Start the job, and do not wait for it
    #[arg(short, long)]
    detach: bool,
}

#[derive(Debug, clap::Args)]
pub struct BackupSelector {
    /// Use the last recovery point or backup up to this time, such as 2026-12-23T14:05. Without an offset,
    /// the time is in this host's zone [default: the newest backup]
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Use the backup with this id, even if another node made it
    #[arg(long, value_name = "ID", conflicts_with = "at")]
    backup: Option<String>,
}

impl VolumeSelector {
    pub fn volume(&self) -> &str {
        self.volume.trim_end_matches('/')
    }

    async fn locate(&self) -> anyhow::Result<VolumeLocation> {
        request(Locate {
            volume: self.volume().to_string(),
            node: self.node.clone(),
        })
        .await
    }
}

pub async fn save(selector: VolumeSelector) -> anyhow::Result<()> {
    jobs::run(
        VolumeJobKind::Backup,
        Some(&selector.locate().await?),
        DataSource::default(),
        selector.detach,
    )
    .await
}

/// The backups of one volume, or all of them.
pub async fn fetch_all(volume: Option<&str>) -> anyhow::Result<Vec<Backup>> {
    say_error!("reading the repository");
    let mut backups = request(ListBackups).await?;
    let volume = volume.map(|volume| volume.trim_end_matches('/'));
    backups.retain(|backup| volume.is_none_or(|volume| backup.volumes.iter().any(|name| name == volume)));
    Ok(backups)
}

pub fn format_backups(backups: Vec<Backup>) -> String {
    let rows = backups.into_iter().map(|backup| {
        let id = backup.short_id().to_string();
        let volumes = backup.volumes.join(", ");
        [
            id,
            format_local_time(backup.at),
            since(backup.at),
            backup.node,
            volumes,
            format_bytes(backup.bytes),
            format_bytes(backup.added_bytes),
        ]
    });
    render_table(&["ID", "TIME", "AGE", "NODE", "VOLUMES", "SIZE", "ADDED"], rows)
        .unwrap_or_else(|| "there is no such backup".to_string())
}

/// The backup whose id begins with this text.
pub fn find_by_id<'a>(backups: &'a [Backup], id: &str) -> anyhow::Result<Option<&'a Backup>> {
    let mut found = backups.iter().filter(|backup| backup.id.starts_with(id));
    let first = found.next();
    ensure!(
        found.next().is_none(),
        "the ids of several backups begin with {id:?}"
    );
    Ok(first)
}

/// Returns the backups of the volume `id`, oldest first. Backups with a future timestamp are omitted.
///
/// Backups from another swarm are included only if they are older than this swarm's first backup of the
/// volume. This rule excludes backups from a copy of the swarm that was restored only as a test.
pub fn for_volume<'a>(oldest_first: &'a [Backup], id: &str, swarm: &str) -> Vec<&'a Backup> {
    let limit = (Timestamp::now().as_second() + MAX_CLOCK_SKEW_S) * SECOND;
    let mut matching: Vec<&Backup> = oldest_first
        .iter()
        .filter(|backup| backup.contains_volume(id) && backup.at <= limit)
        .collect();
    let since = matching
        .iter()
        .find(|backup| backup.swarm == swarm)
        .map_or(i64::MAX, |backup| backup.at);
    matching.retain(|backup| backup.swarm == swarm || backup.at < since);
    matching
}

pub fn show(backup: &Backup, own_swarm: &str) {
    let id = backup.short_id();
    let when = format_local_time(backup.at);
    let old = since(backup.at);
    let swarm = if backup.swarm == own_swarm {
        ""
    } else {
        " in another swarm"
    };
    say!(
        "Backup {id} of {when} ({old} old, {}) was created on {}{swarm}.",
        format_bytes(backup.bytes),
        backup.node
    );
}

/// Finds and prints the backup that the user selected. The returned location lists only the volumes that are
/// in the backup.
async fn find(
    selector: &VolumeSelector,
    choice: &BackupSelector,
) -> anyhow::Result<(VolumeLocation, DataSource)> {
    let at = choice
        .at
        .as_deref()
        .map(|text| parse_time(text, &TimeZone::system()))
        .transpose()?;
    let volume = selector.volume();
    let mut location = selector.locate().await?;
    let backups = fetch_all(Some(volume)).await?;
    let found = match &choice.backup {
        Some(id) => find_by_id(&backups, id)?,
        None => nearest(for_volume(&backups, &location.id, &location.swarm), at),
    };
    let backup = found.with_context(|| {
        format!(
            "{volume} on {} has no such backup. 'skep volume backup ls' also lists those of other volumes of that name: choose one with --backup",
            location.node
        )
    })?;
    show(backup, &location.swarm);
    ensure!(
        at.is_none_or(|at| backup.at <= at),
        "that is the oldest backup, and it is newer than the time that you gave. To use it, choose it with --backup"
    );
    location.volumes.retain(|volume| backup.volumes.contains(volume));
    Ok((
        location,
        DataSource {
            backup: backup.id.clone(),
            backup_at: backup.at,
            recovery_point: None,
        },
    ))
}

/// Selects the last backup at or before `at`, because users give a time at which the data was still good. If
/// all backups are newer, selects the oldest.
fn nearest(oldest_first: Vec<&Backup>, at: Option<i64>) -> Option<&Backup> {
    let before = oldest_first
        .iter()
        .rfind(|backup| at.is_none_or(|at| backup.at <= at));
    before.or(oldest_first.first()).copied()
}

/// Parses a time into Unix nanoseconds. Returns the last nanosecond of the given second, or of the given day
/// if the text has only a date.
pub fn parse_time(text: &str, zone: &TimeZone) -> anyhow::Result<i64> {
    let civil = match is_date(text) {
        true => text.parse::<Date>().map(|date| date.at(23, 59, 59, 0)),
        false => text.parse::<DateTime>(),
    };
    // The parser of a civil time ignores a time zone in brackets.
    let civil = civil.ok().filter(|_| !text.contains('['));
    let time = text
        .parse::<Timestamp>()
        .ok()
        .or_else(|| zone.to_timestamp(civil?).ok());
    let nanos = time.and_then(|time| time.as_second().checked_mul(SECOND)?.checked_add(SECOND - 1));
    nanos.with_context(|| format!("{text:?} is not a time such as 2026-12-23T14:05"))
}

/// Whether the text has no time of day. The parser of dates accepts one, and ignores it.
fn is_date(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-')
}

/// The time since a timestamp in nanoseconds.
pub fn since(at: i64) -> String {
    format_age(Timestamp::now().as_second() - at / SECOND)
}

pub fn format_local_time(nanos: i64) -> String {
    let time = Timestamp::from_nanosecond(nanos.into()).unwrap_or_default();
    time.to_zoned_datetime(TimeZone::system())
        .strftime("%Y-%m-%dT%H:%M:%S%:z")
        .to_string()
}

/// Finds and prints the recovery point (a snapshot on the standby node) that `--at` selects.
async fn find_recovery_point(
    selector: &VolumeSelector,
    choice: &BackupSelector,
) -> anyhow::Result<Option<(VolumeLocation, DataSource)>> {
    let Some(text) = &choice.at else { return Ok(None) };
    let at = parse_time(text, &TimeZone::system())?;
    let mut location = selector.locate().await?;
    let node_id = location.node_id.clone();
    let volume = selector.volume().to_string();
    let Some(found) = request(FindRecoveryPoint { node_id, volume, at }).await? else {
        return Ok(None);
    };
    say!(
        "The standby on {} has the data of {} ({} old).",
        found.standby,
        format_local_time(found.known_at),
        since(found.known_at)
    );
    location.volumes = found.volumes;
    let source = DataSource {
        recovery_point: Some(found.recovery_point),
        ..DataSource::default()
    };
    Ok(Some((location, source)))
}

/// Rejects a time in the future. It would select the newest data, which contains the very mistake that the
/// user wants to undo.
fn ensure_not_future(text: &str, zone: &TimeZone, now: Timestamp) -> anyhow::Result<()> {
    // Allow today's date. A date without a time means the end of that day, which is up to 24 hours in the
    // future.
    let slack = if is_date(text) { 24 * 3600 } else { 60 };
    let clock = now
        .to_zoned_datetime(zone.clone())
        .strftime("%Y-%m-%dT%H:%M:%S%:z")
        .to_string();
    ensure!(
        parse_time(text, zone)? / SECOND < now.as_second() + slack,
        "{text} is in the future: this host's time is {clock}"
    );
    Ok(())
}

pub async fn restore(
    selector: VolumeSelector,
    choice: BackupSelector,
    only: bool,
    yes: bool,
) -> anyhow::Result<()> {
    if let Some(text) = &choice.at {
        ensure_not_future(text, &TimeZone::system(), Timestamp::now())?;
    }
    let (mut location, source) = match find_recovery_point(&selector, &choice).await? {
        Some(found) => found,
        None => find(&selector, &choice).await?,
    };
    location
        .volumes
        .retain(|volume| !only || volume == selector.volume());
    say!(
        "It replaces the data of {} on {}.",
        location.volumes.join(", "),
        location.node
    );
    if !location.services.is_empty() {
        let services = Vec::from_iter(location.services.iter().cloned()).join(", ");
        say!("When the data has been fetched, these services stop there and start again: {services}");
    }
    say!(
        "The present data is kept on {} under a new name, until you remove it.",
        location.node
    );
    confirm(yes, "Restore this data?")?;
    jobs::run(VolumeJobKind::Restore, Some(&location), source, selector.detach).await
}

pub async fn test(selector: VolumeSelector, choice: BackupSelector) -> anyhow::Result<()> {
    let (location, source) = find(&selector, &choice).await?;
    jobs::run(VolumeJobKind::Test, Some(&location), source, selector.detach).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_latest_backup_before_time() {
        let zone = TimeZone::fixed(jiff::tz::offset(1));
        let parse = |text: &str| parse_time(text, &zone).unwrap();
        let backups = ["2026-12-22T03:00Z", "2026-12-23T03:00Z", "2026-12-23T13:06Z"].map(|text| Backup {
            at: parse(text),
            ..Backup::default()
        });
        let chosen = |text: Option<&str>| {
            let found = nearest(backups.iter().collect(), text.map(parse));
            backups.iter().position(|backup| Some(backup) == found).unwrap()
        };
        let times = [
            None,
            Some("2026-12-23T14:05"),
            Some("2026-12-23T14:06"),
            Some("2026-12-23"),
            Some("2020-01-01"),
        ];
        assert_eq!(times.map(chosen), [2, 1, 2, 2, 0]);
        assert!(parse_time("yesterday", &zone).is_err());
    }

    #[test]
    fn a_time_of_day_is_never_the_end_of_the_day() {
        let zone = TimeZone::fixed(jiff::tz::offset(1));
        let parse = |text: &str| parse_time(text, &zone).ok();
        let expected = parse("2026-12-23T13:00:00Z").unwrap();
        for text in [
            "2026-12-23T14",
            "2026-12-23 14",
            "2026-12-23T1400",
            "20261223T140000",
            "20261223T1300Z",
        ] {
            assert_eq!(parse(text), Some(expected), "{text}");
        }
        assert_eq!(parse("20261223").unwrap(), parse("2026-12-23T23:59:59").unwrap());
        for text in [
            "2026-12-23T14:00[Asia/Tokyo]",
            "2026-12-23[Asia/Tokyo]",
            "2026-12-23-14",
            "2026122314",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn ignores_drill_and_forged_backups() {
        let backups = [
            ("lost", "db", 1),
            ("own", "db", 2),
            ("own", "other", 3),
            ("drill", "db", 4),
            ("own", "db", i64::MAX),
        ];
        let backups = backups.map(|(swarm, id, at)| Backup {
            at,
            swarm: swarm.to_string(),
            identities: vec![skep_storage::backups::Identity {
                id: id.to_string(),
                ..Default::default()
            }],
            ..Backup::default()
        });
        assert_eq!(for_volume(&backups, "db", "own"), [&backups[0], &backups[1]]);
    }

    #[test]
    fn a_time_in_the_future_is_refused() {
        let zone = TimeZone::fixed(jiff::tz::offset(1));
        let now = "2026-12-23T13:00Z".parse().unwrap();
        let times = [
            "2026-12-23T14:00",
            "2026-12-23",
            "2026-12-23T14:00Z",
            "2026-12-24",
        ];
        assert_eq!(
            times.map(|text| ensure_not_future(text, &zone, now).is_ok()),
            [true, true, false, false]
        );
    }
}
