//! A model test of the rule for volumes (`volume_data/records.rs`). Histories of what people and hosts do run
//! through the real planners, `apply`, and the nodes' side of the rule. Afterwards, a simulated person
//! follows the printed advice until all tasks run.
//!
//! `oracle.rs` keeps its own record of the newest data, and checks each start of a pinned task. `rule.rs`
//! decides which tasks are pinned, and checks that no other task waits. `writers.rs` checks that no service
//! writes beside its predecessor, `unmounted.rs` that no empty start is silent, and `unrecorded.rs` that a service
//! finds data that was copied by hand. `host.rs` simulates the agents, and `events.rs` and `services.rs` the people.
//! `cargo xtask test properties --part volume_model --minutes 10`
//! runs other histories.

mod cases;
mod events;
mod host;
mod older_data;
mod oracle;
mod rule;
mod rule_cases;
mod services;
mod unmounted;
mod unrecorded;
mod writers;

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use skep_model::*;

use super::world::{World, node};
use crate::snapshot::{decode, encode};
use crate::state::ClusterState;
use crate::volume::backups::schedule;
use crate::volume::replication;
use events::{Event, event};
use host::{Host, Snapshot};
use oracle::Oracle;
use rule::Rule;
use services::ServiceEvent;
use unmounted::Losses;

const HOSTS: usize = 4;
/// The number of rounds after which the swarm counts as settled, if it has not settled by itself.
const MAX_ROUNDS: usize = 48;

struct Model {
    world: World,
    hosts: Vec<Host>,
    repository: Vec<Snapshot>,
    oracle: Oracle,
    rule: Rule,
    /// The name of a job that is being created, and the lineage that it must run with.
    job_lineage: Option<(String, u64)>,
    /// The state that `skep backup` has saved.
    saved_state: Option<ClusterState>,
    /// False takes the rule out: the managers keep no records, so nodes use whatever they have.
    has_rule: bool,
    /// False takes out the nodes' wait for a predecessor.
    awaits_predecessors: bool,
    /// False takes out the nodes' reports of their volumes' names.
    reports_names: bool,
    /// The number of rounds for which a container keeps writing after its stop signal.
    stop_rounds: u32,
    /// Each task with the services that it may write beside, even if they run the same program.
    peers: BTreeSet<(TaskId, ServiceId)>,
    losses: Losses,
    /// The standbys that stayed behind when a person chose the data of another node.
    declined_copies: BTreeSet<String>,
    last_id: u64,
}

impl Model {
    fn new(has_rule: bool) -> Model {
        let mut model = Model {
            world: World::new(),
            hosts: (0..HOSTS).map(|_| Host::default()).collect(),
            repository: Vec::new(),
            oracle: Oracle::default(),
            rule: Rule::default(),
            job_lineage: None,
            saved_state: None,
            has_rule,
            awaits_predecessors: true,
            reports_names: true,
            stop_rounds: 0,
            peers: BTreeSet::new(),
            losses: Losses::default(),
            declined_copies: BTreeSet::new(),
            last_id: 0,
        };
        (0..HOSTS).for_each(|host| model.join(host));
        model
    }

    fn new_id(&mut self, prefix: &str) -> String {
        self.last_id += 1;
        format!("{prefix}{}", self.last_id)
    }

    /// Returns whether the change was accepted.
    fn apply(&mut self, change: Change) -> bool {
        let applied = self.world.apply(change);
        self.world.log.clear();
        if !self.has_rule {
            self.world.state.volumes.clear();
        }
        applied.rejection.is_none()
    }

    /// The host joins as a new node.
    fn join(&mut self, host: usize) {
        let id = self.new_id("n");
        let mut node = node(&id);
        node.description.get_or_insert_default().hostname = format!("h{host}");
        assert!(self.apply(Change::CreateNode(CreateNode { node })));
        self.hosts[host].node_id = id;
    }

    /// The leader and each host take one step.
    fn round(&mut self) {
        self.world.now += SECOND;
        let state = self.world.state.clone();
        let now = self.world.now;
        let mut changes = self.world.next_plan().changes();
        changes.extend(schedule::changes(&state, now, &mut || self.new_id("j")));
        changes.extend(
            replication::plan::plan(&state, now, &mut || self.new_id("c")).map(Change::PlanReplication),
        );
        for change in changes {
            self.apply(change);
        }
        for of in state.volume_moves.values().filter(|of| !of.phase().is_decided()) {
            if self.world.state.volume_moves[&of.id].phase() == MovePhase::Failed
                && let Some(point) = &of.recovery_point
                && let Some(contents) = self.copy_contents(&point.replication_id)
            {
                contents
                    .into_values()
                    .flatten()
                    .for_each(|data| self.oracle.revoke(data));
            }
        }
        self.update_pins();
        self.note_peers();
        (0..HOSTS).for_each(|host| self.run_host(host));
        self.update_pins();
    }

    fn settle(&mut self) {
        for _ in 0..MAX_ROUNDS {
            let index = self.world.state.index;
            self.round();
            if self.world.state.index == index && !self.has_stopping_container() {
                if self.has_rule {
                    self.check_rule();
                    self.check_losses_are_reported();
                }
                break;
            }
        }
        self.check_mismatches();
    }

    /// The errors of the tasks that should run and do not, by task id.
    fn waiting(&self) -> BTreeMap<TaskId, String> {
        let tasks = self.world.state.tasks.values();
        let waiting = tasks.filter(|task| rule::is_waiting(task));
        waiting
            .map(|task| (task.id.clone(), task.status.err.clone()))
            .collect()
    }

    /// Returns the violations of the rule.
    fn play(mut self, history: &[Event]) -> Vec<String> {
        for event in history {
            self.handle(event);
        }
        self.settle();
        self.lift_restrictions();
        for _ in 0..12 {
            if self.waiting().is_empty() || !self.follow_advice(0) {
                break;
            }
            self.settle();
        }
        let state = &self.world.state;
        assert_eq!(&decode(&encode(state)).unwrap(), state);
        let waiting = self.waiting();
        if !waiting.is_empty() && self.has_rule {
            self.oracle
                .violations
                .push(format!("tasks still wait: {waiting:?}"));
        }
        self.oracle.violations
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn tasks_start_only_on_the_newest_data(
        has_backups: bool,
        has_copies: bool,
        events in prop::collection::vec(event(), 1..24),
    ) {
        let mut history = vec![Event::Protect { has_backups, has_copies }, Event::Deploy(0), Event::Settle];
        history.extend(events);
        prop_assert_eq!(Model::new(true).play(&history), [""; 0]);
    }

    #[test]
    fn no_service_writes_beside_its_predecessor(
        shape in services::shape(),
        events in prop::collection::vec(writers::event(), 1..16),
    ) {
        let mut history = vec![Event::Service(ServiceEvent::Create(0, shape)), Event::Settle];
        history.extend(events);
        prop_assert_eq!(Model::with_slow_stops().play(&history), [""; 0]);
    }

    #[test]
    fn only_pinned_tasks_wait_and_they_keep_their_data(
        has_backups: bool,
        shape in services::shape(),
        events in prop::collection::vec(services::event(), 1..24),
    ) {
        let protect = Event::Protect { has_backups, has_copies: false };
        let mut history = vec![protect, Event::Service(ServiceEvent::Create(0, shape)), Event::Settle];
        history.extend(events);
        prop_assert_eq!(Model::new(true).play(&history), [""; 0]);
    }
}
