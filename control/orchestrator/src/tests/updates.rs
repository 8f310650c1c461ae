//! Runs updates while tasks and nodes fail at random, and checks the rules in `core::plan::update`. Also
//! checks which tasks are restarted, and that only failures use up restart attempts.

mod checker;
mod scenario;
mod swarm_results;
mod unplaced;

use proptest::prelude::*;
use proptest::sample::select;
use skep_model::*;

use super::world::*;
use crate::state::*;
use scenario::{Disturbance, Edit, End, Scenario, TaskBehaviour, any_scenario};

/// Lists all service modes. Each mode is set up to give exactly one task in a swarm with one active node.
fn modes() -> Vec<ServiceMode> {
    let job = ReplicatedJob {
        max_concurrent: 1,
        total_completions: 1,
    };
    vec![
        ServiceMode::Replicated(ReplicatedMode { replicas: Some(1) }),
        ServiceMode::Global(GlobalMode {}),
        ServiceMode::ReplicatedJob(job),
        ServiceMode::GlobalJob(GlobalJob {}),
    ]
}

proptest! {
    #[test]
    fn update_invariants_hold(case in any_scenario()) {
        case.run();
    }

    /// A failed task is replaced until the restart attempts are used up. Draining or losing the task's node
    /// uses up no attempt.
    #[test]
    fn only_failures_use_up_attempts(
        mode in select(modes()),
        attempts in 1u64..4,
        events in prop::collection::vec(0u8..4, 1..24),
    ) {
        let mut world = World::new();
        world.apply(Change::CreateNode(CreateNode { node: node("n1") }));
        let mut spec = service_spec("web", 1);
        spec.mode = Some(mode);
        spec.task.restart = Some(RestartPolicy {
            condition: RestartCondition::OnFailure.into(),
            delay: Some(0),
            max_attempts: attempts,
            window: None,
        });
        world.apply(Change::CreateService(CreateService { id: "web".into(), spec }));
        world.settle();
        let mut failures = 0;
        for event in events {
            let running = world.state.tasks.values().find(|t| should_run(t) && !has_ended(t));
            match (event, running.map(|t| t.id.clone())) {
                (0, Some(id)) => {
                    world.report(&id, TaskState::Failed);
                    failures += 1;
                }
                (0 | 1, _) => {
                    world.set_availability("n1", Availability::Drain);
                    world.settle();
                    world.set_availability("n1", Availability::Active);
                }
                (2, _) => {
                    world.set_state("n1", NodeState::Down);
                    world.settle();
                    world.set_state("n1", NodeState::Ready);
                }
                _ => world.now += SECOND,
            }
            world.settle();
            let runs = |t: &Task| should_run(t) && t.status.state == TaskState::Running;
            let running = world.state.tasks.values().filter(|t| runs(t)).count();
            prop_assert_eq!(running, usize::from(failures <= attempts));
        }
    }
}

/// Creates the service `web` in a swarm with the node n1, and returns the id of its task.
fn start_one_task(world: &mut World, mode: ServiceMode) -> TaskId {
    world.apply(Change::CreateNode(CreateNode { node: node("n1") }));
    let mut spec = service_spec("web", 1);
    spec.mode = Some(mode);
    spec.task.restart.get_or_insert_default().condition = RestartCondition::OnFailure.into();
    world.apply(Change::CreateService(CreateService {
        id: "web".into(),
        spec,
    }));
    world.plan();
    world.state.tasks.keys().next().unwrap().clone()
}

#[test]
fn completed_task_does_not_run_again_when_its_node_is_removed() {
    // Global services and jobs run on every new node.
    let is_replicated =
        |mode: &ServiceMode| matches!(mode, ServiceMode::Replicated(_) | ServiceMode::ReplicatedJob(_));
    for mode in modes().into_iter().filter(is_replicated) {
        let mut world = World::new();
        let id = start_one_task(&mut world, mode.clone());
        world.report(&id, TaskState::Complete);
        world.settle();
        world.apply(Change::CreateNode(CreateNode { node: node("n2") }));
        world.set_state("n1", NodeState::Down);
        let remove = RemoveNode {
            id: "n1".into(),
            force: false,
        };
        assert_eq!(world.apply(Change::RemoveNode(remove)).rejection, None);
        world.settle();
        assert_eq!(Vec::from_iter(world.state.tasks.keys()), [&id], "{mode:?}");
    }
}

#[test]
fn task_that_fails_just_before_an_update_is_replaced() {
    for mode in modes() {
        let mut world = World::new();
        let id = start_one_task(&mut world, mode.clone());
        world.report(&id, TaskState::Failed);
        let service = world.state.services["web"].clone();
        let mut spec = service.spec.clone();
        spec.task.force_update += 1;
        let update = UpdateService {
            id: "web".into(),
            version: service.meta.version,
            spec,
            rollback: false,
        };
        assert_eq!(world.apply(Change::UpdateService(update)).rejection, None);
        world.settle();
        assert!(world.state.tasks.keys().any(|other| *other != id), "{mode:?}");
    }
}

/// The first new task runs well. The second takes longer than the monitor time to start, and then fails. The
/// update must pause.
#[test]
fn last_slot_is_monitored_while_starting() {
    let mut case = Scenario::plain(2);
    case.courses = vec![TaskBehaviour::runs(), TaskBehaviour::FailsAfter(9)];
    assert_eq!(case.run(), UpdateState::Paused);
}

#[test]
fn a_single_replica_can_fail_an_update() {
    for course in [
        TaskBehaviour::Rejected,
        TaskBehaviour::FailsAfter(9),
        TaskBehaviour::ends(0),
    ] {
        let mut case = Scenario::plain(1);
        case.courses = vec![course];
        assert_eq!(case.run(), UpdateState::Paused);
        // The rollback's task has the old spec, and runs well.
        case.update.failure_action = FailureAction::Rollback.into();
        case.courses.push(TaskBehaviour::runs());
        assert_eq!(case.run(), UpdateState::RollbackCompleted);
    }
}

/// The monitor time is 5 s, and the delay 10 s. One task crashes, in the first slot or in the last.
#[test]
fn crash_within_the_delay_fails_an_update() {
    for (lifetime, expected) in [
        (7, UpdateState::RollbackCompleted),
        (11, UpdateState::RollbackCompleted),
        (12, UpdateState::Completed),
    ] {
        for slot in 0..2 {
            let mut case = Scenario::plain(2);
            case.update.delay = 10 * SECOND;
            case.update.failure_action = FailureAction::Rollback.into();
            case.courses = vec![TaskBehaviour::runs(); 8];
            case.courses[slot] = TaskBehaviour::ends(lifetime);
            assert_eq!(case.run(), expected, "slot {slot}, after {lifetime} s");
        }
    }
}

/// A `start-first` update of all slots at once. The node with this number is drained after `seconds`.
fn start_first_with_drain(replicas: u64, node: usize, seconds: i64) -> Scenario {
    let mut case = Scenario::plain(replicas);
    case.update.order = UpdateOrder::StartFirst.into();
    case.update.parallelism = 0;
    case.disturbances = vec![(seconds, node, Disturbance::Availability(Availability::Drain))];
    case
}

/// The new task's node is drained after 4 of the 5 seconds of monitoring. The task serves for one more second,
/// until its replacement runs. The replacement then fails, which must pause the update.
#[test]
fn replacement_is_monitored_although_drained_task_outlasts_monitor_time() {
    let mut case = start_first_with_drain(1, 0, 4);
    case.courses = vec![
        TaskBehaviour::runs(),
        TaskBehaviour::Runs(1, Some((0, End::Fails))),
        TaskBehaviour::runs(),
    ];
    assert_eq!(case.run(), UpdateState::Paused);
}

/// The new task's node is drained, and becomes active again before the replacement runs. The task stays.
#[test]
fn update_completes_if_a_drain_ends_during_the_monitor_time() {
    let mut case = start_first_with_drain(1, 0, 1);
    case.disturbances
        .push((2, 0, Disturbance::Availability(Availability::Active)));
    case.courses = vec![
        TaskBehaviour::runs(),
        TaskBehaviour::Runs(9, None),
        TaskBehaviour::Runs(9, None),
    ];
    assert_eq!(case.run(), UpdateState::Completed);
}

/// In one of two slots, the new task fails on its drained node, and so does its replacement. Half of the slots
/// may fail.
#[test]
fn two_failed_tasks_of_one_slot_count_as_one_failure() {
    let mut case = start_first_with_drain(2, 0, 1);
    case.update.max_failure_ratio = 0.5;
    case.courses = vec![
        TaskBehaviour::ends(3),
        TaskBehaviour::runs(),
        TaskBehaviour::FailsAfter(3),
        TaskBehaviour::runs(),
    ];
    assert_eq!(case.run(), UpdateState::Completed);
}

/// The new task starts to run just as its node is drained, and the restart policy ends it. The old task must
/// serve until the next new task runs.
#[test]
fn old_task_keeps_serving_if_drained_new_task_may_not_restart() {
    let mut case = start_first_with_drain(1, 0, 3);
    case.restart.condition = RestartCondition::None.into();
    case.courses = vec![TaskBehaviour::Runs(3, None)];
    assert_eq!(case.run(), UpdateState::Completed);
}

/// A slot's tasks keep failing after a rollback. Another update is rolled back before it reaches that slot. The
/// slot is up to date then, so as in Swarm, the second rollback does not wait for it.
#[test]
fn rollback_does_not_wait_for_slot_that_is_up_to_date() {
    let mut case = Scenario::plain(3);
    case.nodes = 1;
    case.update.parallelism = 3;
    case.restart.delay = Some(SECOND);
    case.courses = vec![TaskBehaviour::Runs(5, None)];
    case.courses.extend([TaskBehaviour::Rejected; 3]);
    // Of two disturbances at the same time, the later entry comes first.
    case.disturbances = vec![
        (5, 0, Disturbance::Update(Edit::Back)),
        (12, 0, Disturbance::Update(Edit::Back)),
        (12, 0, Disturbance::Update(Edit::Task)),
    ];
    assert_eq!(case.run(), UpdateState::RollbackPaused);
}

/// A slot's new task is lost with its node after a label has changed, and may not restart. The slot is up to
/// date, so as in Swarm, the second update goes on without it.
#[test]
fn update_does_not_wait_for_slot_that_gets_no_task() {
    let mut case = Scenario::plain(2);
    case.nodes = 3;
    case.restart.condition = RestartCondition::None.into();
    case.courses = vec![TaskBehaviour::FailsAfter(13)];
    case.disturbances = vec![
        (1, 0, Disturbance::Update(Edit::Label)),
        (3, 0, Disturbance::State(NodeState::Down)),
    ];
    assert_eq!(case.run(), UpdateState::Paused);
}

/// A `start-first` update fails in a slot, whose old task keeps serving. During the next update, that task is
/// lost with its node, and may not restart. As in Swarm, the slot still gets its new task.
#[test]
fn update_replaces_outdated_task_that_is_lost_before_its_turn() {
    let mut case = Scenario::plain(3);
    case.update.order = UpdateOrder::StartFirst.into();
    case.update.max_failure_ratio = 0.4;
    case.restart.condition = RestartCondition::None.into();
    case.courses = vec![TaskBehaviour::Rejected, TaskBehaviour::Runs(4, None)];
    case.disturbances = vec![
        (21, 0, Disturbance::Update(Edit::Label)),
        (24, 0, Disturbance::State(NodeState::Down)),
    ];
    // The slot's new task is rejected. One failure in two slots exceeds the ratio, so the update pauses.
    assert_eq!(case.run(), UpdateState::Paused);
}
