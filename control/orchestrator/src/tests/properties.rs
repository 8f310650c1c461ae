//! Property tests that apply random events to a swarm and check its invariants.

pub mod events;
mod invariants;

use std::sync::Arc;

use proptest::prelude::*;
use skep_model::*;

use super::catalog::Followers;
use super::world::*;
use crate::assign::is_withdrawn;
use crate::network::encryption;
use crate::snapshot::{decode, encode};
use crate::state::*;
use events::{NODES, apply_event, events, update_config};
use invariants::*;

/// Gives the nodes WireGuard keys and encrypts the network `app`. At some steps, encrypts the whole swarm or
/// stops doing so.
fn encrypt(state: &mut ClusterState, step: usize) {
    let is_keyless = |node: &&mut Arc<Node>| {
        node.description
            .as_ref()
            .is_some_and(|d| d.tunnel_keys.is_empty())
    };
    for node in state.nodes.values_mut().filter(is_keyless) {
        Arc::make_mut(node)
            .description
            .as_mut()
            .unwrap()
            .tunnel_keys
            .push(TunnelKey::default());
    }
    let app = state
        .network_named("app")
        .filter(|app| app.spec.options.is_empty());
    if let Some(id) = app.map(|app| app.id.clone()) {
        state
            .networks
            .edit(&id)
            .unwrap()
            .spec
            .options
            .insert(encryption::ENCRYPTED_OPTION.into(), String::new());
    }
    if encryption::is_always_encrypted(state) != (step % 30 < 4) {
        let labels = &mut Arc::make_mut(state.cluster.as_mut().unwrap()).spec.labels;
        if labels.remove(encryption::LABEL).is_none() {
            labels.insert(encryption::LABEL.into(), "true".into());
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn invariants_hold(events in events()) {
        let mut world = World::new();
        for event in &events {
            let before = world.state.clone();
            apply_event(&mut world, event);
            assert_allocation(&world.state);
            assert_slots(&world.state);
            for (before, after) in world.history(&before) {
                assert_ranks(&before, &after);
            }
            addresses_freed(&before, &world.state);
            let mut waiting = world.state.tasks.values().filter(|task| is_withdrawn(task));
            prop_assert!(waiting.all(|task| task.withdrawn_at <= world.state.index));
        }
        for node_id in world.state.nodes.keys() {
            assert_need_to_know(&world.state, node_id);
        }
    }

    #[test]
    fn observed_state_moves_forward_and_desired_state_rises(events in events()) {
        let mut world = World::new();
        for event in &events {
            let before = world.state.clone();
            apply_event(&mut world, event);
            for (id, task) in &world.state.tasks {
                if let Some(known) = before.tasks.get(id) {
                    prop_assert!(known.status.state <= task.status.state);
                    prop_assert!(known.desired_state <= task.desired_state);
                }
            }
        }
    }

    #[test]
    fn replay_and_snapshots_agree(events in events(), cut in any::<prop::sample::Index>()) {
        let mut world = World::new();
        events.iter().for_each(|event| apply_event(&mut world, event));
        let cut = cut.index(world.log.len());
        let mut replayed = ClusterState::default();
        let mut restored = ClusterState::default();
        for (n, (index, command)) in world.log.iter().enumerate() {
            replayed.apply(*index, command);
            restored.apply(*index, command);
            if n == cut {
                restored = decode(&encode(&restored)).unwrap();
            }
        }
        prop_assert_eq!(&replayed, &world.state);
        prop_assert_eq!(encode(&restored), encode(&replayed));
        prop_assert_eq!(&restored, &replayed);
    }

    /// Once the events stop and the nodes follow their assignments, the swarm settles. Each service then has
    /// the right tasks.
    #[test]
    fn swarm_converges(events in events()) {
        let mut world = World::new();
        events.iter().for_each(|event| apply_event(&mut world, event));
        for _ in 0..MAX_ROUNDS {
            match world.settle() {
                Some(wake_at) if wake_at < world.now + LOST_QUARANTINE_PERIOD / 2 => world.now = wake_at,
                _ => break,
            }
        }
        prop_assert!(world.next_plan().changes().is_empty());
        let fit = world.state.nodes.values().any(|n| n.state() == NodeState::Ready
            && n.spec.availability() == Availability::Active);
        for service in world.state.services.values() {
            assert_served(&world.state, service, fit);
        }
    }

    #[test]
    fn incremental_assignments_fold_to_complete_set(events in events(), seed in 0..60_usize) {
        let mut world = World::new();
        let mut followers = Followers::default();
        for (step, event) in (seed..).zip(&events) {
            apply_event(&mut world, event);
            encrypt(&mut world.state, step);
            let released = world.state.tasks.keys().skip(step % 3).step_by(2).cloned().collect();
            // A node that is slow misses some states.
            for (pace, node_id) in (1..).zip(NODES) {
                if step % pace == 0 {
                    followers.sync_node(&world.state, node_id, &released);
                }
            }
        }
    }

    #[test]
    fn spread_is_even(nodes in 1usize..9, replicas in 0u64..40, second in 0u64..20) {
        let mut world = World::new();
        for n in 0..nodes {
            world.apply(Change::CreateNode(CreateNode { node: node(&format!("n{n}")) }));
        }
        for (name, replicas) in [("web", replicas), ("api", second)] {
            let spec = service_spec(name, replicas);
            world.apply(Change::CreateService(CreateService { id: name.into(), spec }));
        }
        world.settle();
        for name in ["web", "api"] {
            let count = |n: usize| world.state.tasks.values()
                .filter(|t| t.service_id == name && t.node_id == format!("n{n}")).count();
            let counts: Vec<usize> = (0..nodes).map(count).collect();
            let min = counts.iter().min().unwrap();
            let max = counts.iter().max().unwrap();
            prop_assert!(max - min <= 1, "{:?}", counts);
        }
    }

    /// With stop-first, at most `parallelism` slots are down at a time. With start-first, all slots always
    /// run, and there are at most `parallelism` extra tasks.
    #[test]
    fn updates_respect_parallelism(nodes in 1usize..5, replicas in 1u64..9, config in update_config()) {
        let mut world = World::new();
        for n in 0..nodes {
            world.apply(Change::CreateNode(CreateNode { node: node(&format!("n{n}")) }));
        }
        let mut spec = service_spec("web", replicas);
        spec.update = Some(config);
        world.apply(Change::CreateService(CreateService { id: "web".into(), spec: spec.clone() }));
        world.settle();
        spec.task.force_update = 1;
        let version = world.state.services["web"].meta.version;
        world.apply(Change::UpdateService(UpdateService { id: "web".into(), version, spec, rollback: false }));
        let at_once = if config.parallelism == 0 { replicas } else { config.parallelism };
        for _ in 0..MAX_ROUNDS * 4 {
            let plan = world.next_plan();
            let planned = !plan.steps.is_empty();
            let wake_at = plan.wake_at;
            world.apply(Change::PlanTasks(PlanTasks { steps: plan.steps }));
            let running = world.state.tasks.values()
                .filter(|t| should_run(t) && t.status.state == TaskState::Running).count() as u64;
            let desired = world.state.tasks.values().filter(|t| should_run(t)).count() as u64;
            if config.order() == UpdateOrder::StartFirst {
                prop_assert!(running >= replicas && desired <= replicas + at_once);
            } else {
                prop_assert!(running + at_once >= replicas && desired <= replicas);
            }
            if !world.run_nodes() && !planned {
                match wake_at {
                    Some(at) => world.now = at,
                    None => break,
                }
            }
        }
        let service = &world.state.services["web"];
        prop_assert_eq!(service.update_state(), UpdateState::Completed);
        let desired: Vec<_> = world.state.tasks.values().filter(|t| should_run(t)).collect();
        prop_assert_eq!(desired.len() as u64, replicas);
        prop_assert!(desired.iter().all(|t| t.spec.force_update == 1));
    }
}
