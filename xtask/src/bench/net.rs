//! `cargo xtask bench net` and its options. The benchmark measures container traffic over Skep, over Docker's overlay network, and
//! over a plain kernel bridge with VXLAN. `net/contest.rs` lists the comparisons and their goals.

mod alone;
mod contest;
mod figures;
mod overlay;
mod place;
mod plain;
mod plot;
mod programs;
mod report;
mod watching;
mod wireguard;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use self::contest::{Contest, Places};
use self::place::{Testbox, Way};
use self::report::{Measured, Row};
use super::agent::Agent;
use super::awake::Awake;
use super::statistics::remaining;
use crate::setup::{self, Purpose, need_root};
use crate::{build_ebpf, step};

const QUICK_ROUNDS: u32 = 3;
const QUICK_MS: u64 = 150;

/// What to measure.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The number of rounds. Each round measures every setup in turn.
    #[arg(long, default_value_t = 10, default_value_if("smoke", "true", "1"), value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The duration of each measurement.
    #[arg(long, default_value_t = 1000, default_value_if("smoke", "true", "20"), value_parser = clap::value_parser!(u64).range(20..=60_000))]
    ms: u64,
    /// Measures everything within a few minutes, with less precision.
    #[arg(long, conflicts_with_all = ["rounds", "ms", "smoke"])]
    quick: bool,
    /// Runs only the parts whose names contain this text.
    #[arg(long = "only")]
    only: Vec<String>,
    #[command(flatten)]
    agent: Agent,
}

impl Options {
    fn wants(&self, part: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|piece| part.contains(piece))
    }

    /// Rejects an `--only` pattern that matches no part, even if another pattern does.
    fn check(&self) -> Result<()> {
        let contests = contest::ALL.iter().map(|contest| contest.name);
        let parts: Vec<&str> = contests
            .chain([alone::NAME, programs::NAME, watching::NAME])
            .collect();
        for piece in &self.only {
            ensure!(
                parts.iter().any(|part| part.contains(piece)),
                "--only {piece}: no part has such a name, there are: {}",
                parts.join("; ")
            );
        }
        Ok(())
    }

    fn rounds(&self) -> u32 {
        if self.quick { QUICK_ROUNDS } else { self.rounds }
    }

    fn length(&self) -> Duration {
        Duration::from_millis(if self.quick { QUICK_MS } else { self.ms })
    }
}

/// Measures, prints tables, and writes target/bench/net.json and plots, also after an error.
pub fn run(options: &Options) -> Result<()> {
    options.check()?;
    need_root("measuring")?;
    setup::run(Purpose::BENCH, false)?;
    build_ebpf::run()?;
    let binary = options.agent.binary()?;
    let contests: Vec<&'static Contest> = contest::ALL
        .iter()
        .filter(|contest| options.wants(contest.name))
        .collect();
    let mut measured = Measured::default();
    let result = measure(options, &contests, binary, &mut measured);
    if measured.is_empty() {
        return result;
    }
    report::of_all(&contests, &measured).show(&options.agent)?;
    result
}

fn measure(
    options: &Options,
    contests: &[&'static Contest],
    binary: PathBuf,
    measured: &mut Measured,
) -> Result<()> {
    let smoke = options.agent.smoke;
    // Run these first, while nothing else is running.
    if options.wants(programs::NAME) {
        measured.programs = step::timed("run the programs by themselves", || programs::run(smoke))?;
    }
    if options.wants(watching::NAME) {
        measured.watching = step::timed("run the programs with a reader of `skep flows`", || {
            watching::run(smoke)
        })?;
    }
    if contests.is_empty() && !options.wants(alone::NAME) {
        return Ok(());
    }
    let testbox = Testbox::build(smoke)?;
    let places = Places::new(binary, &testbox)?;
    let mut started = Vec::new();
    for contest in contests {
        let mut ways = Vec::new();
        for side in contest.sides {
            let way = (side.way)(&places)?;
            way.wait_until_ready(&contest.works[0])
                .with_context(|| format!("{}: {}", contest.name, side.name))?;
            ways.push(way);
        }
        started.push((*contest, ways));
    }
    let _awake = (!smoke).then(|| Awake::start(&testbox.path)).transpose()?;
    let (rounds, begin) = (options.rounds(), Instant::now());
    let of_round: usize = contests.iter().map(|contest| contest.runs()).sum();
    let mut done = 0;
    for round in 0..rounds {
        for (contest, ways) in &started {
            compete(round, contest, ways, options.length(), &places, measured)?;
            done += contest.runs();
            let left = remaining(done, of_round * rounds as usize, begin.elapsed()).unwrap_or_default();
            println!(
                "    round {} of {rounds}: {:<20} {:>3} min left, load {:.1}",
                round + 1,
                contest.name,
                left.as_secs().div_ceil(60),
                place::load_average()?,
            );
        }
        report::of_all(contests, measured).write(smoke)?;
    }
    if options.wants(alone::NAME) {
        measured.alone = places.skep.alone()?;
    }
    Ok(())
}

/// Runs one round of a comparison. Each workload runs on all candidates in quick succession, so background load affects them equally.
fn compete(
    round: u32,
    contest: &Contest,
    ways: &[Way],
    length: Duration,
    places: &Places,
    measured: &mut Measured,
) -> Result<()> {
    if contest.cut {
        places.cut_bundles(true)?;
    }
    let mut run = |watched: bool| {
        for work in contest.works {
            let sides = contest.sides.iter().zip(ways);
            for (side, way) in sides.filter(|(side, _)| side.is_watched == watched) {
                measured.rows.push(Row {
                    round,
                    contest: contest.name,
                    work: work.name,
                    side: side.name,
                    load: place::load_average()?,
                    sample: way.run(work, length)?,
                });
            }
        }
        Ok(())
    };
    // Alternate whether the watched or the unwatched candidate runs first.
    let is_even = round.is_multiple_of(2);
    for watched in [!is_even, is_even] {
        if !contest.sides.iter().any(|side| side.is_watched == watched) {
            continue;
        }
        if watched {
            places.skep.watched(|| run(true))?;
        } else {
            run(false)?;
        }
    }
    if contest.cut {
        places.cut_bundles(false)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_of_a_name_chooses_and_one_of_none_is_refused() {
        let options = |only: &[&str]| Options {
            rounds: 1,
            ms: 20,
            quick: false,
            only: only.iter().map(ToString::to_string).collect(),
            agent: Agent::default(),
        };
        assert!(options(&[]).wants(programs::NAME) && options(&[]).check().is_ok());
        let vip = options(&["VIP"]);
        assert!(vip.wants("VIP on one node") && !vip.wants("names") && vip.check().is_ok());
        let error = options(&["VIP", "vpi"]).check().unwrap_err().to_string();
        assert!(
            error.contains("--only vpi") && error.contains("published port"),
            "{error}"
        );
    }
}
