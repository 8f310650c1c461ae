//! Tests on the model that a flow keeps its task through random histories, and that packets stay cheap.

use std::time::Duration;

use proptest::prelude::*;
use skep_ebpf_common::hash::mix;
use skep_ebpf_common::{FLOW_VIP, MARK_GONE, TaskFlags};
use skep_ebpf_programs::mesh::Packet;
use skep_ebpf_programs::mesh::flow_search::Budget;

use super::model::{GROUPS, Swarm};
use super::*;

#[derive(Debug, Clone, Copy)]
struct Flow {
    key: RouteKey,
    packet: Packet,
    entry: u32,
    task: TaskValue,
}

struct Scenario {
    swarm: Swarm,
    nodes: u32,
    random: u64,
    flows: Vec<Flow>,
}

impl Scenario {
    fn new(seed: u64, nodes: u32) -> Self {
        let mut scenario = Self {
            swarm: Swarm::new(seed),
            nodes,
            random: seed,
            flows: Vec::new(),
        };
        scenario.scale_up(1);
        scenario.swarm.settle();
        scenario
    }

    fn random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.random)
    }

    fn below(&mut self, limit: u32) -> u32 {
        self.random() as u32 % limit
    }

    fn live_node(&mut self) -> u32 {
        loop {
            let node = 1 + self.below(self.nodes);
            if !self.swarm.is_gone(node) {
                return node;
            }
        }
    }

    fn key(&mut self) -> RouteKey {
        RouteKey {
            client: Address::v4(self.random() as u32),
            client_port_be: self.random() as u16,
            ..RouteKey::default()
        }
    }

    fn scale_up(&mut self, count: u32) {
        for _ in 0..count {
            let hash = self.random();
            let node = self.live_node();
            self.swarm.add_task(hash, node);
        }
    }

    /// Opens a TCP and a UDP flow. Returns whether both got a task.
    fn open(&mut self) -> bool {
        [(Packet::Syn, Packet::Other), (Packet::Datagram, Packet::Datagram)]
            .into_iter()
            .all(|(first, packet)| {
                let key = self.key();
                let entry = self.live_node();
                let (task, _) = self.swarm.send(entry, key, first);
                self.flows.extend(task.map(|task| Flow {
                    key,
                    packet,
                    entry,
                    task,
                }));
                // The next packet finds the flow in all cases.
                assert!(task.is_none() || self.swarm.send(entry, key, packet).0 == task);
                task.is_some()
            })
    }

    fn change_entries(&mut self) {
        for index in 0..self.flows.len() {
            self.flows[index].entry = self.live_node();
        }
    }

    /// Sends a packet on one in `ratio` of the flows whose task still runs. Returns the max number of hops.
    fn check(&mut self, ratio: u32) -> u32 {
        let mut max_hops = 0;
        for flow in self.flows.clone() {
            let runs =
                self.swarm.tasks.contains_key(&flow.task.task_hash) && !self.swarm.is_gone(flow.task.node);
            if runs && !self.needs_route(&flow) && self.below(ratio) == 0 {
                let (task, hops) = self.swarm.send(flow.entry, flow.key, flow.packet);
                assert_eq!(
                    task.map(|task| task.task_hash),
                    Some(flow.task.task_hash),
                    "{flow:?}"
                );
                max_hops = max_hops.max(hops);
            }
        }
        max_hops
    }

    /// Whether the search cannot find the flow, so that the flow depends on its announcement.
    /// docs/reference/limits.md lists these cases.
    fn needs_route(&self, flow: &Flow) -> bool {
        let is_entry_silent = self.swarm.marks.get(&flow.entry) == Some(&MARK_SILENT);
        self.swarm.delegated.contains(&flow.key) || (is_entry_silent && flow.packet == Packet::Datagram)
    }

    /// A live node that probably has a task.
    fn busy_node(&mut self) -> u32 {
        let hash = self.random();
        let mut tasks = self.swarm.tasks.range(hash..);
        let node = tasks
            .next()
            .map(|(_, task)| task.node)
            .filter(|node| !self.swarm.is_gone(*node));
        node.unwrap_or_else(|| self.live_node())
    }

    fn random_event(&mut self, is_lockstep: bool) {
        let salt = self.random();
        match self.below(16) {
            0..=2 => self.scale_up(1),
            3..=6 => {
                let max = (8 * self.swarm.tasks.len() as u32).min(self.nodes) + 3;
                self.scale_up(salt as u32 % max);
            }
            7 | 8 => {
                let tasks = self.swarm.tasks.values_mut();
                for task in tasks.filter(|task| mix(task.task_hash ^ salt) < salt) {
                    task.flags = TaskFlags::DRAINING;
                }
            }
            9 => self.swarm.tasks.retain(|_, task| task.flags.is_empty()),
            10 => self.swarm.tasks.retain(|hash, _| mix(hash ^ salt) > salt / 2),
            11 => self.swarm.by_client ^= true,
            12 => {
                let mut random = salt;
                self.swarm.announce(|| {
                    random = mix(random);
                    random.is_multiple_of(2)
                });
            }
            13 => {
                let node = self.busy_node();
                self.swarm.marks.insert(node, MARK_SILENT);
            }
            14 => self.kill_node(is_lockstep),
            _ => self.swarm.settle(),
        }
    }

    fn kill_node(&mut self, is_lockstep: bool) {
        if !is_lockstep {
            self.swarm.converge();
        }
        let gone = self
            .swarm
            .marks
            .values()
            .filter(|mark| **mark == MARK_GONE)
            .count() as u32;
        if gone < 3.min(self.nodes - 1) {
            let node = self.busy_node();
            self.swarm.marks.insert(node, MARK_GONE);
        }
        self.change_entries();
    }
}

/// In lockstep, all nodes apply each change at once, and each packet may have another entry node. Otherwise
/// nodes lag and skip changes, and entry nodes change only after a round of announcements.
fn run_history(seed: u64, nodes: u32, is_lockstep: bool) {
    let mut scenario = Scenario::new(seed, nodes);
    for _ in 0..40 {
        scenario.swarm.now += Duration::from_millis(seed % 1000);
        scenario.random_event(is_lockstep);
        for group in 0..GROUPS {
            if is_lockstep || scenario.below(2) == 0 {
                scenario.swarm.sync(group);
            }
        }
        let is_opened = scenario.open();
        if is_lockstep {
            let swarm = &scenario.swarm;
            let can_serve = swarm
                .tasks
                .values()
                .any(|task| task.flags.is_empty() && !swarm.is_gone(task.node));
            assert_eq!(is_opened, can_serve);
            scenario.change_entries();
        }
        scenario.check(4);
    }
    scenario.swarm.settle();
    scenario.change_entries();
    assert!(scenario.check(1) <= 2);
}

proptest! {
    #[test]
    fn flows_keep_their_tasks_in_small_swarms(seed: u64, nodes in 1_u32..20, is_lockstep: bool) {
        run_history(seed, nodes, is_lockstep);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 32, max_shrink_iters: 0, ..ProptestConfig::default() })]

    #[test]
    fn flows_keep_their_tasks_on_1000_nodes(seed: u64, is_lockstep: bool) {
        run_history(seed, 1000, is_lockstep);
    }
}

#[test]
fn packets_stay_cheap_when_a_service_grows_to_1000_tasks() {
    let mut scenario = Scenario::new(1, 1000);
    for _ in 0..20 {
        assert!(scenario.open());
        scenario.scale_up(50);
        scenario.swarm.sync_all();
    }
    let unknown = |scenario: &mut Scenario, packet| {
        let key = scenario.key();
        scenario.swarm.send(1, key, packet).1
    };
    assert!((3..64).contains(&scenario.check(1)));
    assert!(unknown(&mut scenario, Packet::Other) < 64);
    assert_eq!(unknown(&mut scenario, Packet::Syn), 1);
    scenario.swarm.converge();
    assert_eq!(scenario.check(1), 2);
    scenario.swarm.settle();
    assert_eq!(unknown(&mut scenario, Packet::Other), 1);
    assert_eq!(unknown(&mut scenario, Packet::Datagram), 1);
}

#[test]
fn flows_that_are_not_displaced_need_no_routes() {
    let mut scenario = Scenario::new(2, 7);
    scenario.scale_up(20);
    scenario.swarm.sync_all();
    assert!((0..50).all(|_| scenario.open()));
    scenario.swarm.settle();
    assert!(scenario.swarm.routes.is_empty());
    assert_eq!(scenario.check(1), 1);
}

/// Opens TCP flows, and moves them to `entry`.
fn open_connections(scenario: &mut Scenario, entry: u32) {
    assert!((0..200).all(|_| scenario.open()));
    scenario.flows.retain(|flow| flow.packet == Packet::Other);
    for flow in &mut scenario.flows {
        flow.entry = entry;
    }
}

#[test]
fn displaced_connections_keep_their_routes_on_unreachable_nodes() {
    const ENTRY: u32 = 21;
    let mut scenario = Scenario::new(3, ENTRY - 1);
    open_connections(&mut scenario, ENTRY);
    scenario.scale_up(100);
    scenario.swarm.settle();
    let routes = scenario.swarm.routes.clone();
    scenario.swarm.unreachable = (1..ENTRY).map(|node| (ENTRY, node)).collect();
    assert_eq!(scenario.check(1), 2);
    assert_eq!(scenario.swarm.routes, routes);
}

#[test]
fn connections_are_found_on_unreachable_nodes_that_have_left_the_row() {
    const ENTRY: u32 = 1;
    let mut scenario = Scenario::new(4, GROUPS);
    for node in 1..=GROUPS {
        let hash = scenario.random();
        scenario.swarm.add_task(hash, node);
    }
    scenario.swarm.settle();
    open_connections(&mut scenario, ENTRY);
    // The agent of the entry node ranks the tasks of four unreachable nodes last.
    let lost = 5..=GROUPS;
    let tasks = scenario.swarm.tasks.values_mut();
    for task in tasks.filter(|task| lost.contains(&task.node)) {
        task.flags = TaskFlags::DRAINING;
    }
    scenario.swarm.unreachable = lost.map(|node| (ENTRY, node)).collect();
    scenario.swarm.sync(ENTRY);
    scenario.check(1);
    scenario.swarm.now += Duration::from_secs(3600);
    scenario.check(1);
}

#[test]
fn only_active_mesh_flows_are_announced() {
    let is_announced = |kind, forward, reverse| {
        let key = FlowKey {
            kind,
            ..FlowKey::default()
        };
        route_key(
            &key,
            &FlowValue {
                forward,
                reverse,
                ..FlowValue::default()
            },
        )
        .is_some()
    };
    let (none, seen) = (FlowState::empty(), FlowState::SEEN);
    assert!(is_announced(FLOW_MESH, seen, seen));
    assert!(is_announced(FLOW_MESH, seen | FlowState::SUSTAINED, none));
    assert!(!is_announced(FLOW_MESH, none, seen));
    assert!(!is_announced(FLOW_MESH, seen, none));
    assert!(!is_announced(FLOW_MESH, seen | FlowState::RST, seen));
    assert!(!is_announced(FLOW_VIP, seen, seen));
}

#[test]
fn routes_do_not_expire_while_their_node_cannot_announce() {
    let route = RouteValue::default();
    assert!(!is_expired(&route, 0, ROUTE_TTL_S));
    assert!(is_expired(&route, 0, 1000));
    assert!(is_expired(&route, MARK_GONE, 1000));
    assert!(!is_expired(&route, MARK_SILENT, 1000));
    assert!(!is_expired(&route, 1001, 1000));
}

#[test]
fn the_search_budget_is_renewed_each_second() {
    let mut budget = Budget::default();
    for second in [5, 6] {
        let granted = (0..100_000).filter(|_| budget.spend(1000, second)).count();
        assert_eq!(granted, 20_000);
    }
}
