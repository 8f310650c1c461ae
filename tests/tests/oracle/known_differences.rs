//! Reads `differences.txt`, which lists the allowed differences between Docker's Swarm and Skep. Also finds
//! lines that are obsolete.
//!
//! - `purpose STEP PATH REASON` means that this part of the step's response differs on purpose. `*` is a
//!   wildcard.
//! - `unbuilt STEP FEATURE` means that Skep lacks the feature so far. The step's response must differ, and
//!   may differ in any way.
//!
//! A step that only reads waits for the differences of the lines that name it without a wildcard. So a
//! difference that appears late, such as an address from Swarm's allocator, needs such a line or an earlier
//! `wait` step.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;

use super::compare::Difference;

struct IntendedDifference {
    line: usize,
    step: String,
    path: String,
}

impl IntendedDifference {
    fn explains(&self, step: &str, difference: &Difference) -> bool {
        matches(&self.step, step) && matches(&self.path, &difference.path)
    }
}

/// The list of allowed differences, and which of its lines were used.
pub struct KnownDifferences {
    purposes: Vec<IntendedDifference>,
    unbuilt: BTreeSet<String>,
    used: Mutex<BTreeSet<usize>>,
}

impl KnownDifferences {
    pub fn parse(text: &str) -> Result<Self> {
        let mut known = Self {
            purposes: Vec::new(),
            unbuilt: BTreeSet::new(),
            used: Mutex::default(),
        };
        for (number, line) in text.lines().enumerate() {
            if !line.trim().is_empty() && !line.starts_with('#') {
                known
                    .add(number + 1, line)
                    .with_context(|| format!("differences.txt, line {}: {line}", number + 1))?;
            }
        }
        Ok(known)
    }

    fn add(&mut self, number: usize, line: &str) -> Result<()> {
        let mut words = line.split_whitespace();
        let kind = words.next().context("empty")?;
        let step = words.next().context("no step")?.to_string();
        match kind {
            "purpose" => {
                let path = words.next().context("no path")?.to_string();
                words.next().context("no reason")?;
                self.purposes.push(IntendedDifference {
                    line: number,
                    step,
                    path,
                });
            }
            "unbuilt" => {
                words.next().context("no feature")?;
                self.unbuilt.insert(step);
            }
            other => bail!("what is {other:?}?"),
        }
        Ok(())
    }

    pub fn is_unbuilt(&self, step: &str) -> bool {
        self.unbuilt.contains(step)
    }

    /// Whether a step differs exactly as listed: every difference has a line, and every line for only this
    /// step has a difference.
    pub fn is_as_listed(&self, step: &str, differences: &[Difference]) -> bool {
        let is_listed = |difference| {
            self.purposes
                .iter()
                .any(|purpose| purpose.explains(step, difference))
        };
        let occurs = |purpose: &IntendedDifference| {
            differences
                .iter()
                .any(|difference| purpose.explains(step, difference))
        };
        let mut required = self.purposes.iter().filter(|purpose| purpose.step == step);
        differences.iter().all(is_listed) && required.all(occurs)
    }

    /// Returns the differences that no line explains, and marks the lines that explain the others as used.
    pub fn unexplained(&self, step: &str, differences: Vec<Difference>) -> Vec<Difference> {
        let mut used = self.used.lock();
        differences
            .into_iter()
            .filter(|difference| {
                let found = self
                    .purposes
                    .iter()
                    .filter(|purpose| purpose.explains(step, difference));
                let lines: Vec<usize> = found.map(|purpose| purpose.line).collect();
                used.extend(&lines);
                lines.is_empty()
            })
            .collect()
    }

    /// Lines that explained nothing, of those that name a step of `steps`.
    pub fn unused(&self, steps: &BTreeSet<String>) -> Vec<String> {
        let used = self.used.lock();
        let stale = self.purposes.iter().filter(|purpose| {
            !used.contains(&purpose.line) && steps.iter().any(|step| matches(&purpose.step, step))
        });
        stale
            .map(|purpose| format!("line {}: {} {}", purpose.line, purpose.step, purpose.path))
            .collect()
    }

    /// Steps listed as not built that are in no script.
    pub fn unknown(&self, steps: &BTreeSet<String>) -> Vec<String> {
        self.unbuilt.difference(steps).cloned().collect()
    }
}

/// Whether `text` is as `pattern` says, in which `*` stands for any characters.
pub fn matches(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == text,
        Some((head, tail)) => text.strip_prefix(head).is_some_and(|rest| {
            (0..=rest.len()).any(|at| rest.is_char_boundary(at) && matches(tail, &rest[at..]))
        }),
    }
}
