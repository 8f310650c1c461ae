//! Tests when schedules are due. Compares the results with a minute-by-minute search, and checks the days
//! when clocks change.

use std::collections::BTreeSet;

use jiff::tz::TimeZone;
use jiff::{Timestamp as Moment, ZonedDateTime};
use proptest::prelude::*;

use super::*;
use crate::cron_schedule::{DueTimes, Schedule, find_zone};

const MINUTE: Nanos = 60 * SECOND;

fn at(text: &str) -> Timestamp {
    let at: Moment = text.parse().unwrap();
    Timestamp::try_from(at.as_nanosecond()).unwrap()
}

/// The scheduled times between `from` and `until`, formatted in UTC without the year.
fn times(schedule: &str, zone: &str, from: &str, until: &str) -> Vec<String> {
    let schedule = Schedule::parse(schedule, zone).unwrap();
    let mut now = at(from);
    let until = at(until);
    let mut times = Vec::new();
    while let Some(next) = schedule.next(now, now).filter(|next| *next <= until) {
        let text = Moment::from_nanosecond(i128::from(next)).unwrap().to_string();
        times.push(text[5..16].to_string());
        now = next;
    }
    times
}

/// Generates a cron field together with the numbers that it matches.
fn field(low: u8, high: u8) -> impl Strategy<Value = (String, BTreeSet<u8>)> {
    let all = move || (low..=high).collect::<BTreeSet<u8>>();
    let number = low..=high;
    prop_oneof![
        2 => Just(("*".to_string(), all())),
        1 => (2u8..20).prop_map(move |step| {
            (format!("*/{step}"), (low..=high).step_by(step.into()).collect())
        }),
        2 => (number.clone(), number.clone()).prop_map(|(a, b)| {
            let (a, b) = (a.min(b), a.max(b));
            (format!("{a}-{b}"), (a..=b).collect())
        }),
        2 => prop::collection::btree_set(number, 1..4).prop_map(|set| {
            let words: Vec<String> = set.iter().map(ToString::to_string).collect();
            (words.join(","), set)
        }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    /// A schedule is due at exactly the minutes that match its fields.
    #[test]
    fn schedule_matches_brute_force_search(
        (minute, minutes) in field(0, 59),
        (hour, hours) in field(0, 23),
        (day, days) in field(1, 31),
        (weekday, weekdays) in field(0, 6),
        zone in prop::sample::select(vec!["UTC", "Asia/Kolkata", "America/New_York"]),
        start in 0i64..3000,
    ) {
        // All tested days are between April and June, so the clocks in New York do not change during the
        // test.
        let start = at("2027-04-01T00:00:00Z") + start * 40 * MINUTE;
        let schedule = Schedule::parse(&format!("{minute} {hour} {day} * {weekday}"), zone);
        let zone: TimeZone = find_zone(zone).unwrap();
        let fits = |now: Timestamp| {
            let now: ZonedDateTime = Moment::from_nanosecond(i128::from(now)).unwrap().to_zoned_datetime(zone.clone());
            let is = |set: &BTreeSet<u8>, value: i8| set.contains(&u8::try_from(value).unwrap());
            let of_month = is(&days, now.day());
            let of_week = is(&weekdays, now.weekday().to_sunday_zero_offset());
            let any_day = match day == "*" || weekday == "*" {
                true => of_month && of_week,
                false => of_month || of_week,
            };
            is(&minutes, now.minute()) && is(&hours, now.hour()) && any_day
        };
        let schedule = schedule.unwrap();
        let walk = (1..=3 * 24 * 60).map(|n| start + n * MINUTE);
        let found: Vec<Timestamp> = walk.filter(|now| fits(*now)).collect();
        let end = start + 3 * 24 * 60 * MINUTE;
        let mut now = start;
        for tick in &found {
            prop_assert_eq!(schedule.next(start, now), Some(*tick));
            now = *tick;
        }
        prop_assert!(schedule.next(start, now).is_none_or(|next| next > end));
        let due = schedule.due(start, end);
        prop_assert_eq!(due.map(|due| due.newest), found.last().copied());
        let earlier = found.split_last().and_then(|(_, rest)| Some((*rest.first()?, *rest.last()?)));
        prop_assert_eq!(due.and_then(|due| due.earlier), earlier);
    }
}

#[test]
fn nightly_job_runs_once_across_dst_changes() {
    let nights = |schedule: &str, from: &str, until: &str| times(schedule, "Europe/Berlin", from, until);
    // Clocks jump from 02:00 to 03:00, so the 02:30 job runs at 03:00.
    let spring = nights("30 2 * * *", "2027-03-27T12:00:00Z", "2027-03-29T12:00:00Z");
    assert_eq!(spring, ["03-28T01:00", "03-29T00:30"]);
    // Clocks go back from 03:00 to 02:00, and the job runs only at the first 02:30.
    let autumn = nights("30 2 * * *", "2027-10-30T12:00:00Z", "2027-11-01T12:00:00Z");
    assert_eq!(autumn, ["10-31T00:30", "11-01T01:30"]);
    let list = nights("0 2,14 * * *", "2027-10-30T18:00:00Z", "2027-10-31T18:00:00Z");
    assert_eq!(list, ["10-31T00:00", "10-31T13:00"]);
    // A half-hourly job keeps running every half hour.
    let autumn = nights("*/30 * * * *", "2027-10-31T00:00:00Z", "2027-10-31T02:00:00Z");
    assert_eq!(
        autumn,
        ["10-31T00:30", "10-31T01:00", "10-31T01:30", "10-31T02:00"]
    );
    let spring = nights("*/30 * * * *", "2027-03-28T00:30:00Z", "2027-03-28T01:30:00Z");
    assert_eq!(spring, ["03-28T01:00", "03-28T01:30"]);
}

#[test]
fn schedules_of_swarm_cronjob_are_read() {
    let day = |schedule: &str| times(schedule, "", "2027-01-01T00:00:00Z", "2027-01-02T00:00:00Z");
    assert_eq!(day("0 0 12 * * *"), ["01-01T12:00"]);
    assert_eq!(day("@daily"), ["01-02T00:00"]);
    assert_eq!(day("CRON_TZ=Asia/Tokyo 0 6 * * *"), ["01-01T21:00"]);
    assert_eq!(day("TZ=Asia/Tokyo 0 6 * * *"), ["01-01T21:00"]);
    assert_eq!(day("@every 9h30m"), ["01-01T09:30", "01-01T19:00"]);
    assert_eq!(day("0 5/12 * * *"), ["01-01T05:00", "01-01T17:00"]);
    assert_eq!(day("0 0 ? JAN FRI").len(), 0);
}

#[test]
fn due_times_are_computed_quickly_after_long_gap() {
    let schedule = Schedule::parse("* * * * * *", "").unwrap();
    let since = at("2020-01-01T00:00:00Z");
    let now = at("2027-01-01T00:00:00Z") + 5;
    let due = DueTimes {
        newest: now - 5,
        earlier: Some((since + SECOND, now - 5 - SECOND)),
    };
    assert_eq!(schedule.due(since, now), Some(due));
    let every = Schedule::parse("@every 2s", "").unwrap();
    assert_eq!(every.due(since, now).unwrap().newest, now - 5);
    assert_eq!(every.due(now, now + SECOND), None);
}

#[test]
fn invalid_labels_are_reported() {
    let output = |pairs: &[(&str, &str)]| {
        let pairs = pairs
            .iter()
            .map(|(key, value)| (format!("skep.cron.{key}"), value.to_string()));
        settings(&Labels::new(), &pairs.collect()).unwrap_err().0
    };
    for (schedule, part) in [
        ("61 * * * *", "skep.cron.schedule=61 * * * *"),
        ("* * *", "must have 5 or 6 fields"),
        ("0 0 31 2 *", "there is no such day"),
        ("@every 1w", "such as 1h30m"),
        ("@every 0.5s", "the shortest time"),
        ("@reboot", "@reboot"),
        ("CRON_TZ=Mars/Base 0 0 * * *", "Mars/Base"),
        ("", "skep.cron.schedule="),
    ] {
        let text = output(&[("schedule", schedule)]);
        assert!(text.contains(part), "{schedule}: {text}");
    }
    let daily = ("schedule", "@daily");
    assert!(output(&[daily, ("timezone", "Berlin")]).contains("Europe/Berlin"));
    assert!(output(&[daily, ("concurrency", "maybe")]).ends_with("expected forbid, allow or replace"));
    assert!(output(&[daily, ("deadline", "soon")]).ends_with("a duration such as 10m"));
    assert!(output(&[daily, ("history", "0")]).ends_with("from 1 to 200"));
}

#[test]
fn detects_swarm_cronjob_by_image() {
    let is = |image: &str, replicas| {
        let mut spec = ServiceSpec::default();
        spec.task.container.image = image.to_string();
        spec.mode = Some(ServiceMode::Replicated(ReplicatedMode {
            replicas: Some(replicas),
        }));
        is_swarm_cronjob(&spec)
    };
    assert!(is("crazymax/swarm-cronjob", 1));
    assert!(is("ghcr.io/crazy-max/swarm-cronjob:1.15@sha256:00", 1));
    assert!(!is("crazymax/swarm-cronjob", 0));
    assert!(!is("busybox", 1));
}
