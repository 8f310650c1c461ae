//! Tests which content of a secret a node gets after updates, rollbacks, revocation and expiry.

use std::collections::BTreeSet;

use skep_model::*;

use super::world::*;
use crate::assign::assign;
use crate::secret_config::MUTABLE_LABEL;
use crate::secret_config::revisions::{RETENTION, rollback_warnings};

fn accept(world: &mut World, change: Change) {
    assert_eq!(world.apply(change).rejection, None);
    world.now += SECOND;
    world.settle();
}

/// The spec of `web` as a client sends it, without revisions.
fn spec(replicas: u64) -> ServiceSpec {
    let mut spec = service_spec("web", replicas);
    spec.task.container.secrets.push(SecretOrConfigReference {
        id: "key".into(),
        name: "key".into(),
        file: Some(FileTarget {
            name: "key".into(),
            ..FileTarget::default()
        }),
        revision: 0,
    });
    spec
}

fn secret(data: &'static str) -> SecretOrConfigSpec {
    SecretOrConfigSpec {
        name: "key".into(),
        labels: [(MUTABLE_LABEL.to_string(), "true".to_string())].into(),
        data: data.into(),
        templating: None,
    }
}

/// A swarm in which `web` runs with the content `one`.
fn swarm(spec: ServiceSpec) -> World {
    let mut world = World::new();
    accept(&mut world, Change::CreateNode(CreateNode { node: node("n1") }));
    let create = CreateSecretOrConfig {
        kind: SecretOrConfigKind::Secret.into(),
        id: "key".into(),
        spec: secret("one"),
    };
    accept(&mut world, Change::CreateSecretOrConfig(create));
    let id = "web".to_string();
    accept(
        &mut world,
        Change::CreateService(CreateService { id: id.into(), spec }),
    );
    world
}

/// The first step of `docker stack deploy`.
fn store(world: &World, spec: SecretOrConfigSpec) -> Change {
    Change::UpdateSecretOrConfig(UpdateSecretOrConfig {
        kind: SecretOrConfigKind::Secret.into(),
        id: "key".into(),
        version: world.state.secrets["key"].meta.version,
        spec,
    })
}

fn update(world: &mut World, spec: ServiceSpec, rollback: bool) {
    let update = UpdateService {
        id: "web".into(),
        version: world.state.services["web"].meta.version,
        spec,
        rollback,
    };
    accept(world, Change::UpdateService(update));
}

fn deploy(world: &mut World, data: &'static str, spec: ServiceSpec) {
    let change = store(world, secret(data));
    accept(world, change);
    update(world, spec, false);
}

fn roll_out(world: &mut World, data: Option<String>, revoke: bool) {
    let update = UpdateContent {
        kind: SecretOrConfigKind::Secret.into(),
        id: "key".into(),
        data: data.map(Into::into),
        roll_out: true,
        revoke,
    };
    accept(world, Change::UpdateContent(update));
}

/// Asserts the only content that the node has, and the number of tasks that were ever created.
#[track_caller]
fn assert_runs(world: &World, content: &str, tasks: usize) {
    let payloads = assign(&world.state, &"n1".into(), &BTreeSet::new()).secrets_and_configs;
    let contents: Vec<&[u8]> = payloads.values().map(|payload| &payload.data[..]).collect();
    assert_eq!(
        (contents, world.state.tasks.len()),
        (vec![content.as_bytes()], tasks)
    );
}

#[test]
fn new_content_and_a_new_image_restart_the_service_once() {
    let mut world = swarm(spec(1));
    let change = store(&world, secret("two"));
    accept(&mut world, change);
    assert_runs(&world, "one", 1);
    let mut new = spec(1);
    new.task.container.image = "busybox:2".into();
    update(&mut world, new.clone(), false);
    assert_runs(&world, "two", 2);
    deploy(&mut world, "two", new);
    assert_runs(&world, "two", 2);
}

#[test]
fn a_rollback_lasts_until_the_content_is_sent_again() {
    let mut world = swarm(spec(1));
    deploy(&mut world, "two", spec(1));
    update(&mut world, spec(1), true);
    assert_runs(&world, "one", 3);
    update(&mut world, spec(2), false);
    assert_runs(&world, "one", 4);
    deploy(&mut world, "two", spec(2));
    assert_runs(&world, "two", 6);
}

#[test]
fn reverting_the_file_after_a_rollback_restarts_nothing() {
    let mut world = swarm(spec(1));
    deploy(&mut world, "two", spec(1));
    update(&mut world, spec(1), true);
    deploy(&mut world, "one", spec(1));
    assert_runs(&world, "one", 3);
}

#[test]
fn an_automatic_rollback_restores_the_content() {
    let mut spec = spec(1);
    spec.update = Some(UpdateConfig {
        failure_action: FailureAction::Rollback.into(),
        ..UpdateConfig::swarm_default()
    });
    let mut world = swarm(spec);
    roll_out(&mut world, Some("two".into()), false);
    assert_runs(&world, "two", 2);
    world.report("web.1", TaskState::Failed);
    world.settle();
    assert_runs(&world, "one", 3);
}

#[test]
fn a_revoked_content_never_returns() {
    let mut world = swarm(spec(1));
    let change = store(&world, secret("two"));
    accept(&mut world, change);
    roll_out(&mut world, None, true);
    assert_runs(&world, "two", 2);
    let previous = world.state.services["web"].previous_spec.clone().unwrap();
    assert_eq!(rollback_warnings(&world.state, &previous).len(), 1);
    update(&mut world, spec(1), true);
    assert_runs(&world, "two", 2);
}

#[test]
fn a_roll_out_does_not_rerun_a_job() {
    let mut job = spec(1);
    job.mode = Some(ServiceMode::GlobalJob(GlobalJob {}));
    let mut world = swarm(job);
    let id = world.state.tasks.keys().next().unwrap().clone();
    world.report(&id, TaskState::Complete);
    roll_out(&mut world, Some("two".into()), false);
    assert_eq!(world.state.tasks.keys().collect::<Vec<_>>(), [&id]);
}

#[test]
fn old_contents_expire_unless_a_service_needs_them() {
    let old_contents = |world: &mut World, elapsed: Nanos| {
        world.now += elapsed;
        accept(world, Change::ExpireContents(ExpireContents {}));
        world.state.secrets["key"].old_contents.len()
    };
    let mut world = swarm(spec(1));
    let change = store(&world, secret("two"));
    accept(&mut world, change);
    assert_eq!(old_contents(&mut world, 2 * RETENTION), 1, "web uses it");
    update(&mut world, spec(1), false);
    assert_eq!(old_contents(&mut world, 60 * SECOND), 1, "the rollback needs it");
    assert_eq!(old_contents(&mut world, RETENTION), 0);
    for number in 0..12 {
        roll_out(&mut world, Some(number.to_string()), false);
    }
    assert_eq!(old_contents(&mut world, RETENTION / 2), 10);
}

#[test]
fn an_internal_secret_keeps_its_content() {
    let mut world = swarm(spec(1));
    let mut internal = secret("one");
    internal
        .labels
        .insert("skep.gateway.certificate".into(), String::new());
    let change = store(&world, internal);
    accept(&mut world, change);
    let change = store(&world, secret("two"));
    let rejection = world.apply(change).rejection.unwrap();
    assert!(rejection.message.contains("Skep itself"), "{rejection:?}");
}

#[test]
fn a_stack_cannot_replace_content_that_it_does_not_own() {
    let mut world = swarm(spec(1));
    let mut foreign = secret("two");
    let label = "com.docker.stack.namespace";
    foreign.labels.insert(label.into(), "shop".into());
    let change = store(&world, foreign);
    let rejection = world.apply(change).rejection.unwrap();
    assert!(rejection.message.contains("not this stack's"), "{rejection:?}");
}

#[test]
fn a_restored_swarm_reuses_no_revision() {
    let world = swarm(spec(1));
    let revision_at = |index: u64, data: &'static str| {
        let mut state = world.state.clone();
        let command = Command {
            now: world.now,
            change: Some(store(&world, secret(data))),
            request_id: None,
        };
        state.apply(index, &command);
        state.secrets["key"].revision
    };
    let next = world.state.index + 1;
    assert_ne!(revision_at(next, "lost"), revision_at(next + 1000, "new"));
}
