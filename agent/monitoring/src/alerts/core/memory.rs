//! Tracks when each health issue began and which alerts were sent about it. An alert is due when an issue has lasted for the alert delay. Further alerts are due when the issue gets worse and when it ends.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use skep_model::api::finding::Finding;
use skep_orchestrator::faults::Fault;

/// An issue is resolved once it has been absent for the alert delay divided by this. A service whose tasks keep starting and failing thus counts as one issue.
const CALM: i64 = 4;
/// An issue is persisted once it has lasted for the alert delay divided by this. Most issues end sooner.
const NOTED: i64 = 4;
/// A due alert waits for the alert delay divided by this, so that issues with a common cause are sent together.
const GATHER: i64 = 12;
/// Further issues are not tracked until some of the tracked ones have ended.
const LIMIT: usize = 200;
/// Seconds between retries of a failed delivery. The last value repeats.
const PAUSES: [i64; 5] = [5, 15, 60, 120, 300];
const ERROR: usize = 300;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Memory {
    /// By [`key`].
    pub faults: BTreeMap<String, Known>,
    /// Number of consecutive failed deliveries.
    pub failures: u32,
    /// The error of the last failed delivery.
    pub error: String,
    /// Earliest time of the next retry, in Unix seconds.
    pub next_at: i64,
}

/// Times are in Unix seconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Known {
    /// The finding that was sent, or will be sent.
    pub finding: Finding,
    pub since: i64,
    pub gone_at: Option<i64>,
    pub sent_at: Option<i64>,
    step: u64,
    /// A more severe finding that appeared after the alert was sent, and when it appeared.
    #[serde(skip)]
    worse: Option<(i64, Finding)>,
}

/// The alerts to send now.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Due {
    pub begun: Vec<(String, Known)>,
    pub ended: Vec<(String, Known)>,
}

/// Identifies an issue across polls.
pub fn key(fault: &Fault) -> String {
    format!("{}/{}", fault.finding.id, fault.object)
}

impl Known {
    fn new(fault: Fault, now: i64) -> Known {
        Known {
            finding: fault.finding,
            since: now,
            gone_at: None,
            sent_at: None,
            step: fault.step,
            worse: None,
        }
    }

    fn again(&mut self, fault: Fault, now: i64) {
        self.gone_at = None;
        if self.sent_at.is_none() {
            if self.step != fault.step {
                self.since = now;
            }
            self.step = fault.step;
            self.finding = fault.finding;
        } else if fault.finding.severity > self.finding.severity {
            let since = self.worse.take().map_or(now, |(since, _)| since);
            self.worse = Some((since, fault.finding));
        } else {
            self.worse = None;
        }
    }

    /// Whether the issue has been absent for long enough to count as resolved.
    fn is_over(&self, now: i64, after: i64) -> bool {
        self.gone_at.is_some_and(|gone| now - gone >= after / CALM)
    }

    /// Whether the issue lasted long enough for an alert.
    fn has_lasted(&self, now: i64, after: i64) -> bool {
        self.gone_at.unwrap_or(now) - self.since >= after
    }

    /// When the alert for this issue, or for its escalation, becomes due.
    fn due_since(&self, after: i64) -> Option<i64> {
        let since = match (self.sent_at, &self.worse) {
            (None, _) => self.since,
            (Some(_), Some((since, _))) => *since,
            (Some(_), None) => return None,
        };
        self.gone_at.is_none().then_some(since + after)
    }
}

impl Memory {
    /// Records the current issues. `after` is the alert delay in seconds.
    pub fn observe(&mut self, found: Vec<Fault>, now: i64, after: i64) {
        let mut found: BTreeMap<String, Fault> =
            found.into_iter().map(|fault| (key(&fault), fault)).collect();
        for (key, known) in &mut self.faults {
            match found.remove(key) {
                Some(fault) => known.again(fault, now),
                None => {
                    known.gone_at.get_or_insert(now);
                }
            }
        }
        self.faults.retain(|_, known| {
            known.sent_at.is_some() || known.has_lasted(now, after) || !known.is_over(now, after)
        });
        let room = LIMIT.saturating_sub(self.faults.len());
        let new = found.into_iter().take(room);
        self.faults
            .extend(new.map(|(key, fault)| (key, Known::new(fault, now))));
    }

    /// Returns the alerts to send now, or `None` if there are none or the retry delay has not passed.
    pub fn due(&self, now: i64, after: i64) -> Option<Due> {
        if now < self.next_at {
            return None;
        }
        let ready = |known: &Known| known.due_since(after).is_some_and(|due| now >= due);
        let gathered = |known: &Known| {
            let due = known.due_since(after);
            due.is_some_and(|due| now >= due + after / GATHER)
        };
        let ended = self.faults.iter().filter(|(_, known)| known.is_over(now, after));
        let mut due = Due {
            begun: Vec::new(),
            ended: ended.map(|(key, known)| (key.clone(), known.clone())).collect(),
        };
        if self.faults.values().any(gathered) {
            let begun = self.faults.iter().filter(|(_, known)| ready(known));
            let newest = |known: &Known| {
                let finding = known.worse.as_ref().map(|(_, finding)| finding.clone());
                Known {
                    finding: finding.unwrap_or_else(|| known.finding.clone()),
                    ..known.clone()
                }
            };
            due.begun = begun.map(|(key, known)| (key.clone(), newest(known))).collect();
        }
        (due != Due::default()).then_some(due)
    }

    /// Records a successful delivery.
    pub fn sent(&mut self, due: Due, now: i64) {
        for (key, _) in due.ended {
            self.faults.remove(&key);
        }
        for (key, known) in due.begun {
            let told = Known {
                sent_at: Some(now),
                worse: None,
                ..known
            };
            self.faults.insert(key, told);
        }
        (self.failures, self.next_at) = (0, 0);
        self.error.clear();
    }

    pub fn failed(&mut self, error: &str, now: i64) {
        let pause = PAUSES[(self.failures as usize).min(PAUSES.len() - 1)];
        self.failures = self.failures.saturating_add(1);
        self.error = error.chars().take(ERROR).collect();
        self.next_at = now + pause;
    }

    /// Returns the state that the next leader needs. It omits what that leader can observe itself, so it rarely changes.
    pub fn kept(&self, now: i64, after: i64) -> Memory {
        let mut kept = self.clone();
        kept.faults
            .retain(|_, known| known.sent_at.is_some() || now - known.since >= after / NOTED);
        for known in kept.faults.values_mut() {
            known.worse = None;
            if known.is_over(now, after) {
                continue;
            }
            known.gone_at = None;
            if known.sent_at.is_none() {
                known.finding.text.clear();
                known.finding.remedy.clear();
            }
        }
        kept
    }
}

#[cfg(test)]
mod tests;
