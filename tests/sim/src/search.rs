//! Runs a test for many seeds. `cargo xtask test TOPIC` (`xtask/src/test/search.rs`) sets the variables that
//! choose the seeds.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The first seed. Without [`COUNT_VAR`] and [`SECONDS_VAR`], the only seed.
const SEED_VAR: &str = "SKEP_SEARCH_SEED";
/// How many seeds the search runs.
const COUNT_VAR: &str = "SKEP_SEARCH_COUNT";
/// How long the search runs.
const SECONDS_VAR: &str = "SKEP_SEARCH_SECONDS";
/// The directory with the totals of earlier runs.
const TOTALS_VAR: &str = "SKEP_SEARCH_TOTALS";

/// Calls `run` for each seed. `run` returns the number of cases that it checked, and panics if it finds a
/// fault. The command that repeats the seed is then printed.
///
/// The test that calls this function must be named `search_<topic>_<part>`. In an ordinary test run, the
/// seeds are `usual`. A run for a given time or number of seeds continues at the seed where the last such run
/// stopped, and adds to its totals.
pub fn search(topic: &str, part: &str, usual: Range<u64>, mut run: impl FnMut(u64) -> u64) {
    let chosen = number(SEED_VAR);
    let limit = number(SECONDS_VAR).map(Duration::from_secs);
    let file = totals_dir().map(|dir| dir.join(format!("{topic}-{part}")));
    let before = file.as_deref().map_or_else(Totals::default, Totals::read);
    let seeds = match (chosen, long_run_count()) {
        (None, None) => usual,
        (_, count) => {
            let first = chosen.unwrap_or(before.seeds);
            first..first.saturating_add(count.unwrap_or(1))
        }
    };
    let first = seeds.start;
    let start = Instant::now();
    let mut now = Totals::default();
    for seed in seeds {
        let _running = SeedGuard { topic, part, seed };
        now.cases += run(seed);
        now.seeds += 1;
        now.seconds = start.elapsed().as_secs();
        if let Some(file) = &file {
            before.plus(now).write(file);
        }
        if limit.is_some_and(|limit| start.elapsed() >= limit) {
            break;
        }
    }
    println!("{topic} {part}: {now}, from seed {first} on");
    if file.is_some() {
        println!("{topic} {part}, all runs: {}", before.plus(now));
    }
}

/// The directory with the totals of earlier runs, if this run adds to them. A search may keep more metrics
/// there.
pub fn totals_dir() -> Option<PathBuf> {
    let adds = number(SEED_VAR).is_none() && long_run_count().is_some();
    std::env::var_os(TOTALS_VAR).filter(|_| adds).map(PathBuf::from)
}

/// The max number of seeds, if this is a run for a given time or number of seeds.
fn long_run_count() -> Option<u64> {
    number(COUNT_VAR).or(number(SECONDS_VAR).map(|_| u64::MAX))
}

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{variable} is not a number: {text}")),
    )
}

/// Prints how to repeat a seed if the seed panics.
struct SeedGuard<'a> {
    topic: &'a str,
    part: &'a str,
    seed: u64,
}

impl Drop for SeedGuard<'_> {
    fn drop(&mut self) {
        let SeedGuard { topic, part, seed } = self;
        if std::thread::panicking() {
            eprintln!(
                "Seed {seed} failed. To repeat it: cargo xtask test {topic} --part {part} --seed {seed}"
            );
        }
    }
}

/// Counts only seeds that passed, so the number of seeds is also the next seed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Totals {
    seeds: u64,
    cases: u64,
    seconds: u64,
}

impl Totals {
    fn plus(self, more: Totals) -> Totals {
        Totals {
            seeds: self.seeds + more.seeds,
            cases: self.cases + more.cases,
            seconds: self.seconds + more.seconds,
        }
    }

    fn read(file: &Path) -> Totals {
        let text = skep_common::if_found(std::fs::read_to_string(file)).expect("read the totals");
        text.map_or_else(Totals::default, |text| {
            Totals::parse(&text).unwrap_or_else(|| panic!("{} is damaged: remove it", file.display()))
        })
    }

    fn parse(text: &str) -> Option<Totals> {
        let mut numbers = text.split_whitespace().filter_map(|word| word.parse().ok());
        Some(Totals {
            seeds: numbers.next()?,
            cases: numbers.next()?,
            seconds: numbers.next()?,
        })
    }

    fn write(self, file: &Path) {
        skep_common::disk::replace_unsynced(file, format!("{self}\n").as_bytes()).expect("write the totals");
    }
}

impl std::fmt::Display for Totals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} seeds, {} cases, {} s",
            self.seeds, self.cases, self.seconds
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_round_trip() {
        let totals = Totals {
            seeds: 3,
            cases: 1200,
            seconds: 7,
        };
        assert_eq!(Totals::parse(&totals.to_string()), Some(totals));
        assert_eq!(Totals::parse("3 seeds"), None);
    }
}
