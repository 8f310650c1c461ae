//! Tests of when alerts are sent, with a clock that the tests set.

use proptest::prelude::*;
use skep_model::api::finding::{FindingId, Severity};

use super::*;

const ALERT_DELAY_S: i64 = 120;

fn health_issue(object: &str) -> HealthIssue {
    let text = format!("service {object} lacks tasks");
    HealthIssue::new(object, Finding::warning(FindingId::Service, text, "fix it"))
}

/// A leader, and a webhook server that accepts every message.
#[derive(Default)]
struct Fixture {
    tracker: AlertTracker,
    sent: Vec<(i64, String)>,
    is_webhook_down: bool,
}

impl Fixture {
    fn poll(&mut self, now: i64, found: &[HealthIssue]) {
        self.tracker.observe(found.to_vec(), now, ALERT_DELAY_S);
        let Some(due) = self.tracker.due(now, ALERT_DELAY_S) else {
            return;
        };
        if self.is_webhook_down {
            self.tracker.record_failure("it returned 500", now);
            return;
        }
        let words = |sign: &str, all: &[(String, TrackedIssue)]| {
            let texts = all.iter().map(|(key, _)| format!("{sign}{key}"));
            texts.collect::<Vec<_>>()
        };
        let all = [words("+", &due.firing), words("-", &due.resolved)].concat();
        self.sent.push((now, all.join(" ")));
        self.tracker.record_sent(due, now);
    }

    /// Polls every five seconds. The issue is present at the times for which `is_present` returns true.
    fn watch(&mut self, from: i64, to: i64, is_present: impl Fn(i64) -> bool) {
        for now in (from..to).step_by(5) {
            let found = [health_issue("web")];
            self.poll(now, if is_present(now) { &found } else { &[] });
        }
    }
}

#[test]
fn issue_fires_once_and_resolves_once() {
    let mut fixture = Fixture::default();
    fixture.watch(0, 3600, |now| now < 1800);
    let expected = [(130, "+service/web"), (1830, "-service/web")];
    assert_eq!(fixture.sent, expected.map(|(now, text)| (now, text.to_string())));
    assert!(fixture.tracker.delivered_at.take().is_some());
    assert_eq!(fixture.tracker, AlertTracker::default());
}

#[test]
fn brief_issue_does_not_fire() {
    let mut fixture = Fixture::default();
    fixture.watch(0, 3600, |now| now % 600 < 110);
    assert!(fixture.sent.is_empty(), "{:?}", fixture.sent);
}

/// The service's tasks run for a few seconds after each restart, so the fault disappears briefly.
#[test]
fn crash_looping_service_fires_once() {
    let mut fixture = Fixture::default();
    fixture.watch(0, 3600, |now| now % 30 < 15);
    assert_eq!(fixture.sent.len(), 1, "{:?}", fixture.sent);
}

#[test]
fn progressing_update_does_not_fire() {
    let mut fixture = Fixture::default();
    for now in (0..3600).step_by(5) {
        let step = now as u64 / 100;
        fixture.poll(
            now,
            &[HealthIssue {
                progress: step,
                ..health_issue("web")
            }],
        );
    }
    assert!(fixture.sent.is_empty(), "{:?}", fixture.sent);
    // The update stalls.
    for now in (3600..3800).step_by(5) {
        fixture.poll(
            now,
            &[HealthIssue {
                progress: 35,
                ..health_issue("web")
            }],
        );
    }
    assert_eq!(fixture.sent.len(), 1);
}

#[test]
fn related_issues_are_grouped() {
    let mut fixture = Fixture::default();
    for now in (0..200).step_by(5) {
        let found = [health_issue("a"), health_issue("b"), health_issue("c")];
        fixture.poll(now, &found[..(now as usize / 5 + 1).min(3)]);
    }
    assert_eq!(
        fixture.sent,
        [(130, "+service/a +service/b +service/c".to_string())]
    );
}

#[test]
fn alerts_are_resent_after_webhook_failure() {
    let mut fixture = Fixture {
        is_webhook_down: true,
        ..Fixture::default()
    };
    fixture.watch(0, 1000, |now| now < 300);
    assert_eq!(fixture.tracker.error, "it returned 500");
    assert!(
        (4..10).contains(&fixture.tracker.failures),
        "{:?}",
        fixture.tracker
    );
    fixture.is_webhook_down = false;
    fixture.watch(1000, 2000, |_| false);
    let texts: Vec<&str> = fixture.sent.iter().map(|(_, text)| text.as_str()).collect();
    assert_eq!(texts, ["-service/web"]);
    assert!(fixture.tracker.delivered_at.take().is_some());
    assert_eq!(fixture.tracker, AlertTracker::default());
}

#[test]
fn first_message_is_retried_until_it_arrives() {
    let mut tracker = AlertTracker::default();
    assert!(tracker.needs_first_message(0));
    tracker.record_failure("it returned 500", 0);
    assert!(!tracker.needs_first_message(4) && tracker.needs_first_message(5));
    tracker.record_sent(DueAlerts::default(), 5);
    let stored = tracker.persistent_state(5, ALERT_DELAY_S);
    assert!(!stored.needs_first_message(i64::MAX) && stored.failures == 0);
}

#[test]
fn escalated_issue_fires_again() {
    let mut fixture = Fixture::default();
    let worse = |now: i64| {
        let mut health_issue = health_issue("web");
        if now >= 1000 {
            health_issue.finding.severity = Severity::Error;
        }
        health_issue
    };
    for now in (0..2000).step_by(5) {
        fixture.poll(now, &[worse(now)]);
    }
    let times: Vec<i64> = fixture.sent.iter().map(|(now, _)| *now).collect();
    assert_eq!(times, [130, 1130]);
}

proptest! {
    /// The leader changes repeatedly, and each new leader knows only what its predecessor stored.
    #[test]
    fn leader_change_neither_repeats_nor_loses_alerts(
        changes in proptest::collection::btree_set(0i64..3600, 0..5),
    ) {
        let mut fixture = Fixture::default();
        for now in (0..3600).step_by(5) {
            if changes.iter().any(|change| (now..now + 5).contains(change)) {
                let stored = serde_json::to_string(&fixture.tracker.persistent_state(now, ALERT_DELAY_S)).unwrap();
                fixture.tracker = serde_json::from_str(&stored).unwrap();
            }
            let found = [health_issue("web")];
            fixture.poll(now, if now < 1800 { &found } else { &[] });
        }
        let texts: Vec<&str> = fixture.sent.iter().map(|(_, text)| text.as_str()).collect();
        prop_assert_eq!(texts, ["+service/web", "-service/web"]);
    }
}

#[test]
fn brief_issue_is_not_persisted() {
    let mut tracker = AlertTracker::default();
    for now in (0..25).step_by(5) {
        tracker.observe(vec![health_issue("web")], now, ALERT_DELAY_S);
        assert_eq!(
            tracker.persistent_state(now, ALERT_DELAY_S),
            AlertTracker::default()
        );
    }
    tracker.observe(vec![health_issue("web")], 30, ALERT_DELAY_S);
    let kept = tracker.persistent_state(30, ALERT_DELAY_S);
    assert_eq!(kept.issues["service/web"].since, 0);
    tracker.observe(vec![health_issue("web")], 60, ALERT_DELAY_S);
    assert_eq!(
        tracker.persistent_state(60, ALERT_DELAY_S),
        kept,
        "nothing new is to be stored"
    );
}

#[test]
fn a_silenced_issue_is_not_resolved_and_fires_again_after_its_silence() {
    let mut fixture = Fixture::default();
    fixture.watch(0, 600, |_| true);
    let silence = Silence {
        check: "service".into(),
        object: "web".into(),
        expires_at: None,
    };
    fixture.tracker.forget([&silence].into_iter());
    fixture.watch(600, 3600, |now| now >= 1800);
    let expected = [(130, "+service/web"), (1930, "+service/web")];
    assert_eq!(fixture.sent, expected.map(|(now, text)| (now, text.to_string())));
}
