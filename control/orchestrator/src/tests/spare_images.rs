//! Tests which node gets a spare copy of an image, where tasks go after a failure, and which images must stay.

use std::collections::BTreeSet;

use skep_model::*;

use super::volume_backups::{accept, add_node, create, items};
use super::world::{World, node};
use crate::cleanup::needed_images;
use crate::conditions::{Evidence, evaluate, issues};
use crate::spare_images::hash;

const IMAGE: &str = "registry.example/web:1";
const NODES: [&str; 4] = ["n1", "n2", "n3", "n4"];

fn swarm(mut world: World, volumes: &[&str], change: impl FnOnce(&mut ServiceSpec)) -> World {
    NODES.into_iter().for_each(|id| add_node(&mut world, id));
    world.set_availability("m1", Availability::Drain);
    create(&mut world, "web", volumes, |spec| {
        spec.task.container.image = IMAGE.to_string();
        spec.task.container.registry_auth = Some("login".to_string());
        change(spec);
    });
    world.settle();
    world
}

fn spares(world: &World) -> Vec<&'static str> {
    let has_spare = |id: &&str| items(world, id).spare_images.contains_key(IMAGE);
    NODES.into_iter().filter(has_spare).collect()
}

fn report(world: &mut World, id: &str, change: impl FnOnce(&mut SpareImages)) {
    let mut description = node(id).description.unwrap();
    change(description.spare_images.insert(SpareImages::default()));
    let report = ReportNode {
        id: id.into(),
        description: Some(description),
        ..ReportNode::default()
    };
    accept(world, Change::ReportNode(report));
}

fn home(world: &World) -> String {
    world.task("web.1").unwrap().node_id.to_string()
}

fn settle_later(world: &mut World) {
    for _ in 0..2 {
        world.settle();
        world.now += 10 * SECOND;
    }
    world.settle();
}

fn constrain(constraint: &'static str) -> impl FnOnce(&mut ServiceSpec) {
    move |spec| spec.task.placement.get_or_insert_default().constraints = vec![constraint.into()]
}

#[test]
fn only_a_service_with_a_login_that_could_move_gets_a_copy() {
    let new = World::new;
    assert_eq!(spares(&swarm(new(), &[], |_| ())).len(), 1);
    for (name, world) in [
        (
            "no login",
            swarm(new(), &[], |spec| spec.task.container.registry_auth = None),
        ),
        (
            "empty login",
            swarm(new(), &[], |spec| {
                spec.task.container.registry_auth = Some("e30=".into())
            }),
        ),
        ("one node", swarm(new(), &[], constrain("node.hostname==n2"))),
        ("no node", swarm(new(), &[], constrain("node.labels.gpu==1"))),
        ("data without a backup", swarm(new(), &["data"], |_| ())),
        ("level 3", swarm(World::at_level(3), &[], |_| ())),
    ] {
        assert_eq!(spares(&world), [""; 0], "{name}");
    }
}

#[test]
fn a_copy_goes_to_an_eligible_node_with_space_and_stays_there() {
    let mut world = swarm(World::new(), &[], constrain("node.hostname!=n4"));
    let [first] = spares(&world)[..] else { panic!() };
    report(&mut world, first, |report| report.lacks_space = true);
    let [second] = spares(&world)[..] else { panic!() };
    assert_eq!(
        BTreeSet::from([&*home(&world), first, second]),
        ["n1", "n2", "n3"].into()
    );
    report(&mut world, second, |report| {
        (report.present, report.lacks_space) = (vec![hash(IMAGE)], true);
    });
    report(&mut world, first, |_| ());
    assert_eq!(spares(&world), [second]);
}

#[test]
fn a_task_fails_over_to_the_copy() {
    for holder in ["n2", "n3", "n4"] {
        let mut world = swarm(World::new(), &[], |_| ());
        assert_eq!(home(&world), "n1");
        report(&mut world, holder, |report| report.present = vec![hash(IMAGE)]);
        world.set_state("n1", NodeState::Down);
        settle_later(&mut world);
        assert_eq!(home(&world), holder);
    }
}

#[test]
fn after_a_failed_pull_a_replica_joins_the_node_that_has_the_image() {
    let mut world = swarm(World::new(), &[], |spec| {
        spec.mode = super::world::service_spec("web", 2).mode;
    });
    let survivor = world.task("web.2").unwrap().node_id.clone();
    world.set_state(&home(&world), NodeState::Down);
    world.plan();
    assert_ne!(home(&world), survivor.as_str());
    world.report("web.1", TaskState::Rejected);
    settle_later(&mut world);
    assert_eq!(home(&world), survivor.as_str());
}

#[test]
fn only_the_chosen_node_can_report_a_refused_login() {
    let mut world = swarm(World::new(), &[], |_| ());
    let warnings = |world: &World| {
        let all = issues(&evaluate(&world.state, &Evidence::default())).into_iter();
        all.filter(|issue| issue.finding.id.as_str() == "registry-login")
            .count()
    };
    let [spare] = spares(&world)[..] else { panic!() };
    for id in NODES.into_iter().filter(|id| *id != spare) {
        report(&mut world, id, |report| report.refused = vec![hash(IMAGE)]);
    }
    assert_eq!(warnings(&world), 0);
    report(&mut world, spare, |report| report.refused = vec![hash(IMAGE)]);
    assert_eq!(warnings(&world), 1);
}

#[test]
fn an_older_level_stores_no_report() {
    let mut world = swarm(World::at_level(3), &[], |_| ());
    report(&mut world, "n2", |report| report.lacks_space = true);
    assert_eq!(world.state.nodes["n2"].description, node("n2").description);
}

#[test]
fn current_and_previous_images_are_needed() {
    let mut world = swarm(World::new(), &[], |_| ());
    create(&mut world, "other", &[], |spec| {
        spec.task.container.image = "secret/other".into()
    });
    create(&mut world, "by-id", &[], |spec| {
        spec.task.container.image = "sha256:00ff".into()
    });
    for image in ["docker.io/library/web:2", "web:3"] {
        let service = world.state.services["web"].clone();
        let mut spec = service.spec.clone();
        spec.task.container.image = image.to_string();
        let update = UpdateService {
            id: service.id.clone(),
            version: service.meta.version,
            spec,
            rollback: false,
        };
        accept(&mut world, Change::UpdateService(update));
        settle_later(&mut world);
    }
    let repositories = ["web".to_string(), "registry.example/web".to_string()];
    assert_eq!(
        needed_images(&world.state, &"n4".into(), &repositories),
        ["docker.io/library/web:2", "sha256:00ff", "web:3"]
    );
}
