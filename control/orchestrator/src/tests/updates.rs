//! Runs updates while tasks and nodes fail at random, and checks the rules in `core::plan::update`. Also
//! checks that only failures use up restart attempts.

mod checker;
mod scenario;

use proptest::prelude::*;
use proptest::sample::select;
use skep_model::*;

use super::world::*;
use crate::state::*;
use scenario::{Scenario, any_scenario};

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
            condition: RestartCondition::OnFailure as i32,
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
            let runs = |t: &Task| should_run(t) && t.status.state == TaskState::Running as i32;
            let running = world.state.tasks.values().filter(|t| runs(t)).count();
            prop_assert_eq!(running, usize::from(failures <= attempts));
        }
    }
}

/// The first new task runs well. The second takes longer than the monitor time to start, and then fails. The
/// update must pause.
#[test]
fn last_slot_is_monitored_while_starting() {
    let mut case = Scenario::plain(2);
    case.courses = vec![
        scenario::TaskBehaviour::runs(),
        scenario::TaskBehaviour::FailsAfter(9),
    ];
    assert_eq!(case.run(), "paused");
}

#[test]
fn a_single_replica_can_fail_an_update() {
    for course in [
        scenario::TaskBehaviour::Rejected,
        scenario::TaskBehaviour::FailsAfter(9),
        scenario::TaskBehaviour::ends(0),
    ] {
        let mut case = Scenario::plain(1);
        case.courses = vec![course];
        assert_eq!(case.run(), "paused");
        // The rollback's task has the old spec, and runs well.
        case.update.failure_action = FailureAction::Rollback as i32;
        case.courses.push(scenario::TaskBehaviour::runs());
        assert_eq!(case.run(), "rollback_completed");
    }
}
