//! Tests of when alerts are sent, with a clock that the tests set.

use proptest::prelude::*;
use skep_model::api::finding::Severity;

use super::*;

const ALERT_DELAY_S: i64 = 120;

fn fault(object: &str) -> HealthIssue {
    let text = format!("service {object} lacks tasks");
    HealthIssue::new(object, Finding::warning("service", text, "fix it"))
}

/// A leader, and a webhook server that accepts every message.
#[derive(Default)]
struct World {
    memory: AlertTracker,
    told: Vec<(i64, String)>,
    is_deaf: bool,
}

impl World {
    fn poll(&mut self, now: i64, found: &[HealthIssue]) {
        self.memory.observe(found.to_vec(), now, ALERT_DELAY_S);
        let Some(due) = self.memory.due(now, ALERT_DELAY_S) else {
            return;
        };
        if self.is_deaf {
            self.memory.record_failure("it answered 500", now);
            return;
        }
        let words = |sign: &str, all: &[(String, TrackedIssue)]| {
            let texts = all.iter().map(|(key, _)| format!("{sign}{key}"));
            texts.collect::<Vec<_>>()
        };
        let all = [words("+", &due.firing), words("-", &due.resolved)].concat();
        self.told.push((now, all.join(" ")));
        self.memory.record_sent(due, now);
    }

    /// Polls every five seconds. The fault is present at the times for which `is_there` returns true.
    fn watch(&mut self, from: i64, to: i64, is_there: impl Fn(i64) -> bool) {
        for now in (from..to).step_by(5) {
            let found = [fault("web")];
            self.poll(now, if is_there(now) { &found } else { &[] });
        }
    }
}

#[test]
fn a_fault_is_told_once_when_it_has_lasted_and_once_when_it_ends() {
    let mut world = World::default();
    world.watch(0, 3600, |now| now < 1800);
    let expected = [(130, "+service/web"), (1830, "-service/web")];
    assert_eq!(world.told, expected.map(|(now, text)| (now, text.to_string())));
    assert_eq!(world.memory, AlertTracker::default());
}

#[test]
fn what_is_soon_over_wakes_nobody() {
    let mut world = World::default();
    world.watch(0, 3600, |now| now % 600 < 110);
    assert!(world.told.is_empty(), "{:?}", world.told);
}

/// The service's tasks run for a few seconds after each restart, so the fault disappears briefly.
#[test]
fn a_service_that_always_fails_is_one_fault() {
    let mut world = World::default();
    world.watch(0, 3600, |now| now % 30 < 15);
    assert_eq!(world.told.len(), 1, "{:?}", world.told);
}

#[test]
fn an_update_that_goes_on_is_no_fault() {
    let mut world = World::default();
    for now in (0..3600).step_by(5) {
        let step = now as u64 / 100;
        world.poll(
            now,
            &[HealthIssue {
                progress: step,
                ..fault("web")
            }],
        );
    }
    assert!(world.told.is_empty(), "{:?}", world.told);
    // The update stalls.
    for now in (3600..3800).step_by(5) {
        world.poll(
            now,
            &[HealthIssue {
                progress: 35,
                ..fault("web")
            }],
        );
    }
    assert_eq!(world.told.len(), 1);
}

#[test]
fn what_follows_from_one_cause_is_one_message() {
    let mut world = World::default();
    for now in (0..200).step_by(5) {
        let found = [fault("a"), fault("b"), fault("c")];
        world.poll(now, &found[..(now as usize / 5 + 1).min(3)]);
    }
    assert_eq!(
        world.told,
        [(130, "+service/a +service/b +service/c".to_string())]
    );
}

#[test]
fn a_server_that_takes_nothing_hears_all_of_it_later() {
    let mut world = World {
        is_deaf: true,
        ..World::default()
    };
    world.watch(0, 1000, |now| now < 300);
    assert_eq!(world.memory.error, "it answered 500");
    assert!((4..10).contains(&world.memory.failures), "{:?}", world.memory);
    world.is_deaf = false;
    world.watch(1000, 2000, |_| false);
    let texts: Vec<&str> = world.told.iter().map(|(_, text)| text.as_str()).collect();
    assert_eq!(texts, ["-service/web"]);
    assert_eq!(world.memory, AlertTracker::default());
}

#[test]
fn a_fault_that_gets_worse_is_told_again() {
    let mut world = World::default();
    let worse = |now: i64| {
        let mut fault = fault("web");
        if now >= 1000 {
            fault.finding.severity = Severity::Error;
        }
        fault
    };
    for now in (0..2000).step_by(5) {
        world.poll(now, &[worse(now)]);
    }
    let times: Vec<i64> = world.told.iter().map(|(now, _)| *now).collect();
    assert_eq!(times, [130, 1130]);
}

proptest! {
    /// The leader changes repeatedly, and each new leader knows only what its predecessor stored.
    #[test]
    fn another_leader_sends_nothing_twice_and_forgets_nothing(
        changes in proptest::collection::btree_set(0i64..3600, 0..5),
    ) {
        let mut world = World::default();
        for now in (0..3600).step_by(5) {
            if changes.iter().any(|change| (now..now + 5).contains(change)) {
                let stored = serde_json::to_string(&world.memory.persistent_state(now, ALERT_DELAY_S)).unwrap();
                world.memory = serde_json::from_str(&stored).unwrap();
            }
            let found = [fault("web")];
            world.poll(now, if now < 1800 { &found } else { &[] });
        }
        let texts: Vec<&str> = world.told.iter().map(|(_, text)| text.as_str()).collect();
        prop_assert_eq!(texts, ["+service/web", "-service/web"]);
    }
}

#[test]
fn a_short_fault_is_not_stored() {
    let mut memory = AlertTracker::default();
    for now in (0..25).step_by(5) {
        memory.observe(vec![fault("web")], now, ALERT_DELAY_S);
        assert_eq!(
            memory.persistent_state(now, ALERT_DELAY_S),
            AlertTracker::default()
        );
    }
    memory.observe(vec![fault("web")], 30, ALERT_DELAY_S);
    let kept = memory.persistent_state(30, ALERT_DELAY_S);
    assert_eq!(kept.faults["service/web"].since, 0);
    memory.observe(vec![fault("web")], 60, ALERT_DELAY_S);
    assert_eq!(
        memory.persistent_state(60, ALERT_DELAY_S),
        kept,
        "nothing new is to be stored"
    );
}
