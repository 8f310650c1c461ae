//! Tests commands that are proposed again because their response was lost.

use skep_model::*;

use super::world::World;
use crate::snapshot::{decode, encode};

const PROPOSER: u64 = 1 << 40;

fn create(world: &World, name: &str, ticket: RequestId) -> Command {
    let spec = NetworkSpec {
        name: name.into(),
        ..Default::default()
    };
    Command {
        now: world.now,
        change: Some(Change::CreateNetwork(CreateNetwork {
            id: name.into(),
            spec,
        })),
        request_id: Some(ticket),
    }
}

fn ticket(number: u64, first_waiting: u64) -> RequestId {
    RequestId {
        proposer: PROPOSER,
        number,
        first_pending: first_waiting,
    }
}

#[test]
fn retry_returns_cached_response_without_reapplying() {
    let mut world = World::new();
    let again = create(&world, "app", ticket(1, 1));
    let another = create(&world, "app", ticket(2, 1));
    let index = world.state.index;
    let first = world.apply_entry(index + 1, &again);
    assert_eq!(first.rejection, None);
    // A leader that was restored from a snapshot gives the same response.
    world.state = decode(&encode(&world.state)).unwrap();
    assert_eq!(world.apply_entry(index + 2, &again), first);
    assert_eq!(world.state.index, index + 2);
    let refused = world.apply_entry(index + 3, &another).rejection;
    assert_eq!(refused.unwrap().code(), Code::AlreadyExists);
}

#[test]
fn response_is_cached_while_proposer_waits() {
    let mut world = World::new();
    let slow = create(&world, "slow", ticket(1, 1));
    let mut index = world.state.index + 1;
    let first = world.apply_entry(index, &slow);
    // Another proposer sends thousands of commands, and its clock is years ahead.
    for number in 2..5000 {
        index += 1;
        let ticket = RequestId {
            proposer: 1,
            number,
            first_pending: number,
        };
        let mut other = create(&world, "slow", ticket);
        other.now += i64::MAX / 8;
        world.apply_entry(index, &other);
    }
    assert_eq!(world.apply_entry(index + 1, &slow), first);
    // The first proposer has now received its response, and acknowledges it in its next command.
    world
        .state
        .apply(index + 2, &create(&world, "next", ticket(5000, 5000)));
    let remove = Change::RemoveNetwork(RemoveNetwork { id: "slow".into() });
    assert_eq!(world.apply(remove).rejection, None);
    let late = world.apply_entry(world.state.index + 1, &slow);
    assert_eq!(late.rejection.unwrap().code(), Code::Unavailable);
    assert!(
        !world.state.networks.contains_key("slow"),
        "a late copy is not applied again"
    );
    assert!(
        encode(&world.state).len() < 4000,
        "what nobody needs is forgotten"
    );
}

#[test]
fn evicts_least_recently_active_proposer() {
    let mut world = World::new();
    for proposer in 1..1000 {
        let ticket = RequestId {
            proposer,
            number: 1,
            first_pending: 1,
        };
        let command = create(&world, "app", ticket);
        world.apply_entry(world.state.index + 1, &command);
    }
    let known = world.state.responses.records().len();
    assert!((100..1000).contains(&known), "{known}");
}
