//! Histories that the checker must accept or reject, and a comparison with a search through all orders.

use skep_sim::SeededRng;

use super::Outcome::{Conflict, Done, Refused, Unknown};
use super::*;

fn at(began: u64, ended: u64, event: Event) -> Operation {
    Operation {
        node: 1,
        began: Duration::from_secs(began),
        ended: Duration::from_secs(ended),
        event,
    }
}

fn read(began: u64, ended: u64, value: Value) -> Operation {
    at(
        began,
        ended,
        Event::Read {
            value,
            version: value,
        },
    )
}

fn swap(began: u64, ended: u64, from: Value, to: Value, outcome: Outcome) -> Operation {
    at(began, ended, Event::Swap { from, to, outcome })
}

fn violation_reason(history: &[Operation]) -> &'static str {
    check(history)
        .err()
        .map_or("linearizable", |violation| violation.why)
}

#[test]
fn reads_during_a_write_see_the_old_value_and_then_the_new_one() {
    let write = swap(1, 9, 0, 1, Done);
    assert_eq!(
        violation_reason(&[write, read(2, 3, 0), read(4, 5, 1)]),
        "linearizable"
    );
    assert_eq!(violation_reason(&[write, read(2, 3, 1), read(4, 5, 0)]), ORDER);
}

#[test]
fn a_stale_read_is_shown_with_the_write_that_it_missed() {
    let write = swap(3, 4, 0, 1, Done);
    let stale = read(7, 8, 0);
    let violation = check(&[read(1, 2, 0), write, read(5, 9, 1), stale]).unwrap_err();
    assert_eq!((violation.why, violation.operations), (ORDER, vec![write, stale]));
}

#[test]
fn a_write_that_timed_out_happens_later_or_never() {
    let write = swap(3, 4, 0, 1, Unknown);
    assert_eq!(
        violation_reason(&[write, read(5, 6, 0), read(7, 8, 1)]),
        "linearizable"
    );
    assert_eq!(
        violation_reason(&[write, swap(5, 6, 0, 2, Done), read(7, 8, 2)]),
        "linearizable"
    );
    assert_eq!(
        violation_reason(&[write, swap(5, 6, 0, 2, Conflict)]),
        "linearizable"
    );
    assert_eq!(
        violation_reason(&[write, swap(5, 6, 0, 2, Conflict), read(7, 8, 0)]),
        ORDER
    );
    assert_eq!(violation_reason(&[read(1, 2, 1), write]), ORDER);
}

#[test]
fn lost_refused_and_repeated_writes_are_rejected() {
    assert_eq!(
        violation_reason(&[swap(1, 4, 0, 1, Done), swap(2, 3, 0, 2, Done)]),
        TWICE
    );
    assert_eq!(
        violation_reason(&[swap(1, 2, 0, 1, Refused), read(3, 4, 1)]),
        PHANTOM
    );
    assert_eq!(violation_reason(&[read(3, 4, 7)]), PHANTOM);
    assert_eq!(violation_reason(&[swap(1, 2, 0, 1, Conflict)]), NO_CONFLICT);
    let again = at(5, 6, Event::Read { value: 1, version: 9 });
    assert_eq!(
        violation_reason(&[swap(1, 2, 0, 1, Done), read(3, 4, 1), again]),
        VERSIONS
    );
}

/// The definition of linearizability: tries every operation that no other one must precede as the next.
fn has_an_order(left: &[Operation], now: Value) -> bool {
    let is_unknown = |operation: &Operation| matches!(operation.event, Event::Swap { outcome: Unknown, .. });
    let can_be_next = |at: usize| {
        let must_precede = |other: &Operation| !is_unknown(other) && other.ended < left[at].began;
        let after = match left[at].event {
            Event::Read { value, .. } => (value == now).then_some(now),
            Event::Swap { from, to, outcome } => match outcome {
                Done | Unknown => (from == now).then_some(to),
                Conflict => (from != now).then_some(now),
                Refused => Some(now),
            },
        };
        let rest = [&left[..at], &left[at + 1..]].concat();
        !left.iter().any(must_precede) && after.is_some_and(|after| has_an_order(&rest, after))
    };
    left.iter().all(is_unknown) || (0..left.len()).any(can_be_next)
}

fn random_history(rng: &mut SeededRng) -> Vec<Operation> {
    let mut history = Vec::new();
    let mut values = vec![INITIAL];
    for number in 1..=2 + rng.below(6) as u64 {
        let began = 2 * number + rng.below(4) as u64;
        let ended = began + rng.below(6) as u64;
        let read_before = history
            .iter()
            .filter_map(|operation: &Operation| match operation.event {
                Event::Read { value, .. } if operation.ended.as_secs() < began => Some(value),
                _ => None,
            });
        let known: Vec<Value> = read_before.chain([INITIAL]).collect();
        if rng.one_in(2) {
            history.push(read(began, ended, *rng.pick(&values)));
        } else {
            let outcome = *rng.pick(&[Done, Done, Unknown, Unknown, Conflict, Refused]);
            history.push(swap(began, ended, *rng.pick(&known), number, outcome));
            values.push(number);
        }
    }
    history
}

#[test]
fn checker_agrees_with_exhaustive_search() {
    let mut accepted = 0;
    for seed in 0..20_000 {
        let history = random_history(&mut SeededRng::new(seed));
        let expected = has_an_order(&history, INITIAL);
        assert_eq!(check(&history).is_ok(), expected, "{history:#?}");
        accepted += usize::from(expected);
    }
    assert!(
        (4_000..16_000).contains(&accepted),
        "{accepted} were linearizable"
    );
}
