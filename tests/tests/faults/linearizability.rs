//! Checks that the history of one register is linearizable: each operation seems to happen at one moment
//! between its call and its response.
//!
//! In general that needs a search (Wing and Gong). Here it does not, because each write has a new value and
//! names the value that it replaces. The writes that took effect therefore form one chain, and each read has
//! its place in that chain. What remains is to compare that order with real time. This takes O(n log n)
//! however many outcomes are unknown, and names the operations that contradict each other.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The content of a register. No value is written twice.
pub type Value = u64;
/// The value before the first write.
pub const INITIAL: Value = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The number of the node that got the request.
    pub node: usize,
    /// Both times count from the start of the run.
    pub began: Duration,
    pub ended: Duration,
    pub event: Event,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A read that got a response. Other reads are not recorded.
    Read { value: Value, version: u64 },
    /// A compare-and-set. `from` must be the result of a read that ended before this operation began.
    Swap {
        from: Value,
        to: Value,
        outcome: Outcome,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// Refused, because the register no longer had the value `from`.
    Conflict,
    /// Refused for another reason. The write must never take effect.
    Refused,
    /// A time-out or a lost connection. The write may take effect at any later time, or never.
    Unknown,
}

/// Operations that cannot all be true.
#[derive(Debug)]
pub struct Violation {
    pub why: &'static str,
    pub operations: Vec<Operation>,
}

const TWICE: &str = "two writes replaced the same value, so one of them was lost";
const PHANTOM: &str = "a value appeared that nobody wrote, or whose write was refused";
const VERSIONS: &str = "one value has two versions, so its write was applied twice";
const NO_CONFLICT: &str = "a write was refused as a conflict, but no other write replaced the value";
const ORDER: &str = "the second operation began after the first had ended, but saw or made an older state";

fn violation(why: &'static str, operations: &[&Operation]) -> Violation {
    let operations = operations.iter().map(|operation| **operation).collect();
    Violation { why, operations }
}

pub fn check(history: &[Operation]) -> Result<(), Violation> {
    let chain = chain(history, &first_reads(history)?)?;
    let mut ranked = Vec::new();
    for operation in history {
        ranked.extend(rank(operation, &chain)?);
    }
    check_order(ranked)
}

/// The first read of each value.
fn first_reads(history: &[Operation]) -> Result<BTreeMap<Value, &Operation>, Violation> {
    let mut reads = BTreeMap::new();
    for operation in history {
        if let Event::Read { value, .. } = operation.event {
            let first = *reads.entry(value).or_insert(operation);
            if first.event != operation.event {
                return Err(violation(VERSIONS, &[first, operation]));
            }
        }
    }
    Ok(reads)
}

/// The values that the register had, each with its place in their order.
fn chain(
    history: &[Operation],
    reads: &BTreeMap<Value, &Operation>,
) -> Result<BTreeMap<Value, usize>, Violation> {
    let mut next: BTreeMap<Value, (Value, &Operation)> = BTreeMap::new();
    for operation in history {
        let Event::Swap { from, to, outcome } = operation.event else {
            continue;
        };
        match (outcome, reads.get(&to)) {
            (Outcome::Conflict | Outcome::Refused, Some(read)) => {
                return Err(violation(PHANTOM, &[operation, read]));
            }
            (Outcome::Done, _) | (Outcome::Unknown, Some(_)) => {
                if let Some((value, other)) = next.insert(from, (to, operation)) {
                    // If the outcome of a write is unknown, a read is the proof that it took effect.
                    let proof = [Some(&other), reads.get(&value), Some(&operation), reads.get(&to)];
                    return Err(violation(
                        TWICE,
                        &Vec::from_iter(proof.into_iter().flatten().copied()),
                    ));
                }
            }
            _ => {}
        }
    }
    let mut chain = BTreeMap::from([(INITIAL, 0)]);
    let mut last = INITIAL;
    while let Some((to, _)) = next.remove(&last) {
        chain.insert(to, chain.len());
        last = to;
    }
    // A write that nobody has read may be the reason for a conflict at the end of the chain. The earliest
    // such write fits best.
    let unknown = history.iter().filter_map(|operation| match operation.event {
        Event::Swap { from, to, outcome } if from == last && outcome == Outcome::Unknown => {
            Some((operation.began, to))
        }
        _ => None,
    });
    if let Some((_, to)) = unknown.min() {
        chain.insert(to, chain.len());
    }
    Ok(chain)
}

/// Where an operation can be in the order of all operations. The n-th write has rank 2n, and reads of its
/// value have rank 2n + 1.
struct Ranked<'a> {
    operation: &'a Operation,
    lowest: usize,
    highest: usize,
    /// The latest time at which the operation took effect.
    latest: Duration,
}

/// Returns `None` for an operation that had no effect and saw nothing.
fn rank<'a>(
    operation: &'a Operation,
    chain: &BTreeMap<Value, usize>,
) -> Result<Option<Ranked<'a>>, Violation> {
    let written = |value: Value| {
        let position = chain.get(&value).ok_or_else(|| violation(PHANTOM, &[operation]));
        position.map(|position| 2 * position)
    };
    let ended = operation.ended;
    let (lowest, highest, latest) = match operation.event {
        Event::Read { value, .. } => (written(value)? + 1, written(value)? + 1, ended),
        Event::Swap { from, to, outcome } => match outcome {
            Outcome::Done => (written(to)?, written(to)?, ended),
            Outcome::Unknown if chain.contains_key(&to) => (written(to)?, written(to)?, Duration::MAX),
            Outcome::Conflict => {
                let replaced = written(from)? + 2;
                if replaced >= 2 * chain.len() {
                    return Err(violation(NO_CONFLICT, &[operation]));
                }
                (replaced + 1, usize::MAX, ended)
            }
            Outcome::Unknown | Outcome::Refused => return Ok(None),
        },
    };
    Ok(Some(Ranked {
        operation,
        lowest,
        highest,
        latest,
    }))
}

/// An operation that ended before another began must not have the higher rank.
fn check_order(mut ranked: Vec<Ranked<'_>>) -> Result<(), Violation> {
    ranked.sort_by_key(|ranked| ranked.operation.began);
    let mut by_end: Vec<&Ranked<'_>> = ranked.iter().collect();
    by_end.sort_by_key(|ranked| ranked.latest);
    let mut by_end = by_end.into_iter().peekable();
    let mut newest: Option<&Ranked<'_>> = None;
    for later in &ranked {
        while let Some(ended) = by_end.next_if(|ended| ended.latest < later.operation.began) {
            if newest.is_none_or(|newest| ended.lowest > newest.lowest) {
                newest = Some(ended);
            }
        }
        if let Some(earlier) = newest.filter(|earlier| earlier.lowest > later.highest) {
            return Err(violation(ORDER, &[earlier.operation, later.operation]));
        }
    }
    Ok(())
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let began = self.began.as_secs_f64();
        let ended = self.ended.as_secs_f64();
        write!(f, "{began:.3} s to {ended:.3} s, node{}: ", self.node)?;
        match self.event {
            Event::Read { value, version } => write!(f, "read {value} (version {version})"),
            Event::Swap { from, to, outcome } => write!(f, "replace {from} by {to}: {outcome:?}"),
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:", self.why)?;
        self.operations
            .iter()
            .try_for_each(|operation| write!(f, "\n    {operation}"))
    }
}
