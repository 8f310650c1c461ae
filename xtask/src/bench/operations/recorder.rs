//! Times an operation on both sides. The CPU time is that of the whole machine, so it includes the client, the
//! daemons and the kernel's threads. Nothing else may run meanwhile.

use std::fs;
use std::time::Instant;

use anyhow::{Context, Result};

use crate::bench::usage::TICKS_PER_SECOND;

/// The index of each side in a pair.
pub const PEER: usize = 0;
pub const SKEP: usize = 1;

/// The seconds that one run of an operation has taken.
#[derive(Clone, Copy, Debug, Default, serde::Serialize)]
pub struct Cost {
    pub wall: f64,
    pub cpu: f64,
}

#[derive(Debug, serde::Serialize)]
pub struct Comparison {
    pub name: String,
    pub peer: &'static str,
    /// The costs of both sides, for each round.
    pub rounds: Vec<[Cost; 2]>,
}

#[derive(Default)]
pub struct Recorder {
    pub is_skep_first: bool,
    results: Vec<Comparison>,
}

impl Recorder {
    /// Calls `operation` with a side and a number, for each number below `runs`.
    pub fn compare(
        &mut self,
        name: &str,
        peer: &'static str,
        runs: usize,
        operation: impl Fn(usize, usize) -> Result<()>,
    ) -> Result<()> {
        let mut costs = [Cost::default(); 2];
        for side in if self.is_skep_first {
            [SKEP, PEER]
        } else {
            [PEER, SKEP]
        } {
            // The writeback of earlier work must not count.
            rustix::fs::sync();
            let (start, busy) = (Instant::now(), busy_seconds()?);
            let result = (0..runs).try_for_each(|number| operation(side, number));
            result.with_context(|| format!("{name}, with {}", [peer, "Skep"][side]))?;
            costs[side] = Cost {
                wall: start.elapsed().as_secs_f64() / runs as f64,
                cpu: (busy_seconds()? - busy) / runs as f64,
            };
        }
        match self.results.iter_mut().find(|result| result.name == name) {
            Some(result) => result.rounds.push(costs),
            None => self.results.push(Comparison {
                name: name.to_string(),
                peer,
                rounds: vec![costs],
            }),
        }
        Ok(())
    }

    pub fn results(&self) -> &[Comparison] {
        &self.results
    }
}

/// Adds the columns user, nice, system, irq and softirq of all CPUs (proc_stat(5)).
fn busy_seconds() -> Result<f64> {
    let text = fs::read_to_string("/proc/stat").context("read /proc/stat")?;
    let columns = Vec::from_iter(text.split_whitespace().skip(1).take(7));
    let ticks = [0, 1, 2, 5, 6].map(|column| columns[column].parse::<f64>());
    Ok(ticks.into_iter().sum::<Result<f64, _>>()? / TICKS_PER_SECOND)
}
