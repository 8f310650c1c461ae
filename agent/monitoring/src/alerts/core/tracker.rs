//! Tracks when each health issue began and which alerts were sent about it. An alert is due when an issue has
//! lasted for the alert delay. Further alerts are due when the issue gets worse and when it ends.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use skep_model::Silence;
use skep_model::api::advice::Advice;
use skep_model::api::finding::Finding;
use skep_orchestrator::conditions::HealthIssue;

/// An issue is resolved once it has been absent for `alert delay / RESOLVE_DIVISOR`. A service whose tasks
/// keep starting and failing thus counts as one issue.
const RESOLVE_DIVISOR: i64 = 4;
/// An issue is persisted once it has lasted for `alert delay / PERSIST_DIVISOR`. Most issues end sooner.
const PERSIST_DIVISOR: i64 = 4;
/// A due alert is held for `alert delay / GROUP_WAIT_DIVISOR`, so that issues with a common cause are sent
/// together.
const GROUP_WAIT_DIVISOR: i64 = 12;
/// The max number of tracked issues. Further issues are ignored until some of the tracked ones end.
const MAX_TRACKED_ISSUES: usize = 200;
/// Seconds between retries of a failed delivery. The last value repeats.
const RETRY_DELAYS: [i64; 5] = [5, 15, 60, 120, 300];
const MAX_ERROR_CHARS: usize = 300;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertTracker {
    /// The tracked issues, by [`key`].
    pub issues: BTreeMap<String, TrackedIssue>,
    /// Number of consecutive failed deliveries.
    pub failures: u32,
    /// The error of the last failed delivery.
    pub error: String,
    /// Earliest time of the next retry, in Unix seconds.
    pub next_at: i64,
    /// Time of the last successful delivery, in Unix seconds.
    pub delivered_at: Option<i64>,
}

/// A health issue, and the state of its alert. Times are in Unix seconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackedIssue {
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
pub struct DueAlerts {
    pub firing: Vec<(String, TrackedIssue)>,
    pub resolved: Vec<(String, TrackedIssue)>,
}

/// Identifies an issue across polls.
pub fn key(issue: &HealthIssue) -> String {
    key_of(issue.finding.id.as_str(), &issue.object)
}

fn key_of(check: &str, object: &str) -> String {
    format!("{check}/{object}")
}

impl TrackedIssue {
    fn new(issue: HealthIssue, now: i64) -> TrackedIssue {
        TrackedIssue {
            finding: issue.finding,
            since: now,
            gone_at: None,
            sent_at: None,
            step: issue.progress,
            worse: None,
        }
    }

    fn update(&mut self, issue: HealthIssue, now: i64) {
        self.gone_at = None;
        if self.sent_at.is_none() {
            if self.step != issue.progress {
                self.since = now;
            }
            self.step = issue.progress;
            self.finding = issue.finding;
        } else if issue.finding.severity > self.finding.severity {
            let since = self.worse.take().map_or(now, |(since, _)| since);
            self.worse = Some((since, issue.finding));
        } else {
            self.worse = None;
        }
    }

    /// Whether the issue has been absent for long enough to count as resolved.
    fn is_resolved(&self, now: i64, after: i64) -> bool {
        self.gone_at
            .is_some_and(|gone| now - gone >= after / RESOLVE_DIVISOR)
    }

    /// Whether the issue lasted long enough for an alert.
    fn has_lasted(&self, now: i64, after: i64) -> bool {
        self.gone_at.unwrap_or(now) - self.since >= after
    }

    /// When the alert for this issue, or for its escalation, becomes due.
    fn due_at(&self, after: i64) -> Option<i64> {
        let since = match (self.sent_at, &self.worse) {
            (None, _) => self.since,
            (Some(_), Some((since, _))) => *since,
            (Some(_), None) => return None,
        };
        self.gone_at.is_none().then_some(since + after)
    }
}

impl AlertTracker {
    /// Records the current issues. `after` is the alert delay in seconds.
    pub fn observe(&mut self, found: Vec<HealthIssue>, now: i64, after: i64) {
        let mut found: BTreeMap<String, HealthIssue> = found
            .into_iter()
            .map(|current| (key(&current), current))
            .collect();
        for (key, issue) in &mut self.issues {
            match found.remove(key) {
                Some(current) => issue.update(current, now),
                None => {
                    issue.gone_at.get_or_insert(now);
                }
            }
        }
        self.issues.retain(|_, issue| {
            issue.sent_at.is_some() || issue.has_lasted(now, after) || !issue.is_resolved(now, after)
        });
        let free_slots = MAX_TRACKED_ISSUES.saturating_sub(self.issues.len());
        let new = found.into_iter().take(free_slots);
        self.issues
            .extend(new.map(|(key, current)| (key, TrackedIssue::new(current, now))));
    }

    /// Stops tracking the silenced issues. They are not announced as resolved, because they may go on. An issue
    /// that outlasts its silence is a new one.
    pub fn forget<'a>(&mut self, silences: impl Iterator<Item = &'a Silence>) {
        for silence in silences {
            self.issues.remove(&key_of(&silence.check, &silence.object));
        }
    }

    /// Returns the alerts to send now, or `None` if there are none or the retry delay has not passed.
    pub fn due(&self, now: i64, after: i64) -> Option<DueAlerts> {
        if now < self.next_at {
            return None;
        }
        let ready = |issue: &TrackedIssue| issue.due_at(after).is_some_and(|due| now >= due);
        let group_wait_elapsed = |issue: &TrackedIssue| {
            let due = issue.due_at(after);
            due.is_some_and(|due| now >= due + after / GROUP_WAIT_DIVISOR)
        };
        let ended = self
            .issues
            .iter()
            .filter(|(_, issue)| issue.is_resolved(now, after));
        let mut due = DueAlerts {
            firing: Vec::new(),
            resolved: ended.map(|(key, issue)| (key.clone(), issue.clone())).collect(),
        };
        if self.issues.values().any(group_wait_elapsed) {
            let ready_issues = self.issues.iter().filter(|(_, issue)| ready(issue));
            let newest = |issue: &TrackedIssue| {
                let finding = issue.worse.as_ref().map(|(_, finding)| finding.clone());
                TrackedIssue {
                    finding: finding.unwrap_or_else(|| issue.finding.clone()),
                    ..issue.clone()
                }
            };
            due.firing = ready_issues
                .map(|(key, issue)| (key.clone(), newest(issue)))
                .collect();
        }
        (due != DueAlerts::default()).then_some(due)
    }

    /// Whether a first message is due, to show that the webhook works.
    pub fn needs_first_message(&self, now: i64) -> bool {
        self.delivered_at.is_none() && now >= self.next_at
    }

    /// Records a successful delivery.
    pub fn record_sent(&mut self, due: DueAlerts, now: i64) {
        for (key, _) in due.resolved {
            self.issues.remove(&key);
        }
        for (key, issue) in due.firing {
            let sent = TrackedIssue {
                sent_at: Some(now),
                worse: None,
                ..issue
            };
            self.issues.insert(key, sent);
        }
        (self.failures, self.next_at) = (0, 0);
        self.delivered_at = Some(now);
        self.error.clear();
    }

    pub fn record_failure(&mut self, error: &str, now: i64) {
        let delay = RETRY_DELAYS[(self.failures as usize).min(RETRY_DELAYS.len() - 1)];
        self.failures = self.failures.saturating_add(1);
        self.error = error.chars().take(MAX_ERROR_CHARS).collect();
        self.next_at = now + delay;
    }

    /// Returns the part of the state that is stored for the next leader. It omits everything that the next
    /// leader can observe itself, so the result rarely changes.
    pub fn persistent_state(&self, now: i64, after: i64) -> AlertTracker {
        let mut state = self.clone();
        state
            .issues
            .retain(|_, issue| issue.sent_at.is_some() || now - issue.since >= after / PERSIST_DIVISOR);
        for issue in state.issues.values_mut() {
            issue.worse = None;
            if issue.is_resolved(now, after) {
                continue;
            }
            issue.gone_at = None;
            if issue.sent_at.is_none() {
                issue.finding.text.clear();
                issue.finding.advice = Advice::default();
            }
        }
        state
    }
}

#[cfg(test)]
mod tests;
