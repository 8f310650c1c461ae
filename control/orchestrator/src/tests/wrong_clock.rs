//! Tests that times from a clock that was ahead delay no work by more than the configured delay.

use skep_model::*;

use super::world::{World, node, service_spec};
use crate::address_quarantine::LOST_QUARANTINE_PERIOD;
use crate::cron::SCHEDULE_LABEL;
use crate::state::*;
use crate::update_settings;

const YEAR: Nanos = 365 * 24 * 3600 * SECOND;
const DELAY: Nanos = 60 * SECOND;

/// A swarm that runs the service `web` on `n1`.
fn swarm(edit: impl FnOnce(&mut ServiceSpec)) -> World {
    let mut world = World::new();
    world.apply(Change::CreateNode(CreateNode { node: node("n1") }));
    let mut spec = service_spec("web", 1);
    edit(&mut spec);
    let id = "web".into();
    let created = world.apply(Change::CreateService(CreateService { id, spec }));
    assert_eq!(created.rejection, None);
    world.settle();
    world
}

/// Runs `events` while the leader's clock is a year ahead.
fn with_wrong_clock(world: &mut World, events: impl FnOnce(&mut World)) {
    world.now += YEAR;
    events(world);
    world.now -= YEAR;
}

/// Checks that the planners wait for exactly `delay` before `is_done` holds.
#[track_caller]
fn assert_waits(world: &mut World, delay: Nanos, is_done: impl Fn(&World) -> bool) {
    let end = world.now + delay;
    assert_eq!(world.plan(), Some(end));
    world.now = end - 1;
    world.plan();
    assert!(!is_done(world), "the delay was cut short");
    world.now = end;
    world.plan();
    assert!(is_done(world), "the delay has not ended");
}

fn update(world: &mut World) {
    let service = &world.state.services["web"];
    let mut spec = ServiceSpec::clone(&service.spec);
    spec.task.container.image = "new".to_string();
    let update = UpdateService {
        id: service.id.clone(),
        version: service.meta.version,
        spec,
        ..Default::default()
    };
    assert_eq!(world.apply(Change::UpdateService(update)).rejection, None);
}

fn update_state(world: &World) -> UpdateState {
    world.state.services["web"].update_state()
}

fn start_first(spec: &mut ServiceSpec) {
    spec.update = Some(UpdateConfig {
        order: UpdateOrder::StartFirst.into(),
        monitor: DELAY,
        ..UpdateConfig::swarm_default()
    });
}

#[test]
fn restart_delay_from_a_wrong_clock_starts_again() {
    let mut world = swarm(|spec| spec.task.restart.get_or_insert_default().delay = Some(DELAY));
    with_wrong_clock(&mut world, |world| {
        world.report("web.1", TaskState::Failed);
        world.settle();
    });
    assert_waits(&mut world, DELAY, |world| {
        let mut tasks = world.state.tasks.values();
        tasks.any(|task| task.desired_state == TaskState::Running)
    });
}

#[test]
fn update_completes_after_its_monitor_period() {
    let mut world = swarm(start_first);
    with_wrong_clock(&mut world, |world| {
        update(world);
        world.settle();
    });
    assert_waits(&mut world, DELAY, |world| update_state(world).is_completed());
}

#[test]
fn update_goes_on_after_its_delay() {
    let mut world = swarm(|spec| {
        *spec = service_spec("web", 2);
        spec.update = Some(UpdateConfig {
            delay: DELAY,
            ..UpdateConfig::swarm_default()
        });
    });
    with_wrong_clock(&mut world, |world| {
        update(world);
        world.settle();
    });
    assert_waits(&mut world, DELAY, |world| world.state.tasks.len() == 4);
}

#[test]
fn stuck_update_pauses_at_its_deadline() {
    let mut world = swarm(start_first);
    with_wrong_clock(&mut world, |world| {
        update(world);
        world.plan();
    });
    let deadline = update_settings::deadline(&world.state.services["web"]);
    assert_waits(&mut world, deadline, |world| {
        update_state(world) == UpdateState::Paused
    });
}

#[test]
fn drain_ends_at_its_deadline() {
    let mut world = swarm(start_first);
    world.apply(Change::CreateNode(CreateNode { node: node("n2") }));
    with_wrong_clock(&mut world, |world| {
        world.set_availability("n1", Availability::Drain);
        world.plan();
    });
    let deadline = update_settings::deadline(&world.state.services["web"]);
    assert_waits(&mut world, deadline, |world| {
        serving(&world.state, &"web".into()).count() == 0
    });
}

#[test]
fn lost_task_is_orphaned_after_the_quarantine() {
    let mut world = swarm(|_| {});
    let id = world.task("web.1").unwrap().id.clone();
    with_wrong_clock(&mut world, |world| {
        world.set_state("n1", NodeState::Down);
        world.plan();
    });
    assert_waits(&mut world, LOST_QUARANTINE_PERIOD, |world| {
        world.state.tasks.get(&id).is_none_or(|task| has_ended(task))
    });
}

#[test]
fn schedule_goes_on_at_the_right_time() {
    let mut world = swarm(|spec| {
        *spec = service_spec("web", 0);
        spec.labels
            .insert(SCHEDULE_LABEL.to_string(), "@every 1m".to_string());
    });
    let runs = |world: &World| world.state.services["web"].job.unwrap().iteration;
    let complete_run = |world: &mut World| {
        world.settle();
        let mut tasks = world.state.tasks.values();
        let id = tasks.find(|task| !has_ended(task)).unwrap().id.clone();
        world.report(&id, TaskState::Complete);
        world.settle();
    };
    with_wrong_clock(&mut world, complete_run);
    for _ in 0..2 {
        let before = runs(&world);
        assert_waits(&mut world, DELAY, |world| runs(world) == before + 1);
        complete_run(&mut world);
    }
}
