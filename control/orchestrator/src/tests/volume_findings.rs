//! Tests the findings and warnings about services that have other data than their user may expect.

use skep_model::*;

use super::script::{run_line, service};
use super::volume_backups::{accept, add_node, items};
use super::volume_records::scan;
use super::world::{World, node, service_spec};
use crate::conditions::{Evidence, evaluate, issues};
use crate::volume::deploy_warnings::warnings;
use crate::volume::replication::failover::recovery_advice;
use crate::volume_data::local_volumes;
use crate::volume_data::records::candidates;
use crate::volume_data::records::verify_on_node::{self, DiskState};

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

pub fn findings(world: &World) -> String {
    let evidence = Evidence {
        now: world.now / SECOND,
        ..Evidence::default()
    };
    let all = issues(&evaluate(&world.state, &evidence))
        .into_iter()
        .map(|issue| issue.finding);
    let of_volumes = all.filter(|finding| finding.id.as_str().starts_with("volume-"));
    Vec::from_iter(of_volumes.map(|finding| finding.to_line())).join("\n")
}

/// Runs `skep volume choose` for the node's own volume `data`.
pub fn confirm(world: &mut World, node: &str) {
    let record = local_volumes::record(&world.state, &node.into(), "data").unwrap();
    let choice = ChooseVolume {
        id: record.id.clone(),
        generation: record.generation,
        source: VolumeSource::Existing.into(),
        node_id: node.into(),
        ..ChooseVolume::default()
    };
    accept(world, Change::ChooseVolume(choice));
    world.settle();
}

fn report_name(world: &mut World, node: &str, name: &str) {
    let report = ReportVolumes {
        node_id: node.into(),
        kind: VolumeReportKind::Names.into(),
        names: vec![name.to_string()],
        ..ReportVolumes::default()
    };
    accept(world, Change::ReportVolumes(report));
}

#[test]
fn one_name_on_several_nodes_is_confirmed_without_losing_a_pin() {
    const ON_N3: (&str, &str) = ("constraint", "node.hostname==n3");
    let mut world = world();
    add_node(&mut world, "n3");
    create(&mut world, "db2", &[ON_N2]);
    create(&mut world, "db3", &[ON_N3]);
    let tasks = world.state.tasks.clone();
    for (node, count) in [("n2", 2), ("n3", 1)] {
        let found = findings(&world);
        assert!(
            found.lines().count() == count && found.contains(&format!("node:{node}")),
            "{found}"
        );
        confirm(&mut world, node);
    }
    assert_eq!((findings(&world).as_str(), &world.state.tasks), ("", &tasks));
    // A new deployment creates the services in any order.
    for id in ["db", "db2", "db3"] {
        accept(&mut world, Change::RemoveService(RemoveService { id: id.into() }));
    }
    world.settle();
    create(&mut world, "db3", &[ON_N3]);
    create(&mut world, "db2", &[ON_N2]);
    create(&mut world, "db", &[]);
    assert_eq!(findings(&world), "");
}

#[test]
fn an_unrecorded_volume_is_preferred_only_if_it_is_the_only_one_of_its_name() {
    let start = |nodes: &[&str], options: &[(&str, &str)]| {
        let mut world = World::new();
        ["n1", "n2", "n3"]
            .into_iter()
            .for_each(|node| add_node(&mut world, node));
        nodes
            .iter()
            .for_each(|node| report_name(&mut world, node, "data"));
        create(&mut world, "db", options);
        assert_eq!(findings(&world), "");
        world.state.volumes.values().next().unwrap().hostname.clone()
    };
    assert_eq!(start(&["n3"], &[]), "n3");
    assert_eq!(start(&["n2", "n3"], &[]), "n1");
    assert_eq!(start(&["n3"], &[ON_N2]), "n2");
}

#[test]
fn an_unrecorded_volume_is_offered_if_its_name_has_a_record() {
    let mut world = world();
    add_node(&mut world, "n3");
    report_name(&mut world, "n3", "data");
    let away = spec("db", &[("constraint", "node.hostname!=n1")]);
    let warned = warnings(&world.state, &away, world.now).concat();
    let choices = "Choices: see which data exists: skep volume choose data; or if n3 has the right data";
    assert!(warned.contains(choices), "{warned}");
    let record = world.state.volumes.values().next().unwrap();
    let all = candidates::list_with_unrecorded(&world.state, record).into_iter();
    assert_eq!(
        Vec::from_iter(all.map(|candidate| candidate.name)),
        ["node:n1", "node:n3", "empty"]
    );
}

#[test]
fn a_trailing_slash_does_not_hide_a_duplicate() {
    let world = world();
    let mut renamed = spec("new", &[("program", "db")]);
    renamed.task.container.mounts[0].target.push('/');
    let warned = warnings(&world.state, &renamed, world.now + SECOND).concat();
    assert!(warned.contains("is a duplicate"), "{warned}");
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
        found.contains(&format!(
            "confirm it with 'skep volume choose {} node:n2';",
            record.id
        )),
        "{found}"
    );
    confirm(&mut world, "n2");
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

#[test]
fn a_replacement_host_with_the_copied_data_is_no_empty_start() {
    for has_data in [true, false] {
        let mut world = world();
        run_line(&mut world, "node down n1");
        let mut node = node("n3");
        node.description.get_or_insert_default().hostname = "n1".to_string();
        accept(&mut world, Change::CreateNode(CreateNode { node }));
        report_name(&mut world, "n2", "data");
        report_name(&mut world, "n3", "data");
        world.settle();
        let advice = recovery_advice(&world.state, &"n1".into()).to_string();
        assert!(advice.ends_with("skep volume choose data node:n3"), "{advice}");

        run_line(&mut world, "node rm n1");
        world.plan();
        let disk = DiskState {
            exists: true,
            has_data,
            ..DiskState::default()
        };
        let marker = verify_on_node::marker(&items(&world, "n3").volumes["data"], &disk);
        world.settle();
        scan(&mut world, "n3", &[("data", VolumeState::InPlace)], vec![marker]);
        assert_eq!(findings(&world).contains("without the earlier data"), !has_data);
    }
}

#[test]
fn the_advice_for_a_returned_host_names_the_volume_that_it_lacks() {
    let mut world = world();
    for line in [
        "service create two --volume rows --volume log --constraint node.hostname==n1",
        "settle",
        "node down n1",
    ] {
        run_line(&mut world, line);
    }
    let mut node = node("n3");
    node.description.get_or_insert_default().hostname = "n1".to_string();
    accept(&mut world, Change::CreateNode(CreateNode { node }));
    for (names, is_complete) in [(&["log"][..], false), (&["log", "rows"], true)] {
        let records = names
            .iter()
            .flat_map(|name| local_volumes::named(&world.state, name));
        let markers = records.map(VolumeRecord::marker).collect();
        scan(&mut world, "n3", &[], markers);
        let advice = recovery_advice(&world.state, &"n1".into());
        assert_eq!(
            advice.explanation.contains("but not of"),
            !is_complete,
            "{advice}"
        );
        assert!(advice.last_resort.unwrap().command.ends_with("node:n3"));
    }
}

#[test]
fn the_advice_for_a_manager_with_autolock_is_to_unlock_it() {
    let mut world = world();
    run_line(&mut world, "node down n1");
    for (key, raft_id, is_unlock) in [("key", 7, true), ("key", 0, false), ("", 7, false)] {
        let mut state = world.state.clone();
        std::sync::Arc::make_mut(state.cluster.as_mut().unwrap()).unlock_key = key.into();
        let node = Node {
            raft_id,
            ..Node::clone(&state.nodes["n1"])
        };
        state.nodes.insert("n1".into(), node.into());
        let advice = recovery_advice(&state, &"n1".into());
        assert_eq!(advice.command == "docker swarm unlock", is_unlock, "{advice}");
    }
}
