//! A model of a swarm with one published port. It runs the real task selection, history and announcements on
//! in-memory tables.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_ebpf_common::rendezvous_hash::Ranking;
use skep_ebpf_common::{MARK_GONE, RECOVERY_TIME_S, is_recent};
use skep_ebpf_programs::mesh::flow_search::{History, phase, step};
use skep_ebpf_programs::mesh::{self, Action, Health, Node, Packet, State};

use super::*;
use crate::core::task_list_history;

/// The number of groups of nodes. The nodes of a group share one task list and apply changes together, so
/// that 1,000 nodes do not need 1,000 lists.
pub const GROUPS: u32 = 8;

#[derive(Clone, Default)]
struct Table {
    port: PublishedValue,
    records: Vec<TaskValue>,
    candidates: Vec<Candidate>,
}

pub struct Swarm {
    pub now: Duration,
    /// The service's tasks as the managers know them, by task hash.
    pub tasks: BTreeMap<u64, TaskValue>,
    pub by_client: bool,
    pub marks: BTreeMap<u32, u32>,
    /// The pairs in which the first node has marked the second as unreachable. Packets still pass.
    pub unreachable: BTreeSet<(u32, u32)>,
    tables: Vec<Table>,
    /// The task of each flow, keyed by the node that has the flow and by the flow's key.
    flows: BTreeMap<(u32, RouteKey), TaskValue>,
    pub routes: BTreeMap<(u32, RouteKey), RouteValue>,
    /// The flows that were opened on a node that was not in the row as the entry node computed it. Only flows
    /// opened since the last call of `converge` are listed.
    pub delegated: BTreeSet<RouteKey>,
}

impl Swarm {
    pub fn new(seed: u64) -> Self {
        let mut table = Table::default();
        table.port.seed = seed;
        table.port.rows_mask = 4095;
        Self {
            now: Duration::from_secs(8180),
            tasks: BTreeMap::new(),
            by_client: false,
            marks: BTreeMap::new(),
            unreachable: BTreeSet::new(),
            tables: vec![table; GROUPS as usize],
            flows: BTreeMap::new(),
            routes: BTreeMap::new(),
            delegated: BTreeSet::new(),
        }
    }

    fn now_s(&self) -> u32 {
        self.now.as_secs() as u32
    }

    fn table(&self, node: u32) -> &Table {
        &self.tables[(node % GROUPS) as usize]
    }

    pub fn is_gone(&self, node: u32) -> bool {
        self.marks.get(&node) == Some(&MARK_GONE)
    }

    pub fn add_task(&mut self, task_hash: u64, node: u32) {
        let task = TaskValue {
            task_hash,
            address: Address::v4(task_hash as u32),
            node,
            until: TaskValue::CURRENT,
            ..TaskValue::default()
        };
        self.tasks.insert(task_hash, task);
    }

    /// Applies the managers' state on one group of nodes.
    pub fn sync(&mut self, group: u32) {
        let now_s = self.now_s();
        let table = &mut self.tables[group as usize];
        let tasks: Vec<TaskValue> = self.tasks.values().copied().collect();
        let version = task_list_history::next_version(table.port.version, self.now);
        if !is_recent(table.port.version, now_s) {
            table.port.flags.remove(PublishedFlags::AFFINITY_CHANGED);
        }
        if table.port.flags.contains(PublishedFlags::BY_CLIENT) != self.by_client {
            table.port.flags.toggle(PublishedFlags::BY_CLIENT);
            table.port.flags.insert(PublishedFlags::AFFINITY_CHANGED);
            table.port.version = version;
        }
        if let Some(records) = task_list_history::update(&table.records, &tasks, version, now_s) {
            table.records = records;
            table.candidates = tasks.iter().map(Candidate::from).collect();
            table.port.version = version;
        }
    }

    pub fn sync_all(&mut self) {
        (0..GROUPS).for_each(|group| self.sync(group));
    }

    /// Lets all nodes announce their flows. `arrives` decides for each announcement whether it is delivered.
    pub fn announce(&mut self, mut arrives: impl FnMut() -> bool) {
        let mut services = BTreeMap::new();
        for (&(node, key), task) in &self.flows {
            if matches!(self.marks.get(&node), Some(&(MARK_GONE | MARK_SILENT))) {
                continue;
            }
            let table = self.table(node);
            let service = services.entry(node);
            let service =
                service.or_insert_with(|| Service::new(node, task_list_history::current(&table.records)));
            for (receiver, announcement) in service.announcements(&table.port, key, task.address) {
                let hash = u64::from_be(announcement.task_hash_be);
                let tasks = &self.table(receiver).candidates;
                if let Ok(index) = tasks.binary_search_by_key(&hash, |task| task.task_hash)
                    && arrives()
                {
                    let route = RouteValue {
                        node,
                        task: index as u32,
                        announced_s: self.now_s(),
                    };
                    self.routes.insert((receiver, key), route);
                }
            }
        }
    }

    /// Ends all agent outages, and lets all nodes apply the changes and announce their flows.
    pub fn converge(&mut self) {
        let recovered_s = self.now_s() + RECOVERY_TIME_S;
        for mark in self.marks.values_mut().filter(|mark| **mark == MARK_SILENT) {
            *mark = recovered_s;
        }
        self.sync_all();
        self.delegated.clear();
        self.announce(|| true);
    }

    /// Lets an hour pass, after which only the current routes lead to displaced flows.
    pub fn settle(&mut self) {
        self.converge();
        self.now += Duration::from_secs(3600);
        self.announce(|| true);
        let now_s = self.now_s();
        self.routes.retain(|_, route| !is_expired(route, 0, now_s));
    }

    /// Follows a packet. Returns the task that gets it, and the number of hops between nodes.
    pub fn send(&mut self, entry: u32, key: RouteKey, packet: Packet) -> (Option<TaskValue>, u32) {
        let mut view = View {
            swarm: self,
            node: entry,
            entry,
            key,
            packet,
            state: State::default(),
            row: backend_rows::row(0, 0, &[]),
            ranking: Ranking::default(),
            selected: None,
        };
        view.arrive(entry);
        mesh::enter(&mut view);
        for hops in 0..1000 {
            mesh::decide(&mut view);
            match view.state.action {
                Action::Forward => {
                    view.state.action = Action::Visit;
                    view.arrive(view.state.target);
                }
                Action::Miss => view.arrive(entry),
                Action::Deliver | Action::Open => {
                    if view.state.cursor.phase == phase::DELEGATE {
                        view.swarm.delegated.insert(key);
                    }
                    view.swarm.flows.insert((view.node, key), view.selected.unwrap());
                    return (view.selected, hops);
                }
                Action::Refuse => return (None, hops),
                action => panic!("{action:?}"),
            }
        }
        panic!("the packet loops");
    }
}

/// The model as the program sees it while it handles one packet on one node.
struct View<'a> {
    swarm: &'a mut Swarm,
    node: u32,
    entry: u32,
    key: RouteKey,
    packet: Packet,
    state: State,
    row: Row,
    ranking: Ranking,
    selected: Option<TaskValue>,
}

impl View<'_> {
    fn table(&self) -> &Table {
        self.swarm.table(self.node)
    }

    fn arrive(&mut self, node: u32) {
        assert!(!self.swarm.is_gone(node), "a packet was sent to a dead node");
        self.node = node;
        let table = self.table();
        self.row = backend_rows::row(
            table.port.seed,
            row_number(&table.port, &self.key),
            &table.candidates,
        );
    }
}

impl Node for View<'_> {
    fn index(&self) -> u32 {
        self.node
    }
    fn now_s(&self) -> u32 {
        self.swarm.now_s()
    }
    fn packet(&self) -> Packet {
        self.packet
    }
    fn is_entry(&self) -> bool {
        self.node == self.entry
    }
    fn state(&mut self) -> &mut State {
        &mut self.state
    }
    fn health(&self, node: u32) -> Health {
        if self.swarm.unreachable.contains(&(self.node, node)) {
            return Health::Unreachable;
        }
        Health::of(self.swarm.marks.get(&node).copied().unwrap_or(0), self.now_s())
    }
    fn version(&self) -> u32 {
        self.table().port.version
    }
    fn row(&self) -> &Row {
        &self.row
    }
    fn task(&self, index: u32) -> Option<Candidate> {
        self.table().candidates.get(index as usize).copied()
    }
    fn has_flow(&mut self, index: u32) -> bool {
        let task = self.table().records[index as usize];
        assert_eq!(task.node, self.node);
        let owner = self.swarm.flows.get(&(self.node, self.key));
        let is_found = owner.is_some_and(|owner| owner.task_hash == task.task_hash);
        if is_found || (self.selected.is_none() && task.flags.is_empty()) {
            self.selected = Some(task);
        }
        is_found
    }
    fn scan(&mut self) -> bool {
        let mut local = Vec::new();
        for (index, task) in self.table().candidates.iter().enumerate() {
            if task.node == self.node {
                local.push(index as u32);
            }
        }
        local.into_iter().any(|index| self.has_flow(index))
    }
    fn can_open(&self) -> bool {
        self.selected.is_some()
    }
    fn route(&mut self) -> Option<RouteValue> {
        self.swarm.routes.get(&(self.node, self.key)).copied()
    }
    fn remove_route(&mut self) {
        self.swarm.routes.remove(&(self.node, self.key));
    }
    fn visit(&mut self) {
        self.selected = None;
        mesh::visit(self);
    }
    fn search(&mut self) {
        while self.state.action == Action::Miss {
            step(self);
        }
    }
}

impl History for View<'_> {
    fn has_affinity_changed(&self) -> bool {
        self.table().port.flags.contains(PublishedFlags::AFFINITY_CHANGED)
    }
    fn is_member(&self, node: u32) -> bool {
        node != 0
    }
    fn rank(&mut self, version: u32, other: bool) -> bool {
        let table = self.swarm.table(self.node);
        let mut port = table.port;
        if other {
            port.flags ^= PublishedFlags::BY_CLIENT;
        }
        self.ranking.begin(port.seed, row_number(&port, &self.key));
        for (index, task) in table.records.iter().enumerate() {
            if task.is_in(version) {
                self.ranking.offer(index as u16, task.into());
            }
        }
        true
    }
    fn ranked_node(&self, column: usize) -> u32 {
        self.ranking.node(column)
    }
    fn last_eviction(&mut self, version: u32) -> u32 {
        let records = self.table().records.iter().zip(0..);
        records
            .map(|(task, index)| self.ranking.eviction(index, task, version))
            .max()
            .unwrap_or(0)
    }
}
