//! Tests the findings and warnings about services that have other data than their user may expect.

use skep_model::*;

use super::script::service;
use super::volume_backups::{accept, add_node};
use super::world::{World, service_spec};
use crate::conditions::{Evidence, evaluate, issues};
use crate::volume::deploy_warnings::warnings;

const ON_N2: (&str, &str) = ("constraint", "node.hostname==n2");

fn spec(name: &str, options: &[(&str, &str)]) -> ServiceSpec {
    let mut spec = service_spec(name, 1);
    for (option, value) in [("volume", "data")].iter().chain(options) {
        service::set(&mut spec, option, value);
    }
    spec
}

fn create(world: &mut World, name: &str, options: &[(&str, &str)]) {
    world.now += SECOND;
    let (id, spec) = (name.into(), spec(name, options));
    accept(world, Change::CreateService(CreateService { id, spec }));
    world.settle();
}

/// `db` runs on `n1`.
fn world() -> World {
    let mut world = World::new();
    add_node(&mut world, "n1");
    add_node(&mut world, "n2");
    create(&mut world, "db", &[]);
    world
}

fn findings(world: &World) -> String {
    let evidence = Evidence {
        now: world.now / SECOND,
        ..Evidence::default()
    };
    let all = issues(&evaluate(&world.state, &evidence))
        .into_iter()
        .map(|issue| issue.finding);
    let of_volumes = all.filter(|finding| finding.id.starts_with("volume-"));
    Vec::from_iter(of_volumes.map(|finding| finding.to_line())).join("\n")
}

#[test]
fn services_that_see_different_files_are_reported_unless_one_is_unpinned() {
    let after = |options: &[(&str, &str)]| {
        let mut world = world();
        create(&mut world, "dump", options);
        findings(&world)
    };
    let found = after(&[ON_N2]);
    assert!(
        found.starts_with("services db on n1 and dump on n2 see different files in volume data"),
        "{found}"
    );
    assert_eq!(after(&[]), "");
    assert_eq!(after(&[ON_N2, ("label", "skep.volume.affinity=false")]), "");
}

#[test]
fn a_rename_away_from_the_data_is_reported_until_it_is_confirmed() {
    let mut world = world();
    accept(
        &mut world,
        Change::RemoveService(RemoveService { id: "db".into() }),
    );
    create(&mut world, "renamed", &[ON_N2]);
    let found = findings(&world);
    assert!(
        found.starts_with("volume data on n2 started without the earlier data from n1, which n1 has now"),
        "{found}"
    );
    let record = world
        .state
        .volumes
        .values()
        .find(|record| record.node_id == "n2")
        .unwrap();
    assert!(
        found.contains(&format!("confirm it: skep volume choose {} node:n2;", record.id)),
        "{found}"
    );
    let confirm = ChooseVolume {
        id: record.id.clone(),
        generation: record.generation,
        source: VolumeSource::Existing.into(),
        node_id: "n2".into(),
        ..ChooseVolume::default()
    };
    accept(&mut world, Change::ChooseVolume(confirm));
    assert_eq!(findings(&world), "");
}

#[test]
fn a_duplicate_gets_a_warning_and_a_finding() {
    let mut world = world();
    let options = [("program", "db")];
    let warned = warnings(&world.state, &spec("new", &options), world.now + SECOND).concat();
    assert!(warned.ends_with("docker service rm db"), "{warned}");
    create(&mut world, "new", &options);
    assert!(
        findings(&world).ends_with("docker service rm db"),
        "{}",
        findings(&world)
    );
}

#[test]
fn start_first_on_a_pinned_volume_gets_a_warning() {
    let world = world();
    let warned = |option| {
        let spec = spec("db", &[("order", "start-first"), option]);
        warnings(&world.state, &spec, world.now).concat()
    };
    assert!(warned(("env", "A=1")).contains("two tasks of service db write to volume data at once"));
    assert_eq!(warned(("replicas", "0")), "");
    assert_eq!(warned(("label", "skep.volume.shared=true")), "");
    assert_eq!(warned(("label", "skep.volume.affinity=false")), "");
}
