//! Tests the comparison for `skep migrate undo`: a recorded swarm moves to Skep, is changed there, and is
//! compared with the recording.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_migrate_common::loss::Loss;
use skep_model::*;
use skep_orchestrator::indexed_table::Edit;
use skep_orchestrator::network::encryption;
use skep_orchestrator::state::ClusterState;

use super::*;
use crate::core::undo::{Difference, Scope, Step, compare};

fn both(name: &str) -> (ClusterState, OldSwarm) {
    let old = Recording::new("debian-13", name).old();
    (migrate_on(&old, "host1").backup.state, old)
}

fn all(skep: &ClusterState, old: &OldSwarm) -> Difference {
    compare(skep, old, &Scope::Everything { after_restart: false }).unwrap()
}

fn steps(difference: &Difference) -> Vec<String> {
    difference.steps.iter().map(Step::to_string).collect()
}

fn service<'a>(state: &'a mut ClusterState, name: &str) -> Edit<'a, Service, ServiceId> {
    let id = state.service_named(name).unwrap().id.clone();
    state.services.edit(&id).unwrap()
}

fn secret<'a>(state: &'a mut ClusterState, name: &str) -> &'a mut SecretOrConfigSpec {
    let mut secrets = state.secrets.values_mut();
    &mut Arc::make_mut(secrets.find(|secret| secret.spec.name == name).unwrap()).spec
}

/// The spec that the steps leave the service with.
fn written<'a>(difference: &'a Difference, name: &str) -> &'a ServiceSpec {
    let specs = difference.steps.iter().filter_map(|step| match step {
        Step::CreateService(spec) | Step::UpdateService { spec, .. } => Some(spec),
        _ => None,
    });
    specs.into_iter().find(|spec| spec.name == name).unwrap()
}

fn constraints<'a>(difference: &'a Difference, name: &str) -> &'a [String] {
    let placement = written(difference, name).task.placement.as_ref();
    placement.map_or(&[], |placement| &placement.constraints)
}

/// Removes the service from Docker Swarm, as a multi-host migration does.
fn remove_from_docker(old: &mut OldSwarm, name: &str) {
    old.services.retain(|service| service.spec.name != name);
    old.titles.retain(|_, title| *title != format!("service {name}"));
}

#[test]
fn an_unchanged_swarm_needs_no_step_and_keeps_what_was_left_behind() {
    for engine in ENGINES {
        let old = Recording::new(engine, "one").old();
        let skep = migrate_on(&old, "host1").backup.state;
        assert!(old.titles.values().any(|title| title == "service windows"));
        let difference = all(&skep, &old);
        assert_eq!(steps(&difference), [""; 0]);
        assert_eq!(difference.notes, Default::default());
    }
}

#[test]
fn only_a_change_of_the_tasks_stops_a_service() {
    let (mut skep, old) = both("one");
    service(&mut skep, "blog_app").spec.mode =
        Some(ServiceMode::Replicated(ReplicatedMode { replicas: Some(3) }));
    service(&mut skep, "db").spec.task.container.image = "box:2".to_string();
    service(&mut skep, "everywhere").spec.task.force_update += 1;
    service(&mut skep, "newer").spec.mode = Some(ServiceMode::Global(GlobalMode {}));
    let expected = [
        "stop service db",
        "remove service newer",
        "update service blog_app",
        "update service db",
        "create service newer",
    ];
    assert_eq!(steps(&all(&skep, &old)), expected);
}

#[test]
fn a_secret_with_new_data_is_replaced_while_its_users_are_stopped() {
    let (mut skep, old) = both("one");
    secret(&mut skep, "bytes").data = "swordfish".into();
    let difference = all(&skep, &old);
    let expected = [
        "stop service shop_web",
        "remove secret bytes",
        "create secret bytes",
        "update service shop_web",
    ];
    assert_eq!(steps(&difference), expected);
    assert!(
        matches!(&difference.steps[0], Step::StopService(spec) if spec.task.container.secrets.is_empty())
    );
    assert!(!difference.summary().contains("swordfish"));
    let spec = written(&difference, "shop_web");
    assert!(spec.task.container.registry_auth.is_some());
    assert_eq!(spec.task.networks[0].target, "shop_default");
    let ports = &spec.endpoint.as_ref().unwrap().ports;
    assert!(ports.iter().all(|port| port.published_port != 0), "{ports:?}");
}

#[test]
fn a_scope_leaves_other_services_alone() {
    let (mut skep, mut old) = both("one");
    remove_from_docker(&mut old, "blog_app");
    skep.services.retain(|_, service| service.spec.name != "shop_web");
    skep.secrets.clear();
    let blog = Scope::Services(BTreeSet::from(["blog_app".to_string()]));
    assert_eq!(
        steps(&compare(&skep, &old, &blog).unwrap()),
        ["create service blog_app"]
    );
    let expected = [
        "remove service shop_web",
        "remove secret bytes",
        "create service blog_app",
    ];
    assert_eq!(steps(&all(&skep, &old)), expected);
}

#[test]
fn partial_undo_gives_up_encryption_only_with_consent() {
    let (mut skep, mut old) = both("one");
    remove_from_docker(&mut old, "blog_app");
    let blog = Scope::Services(BTreeSet::from(["blog_app".to_string()]));
    let losses = |skep: &ClusterState, old: &OldSwarm| {
        let notes = compare(skep, old, &blog).unwrap().notes.left_behind;
        Vec::from_iter(notes.iter().map(|note| note.kind))
    };
    assert_eq!(losses(&skep, &old), []);

    let mut encrypt_all = skep.clone();
    let cluster = Arc::make_mut(encrypt_all.cluster.as_mut().unwrap());
    cluster
        .spec
        .labels
        .insert(encryption::LABEL.into(), "always".into());
    assert_eq!(losses(&encrypt_all, &old), [Loss::Protection]);

    // Skep has an encrypted network with the name of one that a service in Docker still uses.
    let target = service(&mut skep, "shop_web").spec.task.networks[0]
        .target
        .clone();
    let mut network = Network::clone(&skep.networks[&target]);
    network.id = "new".into();
    network
        .spec
        .options
        .insert(encryption::ENCRYPTED_OPTION.into(), String::new());
    skep.networks.insert("new".into(), Arc::new(network));
    skep.networks.remove(&target);
    let mut attachments = service(&mut skep, "shop_web").spec.task.networks[..1].to_vec();
    attachments[0].target = "new".into();
    service(&mut skep, "blog_app").spec.task.networks = attachments;
    let existing = old
        .networks
        .iter_mut()
        .find(|network| network.id == target)
        .unwrap();
    existing.spec.options.remove(encryption::ENCRYPTED_OPTION);
    assert_eq!(losses(&skep, &old), [Loss::Protection]);
}

#[test]
fn undo_restarts_only_unfinished_tasks() {
    let (skep, mut old) = both("one");
    remove_from_docker(&mut old, "job");
    remove_from_docker(&mut old, "once");
    let scope = Scope::Everything { after_restart: true };
    let difference = compare(&skep, &old, &scope).unwrap();
    let expected = [
        "stop service db",
        "update service db",
        "create service job",
        "create service once",
    ];
    assert_eq!(steps(&difference), expected);
    assert_eq!(constraints(&difference, "db"), [""; 0]);
    for name in ["job", "once"] {
        assert_eq!(constraints(&difference, name), ["node.id==held-by-skep-migrate"]);
    }
}

#[test]
fn only_pinned_replicas_get_constraints() {
    let (skep, old) = both("three");
    for (label, is_constrained) in [(None, false), (Some("true"), true)] {
        let mut skep = skep.clone();
        // No slot owns the volume, as if the service had always had several replicas.
        skep.volumes.clear();
        let mut db = service(&mut skep, "db");
        db.spec.mode = Some(ServiceMode::Replicated(ReplicatedMode { replicas: Some(3) }));
        let labels = label.map(|value| ("skep.volume.affinity".to_string(), value.to_string()));
        db.spec.labels.extend(labels);
        drop(db);
        let difference = all(&skep, &old);
        assert_eq!(!constraints(&difference, "db").is_empty(), is_constrained);
        let notes = difference.notes.differences.concat();
        assert_eq!(
            notes.contains("service db: it is not pinned"),
            !is_constrained,
            "{notes}"
        );
    }
}

#[test]
fn a_service_stays_with_its_volume_and_its_node() {
    let (mut skep, mut old) = both("three");
    let host4 = old
        .nodes
        .iter_mut()
        .find(|node| node.spec.availability() == Availability::Pause)
        .unwrap();
    let id = std::mem::replace(&mut host4.id, "joined-again".into());
    service(&mut skep, "blog_app")
        .spec
        .task
        .placement
        .get_or_insert_default()
        .constraints = vec![format!("node.id == {id}")];
    Arc::make_mut(skep.nodes.get_mut(&id).unwrap()).spec.availability = Availability::Active.into();
    let difference = all(&skep, &old);
    assert_eq!(constraints(&difference, "db"), ["node.hostname==host1"]);
    assert_eq!(constraints(&difference, "blog_app"), ["node.id == joined-again"]);
    assert!(!steps(&difference).contains(&"update service far".to_string()));
    let at = |step: &str| steps(&difference).iter().position(|own| own == step).unwrap();
    assert!(
        at("stop service db") < at("update node host4") && at("update node host4") < at("update service db")
    );
    assert!(
        matches!(&difference.steps[at("update node host4")], Step::UpdateNode { id, .. } if id == "joined-again")
    );
}

#[test]
fn a_service_with_a_new_id_keeps_the_volumes_that_are_named_after_its_old_one() {
    let (mut skep, mut old) = both("one");
    let template = "db-{{ .Service.ID }}-{{.Task.Slot}}";
    service(&mut skep, "db").spec.task.container.mounts[0].source = template.to_string();
    let source = |old: &OldSwarm| {
        written(&all(&skep, old), "db").task.container.mounts[0]
            .source
            .clone()
    };
    assert_eq!(source(&old), template);
    remove_from_docker(&mut old, "db");
    let id = &skep.service_named("db").unwrap().id;
    assert_eq!(source(&old), format!("db-{id}-{}", "{{.Task.Slot}}"));
    assert!(
        all(&skep, &old)
            .summary()
            .contains("service db: it gets a new id")
    );
}

#[test]
fn a_loopback_port_is_reported_as_closed() {
    let (mut skep, old) = both("one");
    let mut blog = service(&mut skep, "blog_app");
    let labels = &mut blog.spec.task.container.labels;
    labels.insert("skep.ports".to_string(), "127.0.0.1:3000:80".to_string());
    drop(blog);
    let summary = all(&skep, &old).summary();
    assert!(
        summary.contains("these are closed: 127.0.0.1:3000:80"),
        "{summary}"
    );
}

#[test]
fn skep_only_features_are_reported_and_not_written() {
    let (mut skep, old) = both("one");
    let mut own = skep.secrets.values().next().unwrap().as_ref().clone();
    own.spec.name = "skep-backup-key".to_string();
    skep.secrets.insert("own".into(), Arc::new(own));
    let mut gateway = service(&mut skep, "blog_app").clone();
    gateway.spec.name = "skep-gateway".to_string();
    gateway.spec.task.container.image = skep_model::gateway::IMAGE.to_string();
    skep.services.insert("gateway".into(), Arc::new(gateway));
    let cluster = Arc::make_mut(skep.cluster.as_mut().unwrap());
    cluster
        .spec
        .labels
        .insert("skep.ingress.allow".to_string(), "10.0.0.0/8".to_string());
    cluster
        .spec
        .labels
        .insert("skep.network.encrypt".to_string(), "true".to_string());
    cluster.spec.encryption.auto_lock_managers = true;
    cluster.unlock_key = "SWMKEY-1-new".to_string();
    let difference = all(&skep, &old);
    assert_eq!(steps(&difference), [""; 0]);
    let named = [
        "service shop_web: Docker ignores skep.ingress.allow",
        "skep.network.encrypt",
        "the gateway",
        "skep-backup-key",
        "autolock",
    ];
    assert_eq!(
        difference.notes.left_behind.len(),
        named.len(),
        "{}",
        difference.summary()
    );
    for (note, part) in difference.notes.left_behind.iter().zip(named) {
        assert!(note.text.contains(part), "{note}");
    }
}
