//! Computes when a schedule such as `0 3 * * *` or `@every 1h30m` is due in its time zone, and which times
//! were missed. Also handles daylight saving time, which skips or repeats some times of day.
//!
//! When clocks go forward and skip a job's time, the job runs right after the change. When clocks go back and
//! repeat a job's time, the job runs once. Both rules apply to fixed times of day. A schedule that runs every
//! few minutes or hours follows the wall clock.

use std::sync::LazyLock;

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::ZonedDateTime;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use skep_model::duration;
use skep_model::*;

/// An arbitrary start time for checking whether a schedule is ever due. Any time works, because the calendar
/// repeats itself.
const REFERENCE_TIME: Timestamp = 1_767_225_600 * SECOND;

/// The time zones that are built into this program. The node's own database is not used, because all managers
/// must agree.
static ZONES: LazyLock<TimeZoneDatabase> = LazyLock::new(TimeZoneDatabase::bundled);

#[derive(Clone, Debug)]
pub struct Schedule {
    recurrence: Recurrence,
    zone: TimeZone,
}

#[derive(Clone, Debug)]
enum Recurrence {
    Fields(Box<Cron>),
    Every(Nanos),
}

/// The scheduled times that are due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DueTimes {
    pub newest: Timestamp,
    /// The first and the last of the due times that precede `newest`. `None` if only `newest` is due.
    pub earlier: Option<(Timestamp, Timestamp)>,
}

impl Schedule {
    /// Parses a schedule. `zone` is the default time zone, which applies if the text names no zone.
    ///
    /// # Errors
    /// The schedule or time zone is invalid. Callers print the message after the schedule's text.
    pub fn parse(text: &str, zone: &str) -> Result<Schedule, InvalidValue> {
        let text = text.trim();
        let prefixed = text.strip_prefix("CRON_TZ=").or(text.strip_prefix("TZ="));
        let (zone, text) = match prefixed.map(|rest| rest.split_once(' ')) {
            Some(Some((zone, rest))) => (zone, rest.trim()),
            Some(None) => return Err(invalid!("it names a time zone and no time")),
            None => (zone, text),
        };
        let schedule = Schedule {
            recurrence: parse_recurrence(text)?,
            zone: find_zone(zone)?,
        };
        if schedule.next(REFERENCE_TIME, REFERENCE_TIME).is_none() {
            return Err(invalid!("there is no such day"));
        }
        Ok(schedule)
    }

    /// Returns the first scheduled time later than `after`. An `@every` schedule counts from `last_handled`.
    pub fn next(&self, last_handled: Timestamp, after: Timestamp) -> Option<Timestamp> {
        match &self.recurrence {
            Recurrence::Every(period) => {
                let from = last_handled - last_handled.rem_euclid(SECOND);
                let periods = (after - from).div_euclid(*period) + 1;
                periods.max(1).checked_mul(*period)?.checked_add(from)
            }
            Recurrence::Fields(cron) => {
                let next = cron.find_next_occurrence(&self.local(after)?, false).ok()?;
                Timestamp::try_from(next.timestamp().as_nanosecond()).ok()
            }
        }
    }

    /// Returns the scheduled times that are later than `last_handled` and not later than `now`.
    pub fn due(&self, last_handled: Timestamp, now: Timestamp) -> Option<DueTimes> {
        let first = self
            .next(last_handled, last_handled)
            .filter(|tick| *tick <= now)?;
        let newest = self.last_due(last_handled, now);
        let earlier = (first < newest).then(|| (first, self.last_due(last_handled, newest - 1)));
        Some(DueTimes { newest, earlier })
    }

    /// Returns the last scheduled time between `last_handled` and `until`, or `last_handled` if there is no
    /// such time. Uses a binary search, because a schedule may have been due millions of times.
    fn last_due(&self, last_handled: Timestamp, until: Timestamp) -> Timestamp {
        let next = |after| self.next(last_handled, after).filter(|tick| *tick <= until);
        let mut low = last_handled;
        let mut high = until;
        while high - low > SECOND {
            let middle = low + (high - low) / 2;
            if next(middle).is_some() {
                low = middle;
            } else {
                high = middle;
            }
        }
        next(low).unwrap_or(last_handled)
    }

    /// Formats a time in the schedule's time zone.
    pub fn format_time(&self, at: Timestamp) -> String {
        let local = self.local(at);
        local.map_or_else(String::new, |local| {
            local.strftime("%Y-%m-%d %H:%M:%S %:z").to_string()
        })
    }

    fn local(&self, at: Timestamp) -> Option<ZonedDateTime> {
        let at = jiff::Timestamp::from_nanosecond(i128::from(at)).ok()?;
        Some(at.to_zoned_datetime(self.zone.clone()))
    }
}

fn parse_recurrence(text: &str) -> Result<Recurrence, InvalidValue> {
    if let Some(period) = text.strip_prefix("@every ") {
        let period = duration::parse(period.trim())
            .ok_or_else(|| invalid!("after @every a duration such as 1h30m is expected"))?;
        return match period - period % SECOND {
            0 => Err(invalid!("the shortest time between two runs is a second")),
            period => Ok(Recurrence::Every(period)),
        };
    }
    let parser = CronParser::builder()
        .seconds(Seconds::Optional)
        .year(Year::Disallowed)
        // Accept `5/15` as "start at 5, in steps of 15", as swarm-cronjob does.
        .sloppy_ranges(true)
        .fixed_time_rule(FixedTimeRule::NoWildcard)
        .build();
    let cron = parser.parse(text).map_err(|error| invalid!("{error}"))?;
    Ok(Recurrence::Fields(Box::new(cron)))
}

/// Looks up a time zone by name. An empty name means UTC.
///
/// # Errors
/// No time zone has this name.
pub fn find_zone(name: &str) -> Result<TimeZone, InvalidValue> {
    if name.is_empty() {
        return Ok(TimeZone::UTC);
    }
    ZONES
        .get(name)
        .map_err(|_| invalid!("there is no time zone {name:?}: expected a name such as Europe/Berlin"))
}
