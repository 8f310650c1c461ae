//! Updates a service that has more replicas than its nodes can take.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::sample::select;
use skep_model::*;

use super::super::script::service::set;
use super::super::world::*;
use crate::state::*;

/// Each of these options allows one task on a node.
const LIMITS: [&str; 3] = ["max-replicas=1", "publish=80:80/host", "cpus=2"];

/// Creates or updates a service. The options are those of the scripts, as `NAME=VALUE`.
fn deploy(world: &mut World, name: &str, options: &str) {
    let known = world.state.services.get(name).cloned();
    let mut spec = known
        .as_ref()
        .map_or_else(|| service_spec(name, 1), |s| s.spec.clone());
    for option in options.split_whitespace() {
        let (option, value) = option.split_once('=').unwrap_or((option, ""));
        set(&mut spec, option, value);
    }
    let id = name.into();
    let change = match known {
        None => Change::CreateService(CreateService { id, spec }),
        Some(known) => Change::UpdateService(UpdateService {
            id,
            version: known.meta.version,
            spec,
            rollback: false,
        }),
    };
    assert_eq!(world.apply(change).rejection, None);
}

/// A swarm with the nodes n1, n2 and so on.
fn empty_swarm(nodes: usize) -> World {
    let mut world = World::new();
    for number in 1..=nodes {
        world.apply(Change::CreateNode(CreateNode {
            node: node(&format!("n{number}")),
        }));
    }
    world
}

/// A swarm in which `web` has a replica for each node.
fn swarm(nodes: usize, options: &str) -> World {
    let mut world = empty_swarm(nodes);
    deploy(&mut world, "web", &format!("replicas={nodes} {options}"));
    world.settle();
    world
}

/// A swarm of three nodes, of which n1 is drained.
fn drained_swarm(options: &str) -> World {
    let mut world = swarm(3, options);
    world.set_availability("n1", Availability::Drain);
    world.settle();
    world
}

/// The number of `web`'s running tasks. With `env`, only those count that have this variable.
fn running(world: &World, env: Option<&str>) -> usize {
    let tasks = world
        .state
        .tasks
        .values()
        .filter(|t| t.service_id == "web" && should_run(t));
    let tasks = tasks.filter(|t| env.is_none_or(|env| t.spec.container.env == [env]));
    tasks.filter(|t| t.status.state == TaskState::Running).count()
}

fn update_state(world: &World) -> UpdateState {
    world.state.services["web"].update_state()
}

/// Runs `web`'s update to its end. Returns the lowest number of running tasks.
fn finish(world: &mut World) -> usize {
    let mut fewest = usize::MAX;
    for _ in 0..8 * MAX_ROUNDS {
        let wake_at = world.plan();
        fewest = fewest.min(running(world, None));
        if world.run_nodes() {
            continue;
        }
        if !update_state(world).is_in_progress() {
            return fewest;
        }
        world.now = wake_at.expect("the update hangs");
    }
    panic!("the update does not end");
}

#[derive(Clone, Debug)]
struct Shortage {
    limit: &'static str,
    /// The number of nodes that work.
    nodes: usize,
    /// The number of nodes that are lost, and whether they are drained or down.
    lost: (usize, bool),
    /// The number of replicas that never had a node.
    surplus: usize,
    parallelism: usize,
    delay: i64,
    history: i64,
}

fn shortage() -> impl Strategy<Value = Shortage> {
    let counts = (1usize..5, (0usize..3, any::<bool>()), 0usize..3);
    let settings = (1usize..4, select(vec![0, 10, 900]), select(vec![0, 1, 5]));
    (select(LIMITS.to_vec()), counts, settings).prop_map(
        |(limit, (nodes, lost, surplus), (parallelism, delay, history))| Shortage {
            limit,
            nodes,
            lost,
            surplus,
            parallelism,
            delay,
            history,
        },
    )
}

impl Shortage {
    fn world(&self) -> World {
        let (lost, is_drained) = self.lost;
        let options = format!(
            "{} parallelism={} every={}",
            self.limit, self.parallelism, self.delay
        );
        let mut world = swarm(self.nodes + lost, &options);
        let mut spec = world.state.cluster.as_ref().unwrap().spec.clone();
        spec.orchestration.task_history_limit = Some(self.history);
        let change = Change::UpdateCluster(UpdateCluster {
            spec: Some(spec),
            ..Default::default()
        });
        assert_eq!(world.apply(change).rejection, None);
        for node in (1..=lost).map(|number| format!("n{number}")) {
            match is_drained {
                true => world.set_availability(&node, Availability::Drain),
                false => world.set_state(&node, NodeState::Down),
            }
        }
        deploy(
            &mut world,
            "web",
            &format!("replicas={}", self.nodes + lost + self.surplus),
        );
        // This service waits for the same room as the pending replicas.
        deploy(&mut world, "rival", "cpus=2");
        world.settle();
        world.now += SECOND;
        assert_eq!(running(&world, None), self.nodes);
        world
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Each running task is replaced in its own slot. So neither a pending slot nor a rival took its room.
    #[test]
    fn pending_slots_do_not_hold_up_an_update(case in shortage()) {
        let placed_slots = |world: &World| {
            let tasks = world.state.tasks.values().filter(|t| should_run(t) && is_assigned(t));
            BTreeSet::from_iter(tasks.map(|t| slot_name(t)))
        };
        let mut world = case.world();
        let before = placed_slots(&world);
        deploy(&mut world, "web", "env=A=1 on-failure=rollback");
        prop_assert!(finish(&mut world) + case.parallelism >= case.nodes);
        prop_assert_eq!(update_state(&world), UpdateState::Completed);
        prop_assert_eq!(running(&world, Some("A=1")), case.nodes);
        prop_assert_eq!(placed_slots(&world), before);
    }

    #[test]
    fn pending_slots_do_not_hold_up_a_rollback(case in shortage()) {
        let mut world = case.world();
        // The rival would take the room of a crashed task for good.
        deploy(&mut world, "rival", "replicas=0");
        deploy(&mut world, "web", "env=A=1 on-failure=rollback");
        while update_state(&world) != UpdateState::RollbackStarted {
            world.settle();
            let tasks = world.state.tasks.values().filter(|t| should_run(t) && t.status.state == TaskState::Running);
            let new = Vec::from_iter(tasks.filter(|t| t.spec.container.env == ["A=1"]).map(|t| slot_name(t)));
            prop_assert!(!new.is_empty());
            world.now += SECOND;
            for slot in new {
                world.report(&slot, TaskState::Failed);
            }
            world.plan();
        }
        finish(&mut world);
        prop_assert_eq!(update_state(&world), UpdateState::RollbackCompleted);
        prop_assert_eq!(running(&world, Some("A=1")), 0);
    }

    #[test]
    fn specs_that_fit_nowhere_stop_one_batch_in_all(
        case in shortage(),
        misfit in select(vec!["memory=5", "constraint=node.id==none"]),
    ) {
        let mut world = case.world();
        for attempt in 0..3 {
            deploy(&mut world, "web", &format!("env=A={attempt} {misfit}"));
            prop_assert!(finish(&mut world) + case.parallelism >= case.nodes);
            prop_assert_eq!(update_state(&world), UpdateState::Paused);
        }
    }
}

/// The member has no volume, or waits for the node with its data.
#[test]
fn a_pending_member_blocks_the_update_of_a_cluster() {
    for placement in [
        "max-replicas=1",
        "volume=data{{.Task.Slot}} label=skep.volume.affinity=true",
    ] {
        for (image, updated, state) in [
            ("etcd", 0, UpdateState::Paused),
            ("nginx", 2, UpdateState::Completed),
        ] {
            let mut world = drained_swarm(&format!("image={image} {placement}"));
            deploy(&mut world, "web", "env=A=1");
            finish(&mut world);
            let outcome = (
                running(&world, None),
                running(&world, Some("A=1")),
                update_state(&world),
            );
            assert_eq!(outcome, (2, updated, state), "{image} {placement}");
        }
    }
}

#[test]
fn the_update_of_a_cluster_goes_on_when_its_member_returns() {
    let mut world = swarm(3, "image=etcd max-replicas=1 every=10");
    deploy(&mut world, "web", "env=A=1");
    world.settle();
    // The first member has been updated, and has outlasted the monitor time when its node is drained.
    world.now += 11 * SECOND;
    world.set_availability("n1", Availability::Drain);
    world.settle();
    world.now += 60 * SECOND;
    world.settle();
    assert_eq!((running(&world, None), running(&world, Some("A=1"))), (2, 0));
    world.set_availability("n1", Availability::Active);
    assert_eq!(finish(&mut world), 2);
    assert_eq!(
        (running(&world, Some("A=1")), update_state(&world)),
        (3, UpdateState::Completed)
    );
}

#[test]
fn a_node_that_is_drained_during_an_update_does_not_hold_it_up() {
    for node in ["n1", "n2", "n3"] {
        let mut world = swarm(3, "max-replicas=1 every=10");
        deploy(&mut world, "web", "env=A=1");
        world.settle();
        world.set_availability(node, Availability::Drain);
        finish(&mut world);
        assert_eq!(
            (running(&world, Some("A=1")), update_state(&world)),
            (2, UpdateState::Completed),
            "{node}"
        );
    }
}

/// The pending task is older than the deadline when its node returns.
#[test]
fn a_slot_that_gets_its_node_late_has_time_to_start() {
    let mut world = drained_swarm("max-replicas=1 every=900");
    deploy(&mut world, "web", "env=A=1");
    world.settle();
    world.now += 800 * SECOND;
    world.set_availability("n1", Availability::Active);
    finish(&mut world);
    assert_eq!(
        (running(&world, Some("A=1")), update_state(&world)),
        (3, UpdateState::Completed)
    );
}

#[test]
fn a_slot_whose_new_task_would_not_fit_keeps_its_task() {
    let mut world = drained_swarm("max-replicas=1");
    deploy(&mut world, "web", "env=A=1 constraint=node.id!=n2");
    finish(&mut world);
    let outcome = (
        running(&world, None),
        running(&world, Some("A=1")),
        update_state(&world),
    );
    assert_eq!(outcome, (2, 1, UpdateState::Paused));
}

#[test]
fn an_update_that_places_no_task_does_not_complete() {
    let mut world = swarm(2, "memory=5");
    deploy(&mut world, "web", "memory=6");
    finish(&mut world);
    assert_eq!(update_state(&world), UpdateState::Paused);
}

/// A swarm of three nodes, in which `web` is global and has no room on n1.
fn swarm_with_full_node(options: &str) -> World {
    let mut world = empty_swarm(3);
    deploy(&mut world, "big", "cpus=2 constraint=node.id==n1");
    world.settle();
    deploy(&mut world, "web", &format!("global cpus=1 {options}"));
    world.settle();
    world
}

#[test]
fn a_full_node_does_not_hold_up_a_global_service() {
    for order in ["order=stop-first", "order=start-first"] {
        let mut world = swarm_with_full_node(order);
        deploy(&mut world, "web", "env=A=1");
        finish(&mut world);
        assert_eq!(
            (running(&world, Some("A=1")), update_state(&world)),
            (2, UpdateState::Completed),
            "{order}"
        );
    }
}

/// Two of three slots would be within the ratio.
#[test]
fn an_update_fails_if_all_tasks_that_have_a_node_fail() {
    let mut world = swarm_with_full_node("ratio=0.7");
    deploy(&mut world, "web", "env=A=1");
    world.settle();
    world.report("web.n2", TaskState::Failed);
    world.report("web.n3", TaskState::Failed);
    finish(&mut world);
    assert_eq!(update_state(&world), UpdateState::Paused);
}

/// Both services are pinned to the only node, which has room for one.
#[test]
fn a_pinned_slot_keeps_its_node_against_an_older_pending_task() {
    let mut world = swarm(1, "volume=one");
    deploy(&mut world, "rival", "volume=two");
    world.settle();
    for (service, options) in [("web", "cpus=2"), ("rival", "cpus=2"), ("web", "env=A=1")] {
        world.now += 10 * SECOND;
        deploy(&mut world, service, options);
        world.settle();
    }
    assert_eq!(running(&world, Some("A=1")), 1);
}
