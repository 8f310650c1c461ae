//! Tests the swarm's default egress rules.

use std::collections::BTreeSet;

use skep_model::*;

use super::allow_list::{create, swarm, try_apply, update};
use super::world::*;
use crate::network::default_egress;

const RULES: &str = "all,!metadata";

fn world() -> World {
    let mut world = swarm();
    let spec = NetworkSpec {
        name: "app".to_string(),
        ..Default::default()
    };
    let network = Change::CreateNetwork(CreateNetwork {
        id: "app".into(),
        spec,
    });
    assert_eq!(try_apply(&mut world, network), Ok(()));
    world
}

fn on_overlay(name: &str) -> ServiceSpec {
    let mut spec = service_spec(name, 1);
    spec.task.networks.push(NetworkAttachmentConfig {
        target: "app".into(),
        ..Default::default()
    });
    spec
}

fn with_rules(mut spec: ServiceSpec, rules: &str) -> ServiceSpec {
    spec.labels.insert(EGRESS_LABEL.to_string(), rules.to_string());
    spec
}

fn set_default(world: &mut World, rules: &str, audit: bool) -> Result<(), String> {
    let mut spec = world.state.cluster.as_ref().unwrap().spec.clone();
    spec.labels.insert(EGRESS_LABEL.to_string(), rules.to_string());
    spec.labels
        .insert(DEFAULT_AUDIT_LABEL.to_string(), audit.to_string());
    let change = UpdateCluster {
        spec: Some(spec),
        ..Default::default()
    };
    try_apply(world, Change::UpdateCluster(change))
}

/// The assignment of the service's task.
fn task(world: &World, service: &str) -> TaskAssignment {
    let items = world.items("n1", &BTreeSet::new());
    let mut tasks = items.tasks.values();
    TaskAssignment::clone(tasks.find(|task| task.service.name == service).unwrap())
}

fn rules(world: &World, service: &str) -> Option<String> {
    task(world, service).workload.unwrap().egress
}

#[test]
fn the_default_applies_to_services_without_own_rules() {
    let mut world = world();
    let mut builtin = on_overlay("builtin");
    builtin.task.container.image = "skep-builtin:test".to_string();
    for spec in [
        on_overlay("plain"),
        with_rules(on_overlay("own"), "none"),
        with_rules(on_overlay("free"), "all"),
        builtin,
    ] {
        assert_eq!(try_apply(&mut world, create(spec)), Ok(()));
    }
    world.settle();
    assert_eq!(rules(&world, "plain"), None);
    for audit in [true, false] {
        assert_eq!(set_default(&mut world, RULES, audit), Ok(()));
        let all = ["plain", "own", "free", "builtin"].map(|name| rules(&world, name));
        assert_eq!(
            all,
            [Some(RULES.to_string()), Some("none".to_string()), None, None]
        );
        assert_eq!(task(&world, "plain").workload.unwrap().audits_egress, audit);
        assert!(!task(&world, "own").workload.unwrap().audits_egress);
        let has_default = |name: &str| task(&world, name).workload.unwrap().has_default_egress;
        assert_eq!(["plain", "own"].map(has_default), [true, false]);
    }
    let listed = default_egress::entries(&world.state).into_iter();
    let names: Vec<String> = listed.map(|entry| entry.name).collect();
    assert_eq!(names, ["plain", "(default)"]);
    let error = set_default(&mut world, "internt", false).unwrap_err();
    assert!(error.contains("skep.network.egress=internt"), "{error}");

    world.apply(Change::RemoveService(RemoveService { id: "plain".into() }));
    assert_eq!(
        egress_rules_of(&task(&world, "plain").service.labels),
        Some(RULES)
    );
}

#[test]
fn the_tasks_of_a_removed_service_keep_its_last_rules() {
    let mut world = world();
    let first = with_rules(on_overlay("web"), "old.example.com");
    assert_eq!(try_apply(&mut world, create(first)), Ok(()));
    world.settle();
    let last = update(&world, with_rules(on_overlay("web"), "new.example.com"));
    assert_eq!(try_apply(&mut world, last), Ok(()));
    world.apply(Change::RemoveService(RemoveService { id: "web".into() }));
    let labels = &task(&world, "web").service.labels;
    assert_eq!(egress_rules_of(labels), Some("new.example.com"));
}

#[test]
fn an_enforced_default_has_no_silent_exceptions() {
    let mut vpn = on_overlay("odd");
    vpn.task.container.capability_add.push("CAP_NET_ADMIN".into());
    for (spec, reason) in [(service_spec("odd", 1), "no overlay network"), (vpn, "NET_ADMIN")] {
        let mut world = world();
        assert_eq!(set_default(&mut world, RULES, false), Ok(()));
        let error = try_apply(&mut world, create(spec.clone())).unwrap_err();
        assert!(error.contains(reason), "{error}");

        assert_eq!(set_default(&mut world, RULES, true), Ok(()));
        assert_eq!(try_apply(&mut world, create(spec.clone())), Ok(()));
        world.settle();
        assert_eq!(rules(&world, "odd"), None);
        assert!(
            default_egress::list(&world.state).unfiltered[0]
                .reason
                .contains(reason)
        );
        let error = set_default(&mut world, RULES, false).unwrap_err();
        assert!(error.contains("these services: odd."), "{error}");

        let exempt = update(&world, with_rules(spec, "all"));
        assert_eq!(try_apply(&mut world, exempt), Ok(()));
        assert_eq!(set_default(&mut world, RULES, false), Ok(()));
    }
}

#[test]
fn the_default_applies_to_a_service_that_is_only_on_the_ingress_network() {
    let mut world = world();
    assert_eq!(set_default(&mut world, RULES, false), Ok(()));
    let with_port = |mode: PublishMode| {
        let port = PortConfig {
            target_port: 80,
            publish_mode: mode.into(),
            ..PortConfig::default()
        };
        let mut spec = service_spec("published", 1);
        spec.endpoint.get_or_insert_default().ports = vec![port];
        create(spec)
    };
    let error = try_apply(&mut world, with_port(PublishMode::Host)).unwrap_err();
    assert!(error.contains("no overlay network"), "{error}");
    assert_eq!(try_apply(&mut world, with_port(PublishMode::Ingress)), Ok(()));
    world.settle();
    assert!(rules(&world, "published").is_some());
}

#[test]
fn the_default_counts_once_for_all_services() {
    let mut world = world();
    let addresses = (0..1024).map(|at| format!("10.0.{}.{}", at >> 8, at & 255));
    let many = addresses.collect::<Vec<_>>().join(",");
    assert_eq!(set_default(&mut world, &many, false), Ok(()));
    for n in 0..20 {
        assert_eq!(
            try_apply(&mut world, create(on_overlay(&format!("s{n}")))),
            Ok(())
        );
    }
    let with_many = |name: &str| create(with_rules(on_overlay(name), &many));
    for n in 0..15 {
        assert_eq!(try_apply(&mut world, with_many(&format!("own{n}"))), Ok(()));
    }
    let error = try_apply(&mut world, with_many("last")).unwrap_err();
    assert!(error.contains("17408 network rules"), "{error}");
    assert_eq!(set_default(&mut world, "all", false), Ok(()));
    assert_eq!(try_apply(&mut world, with_many("last")), Ok(()));
    let error = set_default(&mut world, &many, true).unwrap_err();
    assert!(error.contains("17408 network rules"), "{error}");
}
