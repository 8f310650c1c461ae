//! Checks that the work for one change does not grow with the swarm. Work is the number of objects that are
//! visited in the state's maps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_model::*;

use super::catalog::received;
use super::world::{World, node, service_spec};
use crate::assign::incremental_cache::Catalog;
use crate::assign::node_view::View;
use crate::plan::{PlanTime, plan};
use crate::shared_map::VISITS;
use crate::state::*;
use crate::{floating_ip, gateway, snapshot, swarm_summary};

const NODES: usize = 20;
const REPLICAS: u64 = 10;

/// A leader that counts the work of each of its components. Unlike [`World`], it does not check its results
/// against slower implementations.
struct Leader {
    world: World,
    catalog: Catalog,
    views: BTreeMap<String, View>,
    work: BTreeMap<&'static str, u64>,
}

impl Leader {
    /// Each stack has a network and a service.
    fn new(nodes: usize, stacks: usize) -> Leader {
        let mut leader = Leader {
            world: World::new(),
            catalog: Catalog::default(),
            views: BTreeMap::new(),
            work: BTreeMap::new(),
        };
        for number in 0..nodes {
            leader.apply(Change::CreateNode(CreateNode {
                node: node(&format!("n{number}")),
            }));
        }
        for number in 0..stacks {
            leader.create_network(&format!("s{number}"));
            leader.create_service(&format!("s{number}"));
        }
        leader.settle();
        leader.work.clear();
        leader
    }

    fn count<T>(&mut self, part: &'static str, work: impl FnOnce(&mut Leader) -> T) -> T {
        let before = VISITS.get();
        let result = work(self);
        *self.work.entry(part).or_default() += VISITS.get() - before;
        result
    }

    fn apply(&mut self, change: Change) {
        assert_eq!(
            self.count("apply", |leader| leader.world.apply(change)).rejection,
            None
        );
    }

    fn create_network(&mut self, name: &str) {
        let spec = NetworkSpec {
            name: name.into(),
            ..NetworkSpec::default()
        };
        assert_eq!(
            self.world
                .apply(Change::CreateNetwork(CreateNetwork {
                    id: name.into(),
                    spec
                }))
                .rejection,
            None
        );
    }

    fn create_service(&mut self, name: &str) {
        let mut spec = service_spec(name, REPLICAS);
        spec.task.networks = vec![NetworkAttachmentConfig {
            target: name.into(),
            ..Default::default()
        }];
        self.apply(Change::CreateService(CreateService {
            id: name.into(),
            spec,
        }));
    }

    fn plan(&mut self) -> Vec<Change> {
        let World {
            state,
            now,
            failures,
            rest,
            next_id,
            ..
        } = &mut self.world;
        failures.observe(state, *now);
        let mut new_id = || {
            *next_id += 1;
            format!("t{next_id:06}")
        };
        let plan = plan(state, PlanTime::new(*now), &mut new_id, failures, rest);
        rest.record(Arc::new(state.clone()), &plan);
        plan.changes()
    }

    /// Returns the reports of the nodes.
    fn dispatch(&mut self) -> Vec<Change> {
        self.catalog.sync(&self.world.state);
        let mut changes = Vec::new();
        for node_id in self.world.state.nodes.keys() {
            let view = self.views.entry(node_id.to_string()).or_default();
            if self.catalog.is_current(node_id, view) {
                continue;
            }
            let old = std::mem::replace(view, self.catalog.view(node_id));
            let tasks = received(&old.changes_to(view)).put.tasks;
            let reports = tasks
                .values()
                .filter_map(|task| self.world.next_report(task))
                .collect();
            changes.push(ReportTasks {
                node_id: node_id.clone(),
                reports,
            });
        }
        changes
            .into_iter()
            .filter(|change| !change.reports.is_empty())
            .map(Change::ReportTasks)
            .collect()
    }

    fn settle(&mut self) {
        loop {
            let mut changes = self.count("plan", Leader::plan);
            changes.extend(self.count("dispatch", Leader::dispatch));
            if changes.is_empty() {
                return;
            }
            changes.into_iter().for_each(|change| self.apply(change));
        }
    }

    /// Creates, replaces and removes the tasks of one more service.
    fn work_for_one_service(mut self) -> BTreeMap<&'static str, u64> {
        self.create_network("z");
        self.create_service("z");
        self.settle();
        let service = self.world.state.services["z"].clone();
        let mut spec = service.spec.clone();
        spec.task.force_update += 1;
        spec.update = Some(UpdateConfig::default());
        self.apply(Change::UpdateService(UpdateService {
            id: "z".into(),
            version: service.meta.version,
            spec,
            rollback: false,
        }));
        self.settle();
        let tasks = self.world.state.tasks.by(By::Service, "z");
        assert_eq!(tasks.filter(|task| has_ended(task)).count() as u64, REPLICAS);
        self.apply(Change::RemoveService(RemoveService { id: "z".into() }));
        self.settle();
        self.work
    }
}

/// The large swarm has the same active nodes, and ten times as many services, networks, tasks and quarantined
/// addresses on paused nodes.
#[test]
fn the_work_for_one_service_does_not_grow_with_the_other_services() {
    let work = |stacks: usize| {
        let mut leader = Leader::new(NODES, stacks);
        for number in 0..NODES {
            leader
                .world
                .set_availability(&format!("n{number}"), Availability::Pause);
            leader.apply(Change::CreateNode(CreateNode {
                node: node(&format!("free{number}")),
            }));
        }
        let World { state, now, .. } = &mut leader.world;
        for task in state.tasks.clone().values() {
            state.quarantine(
                &task.networks[0].network_id,
                task.networks[0].addresses[0],
                Quarantine::free(*now),
            );
        }
        leader.settle();
        leader.work.clear();
        leader.work_for_one_service()
    };
    let small = work(10);
    let large = work(100);
    for (part, work) in &small {
        assert!(large[part] < work * 3 / 2, "{small:?} and {large:?}");
    }
}

#[test]
fn idle_services_are_skipped_while_others_stay_busy() {
    let mut leader = Leader::new(NODES, 0);
    for number in 0..300 {
        let id = format!("idle{number}");
        leader.apply(Change::CreateService(CreateService {
            spec: service_spec(&id, 0),
            id: id.into(),
        }));
    }
    leader.create_network("busy");
    leader.create_service("busy");
    // The plans are not applied, so the busy service always has work.
    assert!(!leader.count("first", Leader::plan).is_empty());
    assert!(!leader.count("second", Leader::plan).is_empty());
    assert!(
        leader.work["first"] > 300 && leader.work["second"] < 100,
        "{:?}",
        leader.work
    );
}

#[test]
fn counting_the_tasks_of_all_services_reads_each_task_once() {
    let mut leader = Leader::new(NODES, 30);
    leader.count("count", |leader| {
        swarm_summary::services(&leader.world.state).len()
    });
    for counted in swarm_summary::services(&leader.world.state) {
        assert_eq!(
            swarm_summary::ServiceStatus::new(&leader.world.state, counted.service),
            counted.status
        );
    }
    assert!(leader.work["count"] < 2 * 30 * REPLICAS, "{:?}", leader.work);
}

#[test]
fn the_tasks_of_a_service_share_their_spec_also_after_a_snapshot() {
    let state = Leader::new(NODES, 3).world.state;
    let restored = snapshot::decode(&snapshot::encode(&state)).unwrap();
    for state in [state, restored] {
        let placements = state
            .tasks
            .values()
            .map(|task| (&raw const *task.spec, &raw const *task.service));
        assert_eq!(BTreeSet::from_iter(placements).len(), 3);
    }
}

#[test]
fn planning_one_service_does_not_read_all_nodes() {
    let [small, large] =
        [NODES, 20 * NODES].map(|nodes| Leader::new(nodes, 0).work_for_one_service()["plan"]);
    assert!(large < small * 5 / 4, "{small} and {large}");
}

#[test]
fn a_new_node_does_not_make_the_planners_read_the_tasks_of_other_nodes() {
    let mut leader = Leader::new(NODES, 30);
    leader.apply(Change::CreateNode(CreateNode { node: node("new") }));
    leader.settle();
    assert!(leader.work["plan"] < 30 * REPLICAS / 4, "{:?}", leader.work);
}

#[test]
fn the_gateway_and_floating_ips_read_no_tasks_of_other_services() {
    let mut leader = Leader::new(NODES, 30);
    leader.count("read", |leader| {
        let state = &leader.world.state;
        assert!(gateway::required_networks(state).is_empty() && gateway::assignments(state).is_empty());
        assert!(gateway::is_network_in_use(state, &"s0".into()));
        floating_ip::ServiceIndex::new(state);
    });
    assert!(leader.work["read"] < 30 * REPLICAS, "{:?}", leader.work);
}

#[test]
fn a_new_network_does_not_read_all_nodes_and_networks() {
    let mut leader = Leader::new(200, 0);
    (0..200).for_each(|number| leader.create_network(&format!("s{number}")));
    leader.count("create", |leader| leader.create_network("z"));
    assert!(leader.work["create"] < 50, "{:?}", leader.work);
}
