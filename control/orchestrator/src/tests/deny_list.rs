//! Tests how bans are stored, expire and reach the nodes.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use prost::Message;
use skep_model::*;

use super::catalog::Followers;
use super::world::World;
use crate::network::deny_list::{MAX_BANS, bans, count, covering, next_expiry, parse};
use crate::snapshot;

fn update(world: &mut World, update: UpdateDenyList) -> Option<Rejection> {
    world.apply(Change::UpdateDenyList(update)).rejection
}

fn ban(world: &mut World, add: Vec<Address>, duration: Option<Nanos>) -> Option<Rejection> {
    let change = UpdateDenyList {
        add,
        duration,
        ..UpdateDenyList::default()
    };
    update(world, change)
}

fn network(text: &str) -> Vec<Address> {
    vec![parse(text).unwrap().into()]
}

fn consecutive(count: usize) -> Vec<Address> {
    let addresses = (0x0b00_0000_u32..).take(count).map(Ipv4Addr::from);
    addresses.map(|address| IpAddr::V4(address).into()).collect()
}

#[test]
fn a_ban_is_extended_but_never_shortened() {
    let mut world = World::new();
    ban(&mut world, network("192.0.2.0/24"), None);
    ban(&mut world, network("192.0.2.0/24"), Some(SECOND));
    assert_eq!(next_expiry(&world.state), None);
    for seconds in [60, 600, 6] {
        ban(&mut world, network("192.0.2.7"), Some(seconds * SECOND));
    }
    for (seconds, remaining) in [(590, 2), (20, 1)] {
        world.now += seconds * SECOND;
        update(&mut world, UpdateDenyList::default());
        assert_eq!(
            covering(&world.state, parse("192.0.2.7").unwrap()).count(),
            remaining
        );
    }
    assert_eq!(
        bans(&world.state).next().unwrap().network.to_string(),
        "192.0.2.0/24"
    );
}

#[test]
fn one_ban_sends_one_small_shard_of_a_long_list() {
    let mut world = World::new();
    let mut followers = Followers::default();
    let mut sync = |world: &World| followers.sync_node(&world.state, "m1", &BTreeSet::new());
    assert_eq!(ban(&mut world, consecutive(100_000), None), None);
    let before = sync(&world);
    ban(&mut world, network("2001:db8::/32"), None);
    let after = sync(&world);
    assert!(before.changes_to(&after).encoded_len() < 5000);
    let changes = DenyListChanges::between(&before.deny_list, &after.deny_list);
    assert_eq!(changes.added, [parse("2001:db8::/32").unwrap()]);
    assert!(changes.removed.is_empty());
    let restored = snapshot::decode(&snapshot::encode(&world.state)).unwrap();
    assert!(restored.deny_list == world.state.deny_list);
    let clear = UpdateDenyList {
        clear: true,
        ..UpdateDenyList::default()
    };
    update(&mut world, clear);
    let changes = DenyListChanges::between(&after.deny_list, &sync(&world).deny_list);
    assert_eq!(changes.removed.len(), 100_001);
}

#[test]
fn a_list_above_the_limit_changes_nothing() {
    let mut world = World::new();
    ban(&mut world, network("192.0.2.7"), None);
    let rejection = ban(&mut world, consecutive(MAX_BANS), None).unwrap();
    assert!(rejection.message.contains("200001 entries"), "{rejection:?}");
    assert_eq!(count(&world.state), 1);
}

#[test]
fn errors_quote_the_entry() {
    for (text, words) in [
        ("example.com", "'example.com' is neither"),
        ("10.1.2.3/8", "write 10.0.0.0/8 or 10.1.2.3"),
        ("::ffff:10.0.0.1", "write it as IPv4"),
    ] {
        let error = parse(text).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}
