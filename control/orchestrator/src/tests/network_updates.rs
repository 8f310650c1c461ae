//! Tests the commands that change an existing network.

use skep_model::*;

use super::script::run_line;
use super::volume_backups::accept;
use super::world::World;

#[test]
fn any_network_but_ingress_becomes_attachable() {
    let mut world = World::new();
    run_line(&mut world, "network add app");
    let attachable = ["app", "ingress"].map(|id| {
        let applied = world.apply(Change::MakeAttachable(MakeAttachable { id: id.into() }));
        (
            applied.rejection.is_none(),
            world.state.networks[id].spec.attachable,
        )
    });
    assert_eq!(attachable, [(true, true), (false, false)]);
}

#[test]
fn isolation_is_turned_on_and_off() {
    let mut world = World::new();
    run_line(&mut world, "network add app");
    let isolated = [Some(NetworkIsolation::default()), None].map(|isolation| {
        let id = "app".into();
        accept(
            &mut world,
            Change::IsolateNetwork(IsolateNetwork { id, isolation }),
        );
        world.state.networks["app"]
            .spec
            .labels
            .contains_key(ISOLATE_LABEL)
    });
    assert_eq!(isolated, [true, false]);
}
