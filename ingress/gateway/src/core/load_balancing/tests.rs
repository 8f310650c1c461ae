//! Tests how a task is chosen for a request.

use http::HeaderValue;
use proptest::prelude::*;

use super::*;

proptest! {
    #[test]
    fn chooses_only_available_tasks(loads in prop::collection::vec(prop::option::of(0..9_u32), 0..9), random: u64) {
        let chosen = choose(loads.len(), random, |index| loads[index]);
        prop_assert_eq!(chosen.is_some(), !loads.is_empty());
        if loads.iter().any(Option::is_some) {
            prop_assert!(loads[chosen.unwrap()].is_some());
        }
    }

    #[test]
    fn chooses_less_loaded_of_two_tasks(one in 0..9_u32, other in 0..9_u32, random: u64) {
        prop_assume!(one != other);
        let loads = [one, other];
        prop_assert_eq!(loads[choose(2, random, |index| Some(loads[index])).unwrap()], one.min(other));
    }
}

#[test]
fn every_task_is_eventually_chosen() {
    let mut seen = [0; 5];
    for random in 0..1000_u64 {
        // The constant spreads the numbers over all bits.
        let random = random.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        seen[choose(5, random, |_| Some(0)).unwrap()] += 1;
    }
    assert!(seen.iter().all(|times| (100..300).contains(times)), "{seen:?}");
}

#[test]
fn cookies_are_found_among_others() {
    let mut headers = HeaderMap::new();
    headers.append(COOKIE, HeaderValue::from_static("a=1; place=here;b=2"));
    headers.append(COOKIE, HeaderValue::from_static("c=x=y"));
    assert_eq!(cookie(&headers, "place"), Some("here"));
    assert_eq!(cookie(&headers, "b"), Some("2"));
    assert_eq!(cookie(&headers, "c"), Some("x=y"));
    assert_eq!(cookie(&headers, "ace"), None);
}
