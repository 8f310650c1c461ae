//! Simulates one lease with the managers' real rules. The faults are one-way partitions, late packets,
//! pauses, restarts, clock jumps and drift, managers that are wrong about which nodes are down, and changes
//! of the failover delay and of the witnesses.
//!
//! The invariant: while a standby may be taking over, the tasks on the source do not run. The only exception
//! is a machine whose clock stopped during a pause. It may run until its witnesses respond.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_model::*;
use skep_orchestrator::state::ClusterState;
use skep_orchestrator::volume::replication::{assignments, failover, plan};
use skep_orchestrator::volume_data::replication_labels as labels;
use skep_sim::SeededRng;

use super::lease_holder::{LeaseClient, Verdict};
use super::message::Message;
use super::witness::Witness;

const STEP: Duration = Duration::from_millis(400);
const STEPS: usize = 450;
/// The node with the data.
const SOURCE: usize = 0;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    None,
    WitnessForgetsVotes,
    WatchdogForgetsArming,
    WitnessSkipsItsWait,
}

enum Delivery {
    Packet {
        to: usize,
        message: Message,
    },
    Assignments {
        to: usize,
        index: u64,
        item: Option<LeaseAssignment>,
    },
    Report(ReportLease),
}

struct Host {
    clock: Duration,
    /// In thousandths.
    speed: u32,
    /// The step at which a pause ends, and whether the clock is stopped until then.
    pause: Option<(usize, bool)>,
    item: (u64, Option<LeaseAssignment>),
    witness: Witness,
}

struct Sim {
    chance: SeededRng,
    bug: Bug,
    step: usize,
    state: ClusterState,
    /// The leader's clock.
    now: Timestamp,
    is_planned: bool,
    hosts: Vec<Host>,
    /// Packets from the first node to the second are lost. The managers have the number after the last node.
    cuts: BTreeSet<(usize, usize)>,
    posts: BTreeMap<(usize, u64), Delivery>,
    client: Option<LeaseClient>,
    /// The source's clock has stopped, and the source has not yet been in contact with all witnesses for a
    /// second since then.
    excuse: Option<usize>,
    is_calm: bool,
}

fn name(number: usize) -> String {
    format!("n{number}")
}

/// The service `db` runs on the source, with the volume `data`.
fn swarm(nodes: usize) -> ClusterState {
    let cluster = Cluster { ..Cluster::default() };
    let mut state = ClusterState {
        cluster: Some(cluster.into()),
        ..ClusterState::default()
    };
    for id in (0..nodes).map(name) {
        let mut node = Node {
            id: id.clone().into(),
            address: id.clone(),
            ..Node::default()
        };
        node.set_state(NodeState::Ready);
        state.nodes.insert(id.into(), node.into());
    }
    let mut service = Service {
        id: "db".into(),
        ..Service::default()
    };
    service.spec.labels.insert(labels::FAILOVER.into(), "20s".into());
    let mount = Mount {
        kind: MountKind::Volume.into(),
        source: "data".into(),
        ..Mount::default()
    };
    service.spec.task.container.mounts.push(mount);
    let mut task = Task {
        id: "task".into(),
        service_id: "db".into(),
        slot: 1,
        ran_at: Some(1),
        ..Task::default()
    };
    (task.node_id, task.spec) = (name(SOURCE).into(), service.spec.task.clone());
    (task.desired_state, task.status.state) = (TaskState::Running.into(), TaskState::Running.into());
    state.services.insert(service.id.clone(), service.into());
    state.tasks.insert(task.id.clone(), task.into());
    state
}

impl Sim {
    fn new(seed: u64, bug: Bug) -> Sim {
        let mut chance = SeededRng::new(seed);
        let nodes = *chance.pick(&[3, 3, 4, 6]);
        let host = |number| Host {
            clock: Duration::from_secs(chance.below(1000) as u64),
            speed: 996 + chance.below(9) as u32,
            pause: None,
            item: (0, None),
            witness: Witness::new(name(number), BTreeMap::new()),
        };
        let hosts = (0..nodes).map(host).collect();
        let (cuts, posts) = Default::default();
        let state = swarm(nodes);
        Sim {
            chance,
            bug,
            step: 0,
            state,
            now: SECOND,
            is_planned: false,
            hosts,
            cuts,
            posts,
            client: None,
            excuse: None,
            is_calm: true,
        }
    }

    fn apply(&mut self, change: Change) {
        let before = (
            self.state.volume_leases.clone(),
            self.state.volume_replications.len(),
        );
        let command = Command {
            now: self.now,
            change: Some(change),
            request_id: None,
        };
        assert_eq!(self.state.apply(self.state.index + 1, &command).rejection, None);
        self.is_planned &= before
            == (
                self.state.volume_leases.clone(),
                self.state.volume_replications.len(),
            );
    }

    fn send(&mut self, from: usize, to: usize, post: Delivery) {
        let is_late = !self.is_calm && self.excuse.is_none() && self.chance.one_in(20);
        let at = self.step + if is_late { self.chance.below(100) } else { 0 };
        if !self.cuts.contains(&(from, to)) {
            self.posts.insert((at, self.chance.next_u64()), post);
        }
    }

    fn set_down(&mut self, number: usize, is_down: bool) {
        let node = Arc::make_mut(self.state.nodes.get_mut(name(number).as_str()).unwrap());
        node.set_state(if is_down {
            NodeState::Down
        } else {
            NodeState::Ready
        });
        self.is_planned = false;
    }

    /// Cuts these nodes off from all others, and from the managers.
    fn partition(&mut self, inside: &[usize]) {
        for (one, other) in inside
            .iter()
            .flat_map(|one| (0..=self.hosts.len()).map(move |other| (*one, other)))
        {
            self.cuts.extend(
                [(one, other), (other, one)]
                    .into_iter()
                    .filter(|_| !inside.contains(&other)),
            );
        }
    }

    fn inject_random_event(&mut self) {
        let count = self.hosts.len();
        let is_source = self.chance.one_in(2);
        let number = if is_source {
            SOURCE
        } else {
            self.chance.below(count)
        };
        match self.chance.below(13) {
            0 | 1 => {
                let friend = *self.chance.pick(&[SOURCE, SOURCE, 1, 2]);
                self.partition(&[number, friend]);
                self.set_down(number, true);
            }
            2 => drop(self.cuts.insert((number, self.chance.below(count + 1)))),
            3 => drop(self.cuts.insert((self.chance.below(count + 1), number))),
            4 => self
                .cuts
                .retain(|(from, to)| is_source && (*from == count || *to == count)),
            5 => self.hosts[number].pause = Some((self.step + self.chance.below(150), self.chance.one_in(2))),
            6 => {
                let is_down = self.chance.one_in(2);
                self.set_down(number, is_down);
            }
            7 => self.now = (self.now + (self.chance.below(7200) as i64 - 3600) * SECOND).max(SECOND),
            8 => {
                let wait = self.chance.pick(&["20s", "30s", "45s"]).to_string();
                self.state
                    .services
                    .edit("db")
                    .unwrap()
                    .spec
                    .labels
                    .insert(labels::FAILOVER.into(), wait);
                self.is_planned = false;
            }
            9 => self
                .state
                .volume_moves
                .clone()
                .into_keys()
                .for_each(|id| self.apply(Change::CancelMove(CancelMove { id }))),
            _ => self.restart(number),
        }
    }

    fn restart(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        let votes = (self.bug != Bug::WitnessForgetsVotes).then(|| host.witness.votes.clone());
        host.witness = Witness::new(name(number), votes.unwrap_or_default());
        if let (Bug::WitnessSkipsItsWait, Some(item)) = (self.bug, &host.item.1) {
            host.witness.vote_if_due(item, Duration::ZERO);
        }
        if let Some(old) = self.client.as_ref().filter(|_| number == SOURCE) {
            let armed = old.armed().filter(|_| self.bug != Bug::WatchdogForgetsArming);
            self.client = Some(LeaseClient::new(
                old.assignment().clone(),
                self.chance.next_u64(),
                armed,
            ));
        }
    }

    fn lead(&mut self) {
        while !std::mem::replace(&mut self.is_planned, true) {
            let rng = &mut self.chance;
            if let Some(planned) = plan::plan(&self.state, self.now, &mut || rng.next_u64().to_string()) {
                self.apply(Change::PlanReplication(planned));
            }
        }
        let due = self.now - 60 * SECOND;
        for copy in self
            .state
            .volume_replications
            .clone()
            .values()
            .filter(|copy| copy.newest_at().is_none_or(|at| at < due))
        {
            let status = ReplicationStatus {
                port: Some(1),
                times: Some(RecoveryTimes {
                    newest_at: self.now,
                    ..RecoveryTimes::default()
                }),
                ..ReplicationStatus::default()
            };
            self.apply(Change::ReportReplication(ReportReplication {
                id: copy.id.clone(),
                node_id: copy.to.clone(),
                status,
            }));
        }
        // Each node occasionally gets its assignments again, as after a new session.
        let managers = self.hosts.len();
        let index = self.step as u64 + 1;
        let to = self.step % managers;
        let item = assignments::assignments(&self.state, &name(to).as_str().into())
            .leases
            .into_values()
            .next();
        self.send(managers, to, Delivery::Assignments { to, index, item });
    }

    fn act(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        let managers = self.state.nodes.len();
        host.pause.take_if(|(end, _)| *end <= self.step);
        match host.pause {
            Some((_, true)) if number == SOURCE => self.excuse = Some(self.step),
            Some((_, true)) => {}
            _ => host.clock += STEP * host.speed / 1000,
        }
        let (Some(item), None, clock) = (host.item.1.clone(), host.pause, host.clock) else {
            return;
        };
        let epoch = match &self.client {
            Some(client) if number == SOURCE => client.armed(),
            _ => {
                host.witness.vote_if_due(&item, clock);
                host.witness.votes.get(&item.terms.id).copied()
            }
        };
        let is_expiring = number == SOURCE
            && self
                .client
                .as_ref()
                .is_some_and(|client| client.is_expiring(clock));
        if is_expiring && self.state.may_run(&name(SOURCE).as_str().into())
            || epoch == Some(item.terms.epoch) && !item.is_reported
        {
            let silence = self.hosts[number]
                .witness
                .time_since_grant(&item.terms.id, clock)
                .as_nanos() as i64;
            let id = item.terms.id.clone();
            let epoch = item.terms.epoch;
            let report = ReportLease {
                id,
                node_id: name(number).into(),
                epoch,
                silence,
                is_expiring,
            };
            self.send(number, managers, Delivery::Report(report));
        }
        for to in (0..managers).filter(|to| item.witnesses.contains_key(&name(*to))) {
            if let Some(message) = self
                .client
                .as_ref()
                .map(|client| client.renewal(&name(to), clock))
            {
                self.send(SOURCE, to, Delivery::Packet { to, message });
            }
        }
    }

    fn deliver(&mut self, post: Delivery) {
        match post {
            Delivery::Report(report) => self.apply(Change::ReportLease(report)),
            Delivery::Packet { to, .. } | Delivery::Assignments { to, .. }
                if self.hosts[to].pause.is_some() => {}
            Delivery::Packet { to: SOURCE, message } => self
                .client
                .iter_mut()
                .for_each(|client| client.handle_response(message.clone(), self.hosts[SOURCE].clock)),
            Delivery::Packet { to, message } => {
                let host = &mut self.hosts[to];
                let item = host
                    .item
                    .1
                    .as_ref()
                    .filter(|item| item.terms.id == message.lease_id);
                if let Some(message) = item.and_then(|_| host.witness.handle_request(message, host.clock)) {
                    self.send(to, SOURCE, Delivery::Packet { to: SOURCE, message });
                }
            }
            Delivery::Assignments { to, index, .. } if index < self.hosts[to].item.0 => {}
            Delivery::Assignments { to, index, item } => {
                let is_current = |id: &str| item.as_ref().is_some_and(|item| item.terms.id == id);
                self.hosts[to].witness.retain(is_current);
                self.client
                    .take_if(|client| to == SOURCE && !is_current(&client.assignment().terms.id));
                if let Some(item) = item.as_ref().filter(|_| to == SOURCE) {
                    self.client
                        .get_or_insert_with(|| LeaseClient::new(item.clone(), index, None))
                        .adopt(item);
                }
                self.hosts[to].item = (index, item);
            }
        }
    }

    fn is_taken_over(&self) -> bool {
        failover::in_progress(&self.state, &name(SOURCE).as_str().into(), &["data".to_string()]).is_some()
    }

    fn runs(&self) -> bool {
        let source = &self.hosts[SOURCE];
        source.pause.is_none()
            && self
                .client
                .as_ref()
                .is_none_or(|client| client.verdict(source.clock) == Verdict::Run)
    }

    /// Returns whether the invariant holds after the step.
    fn advance(&mut self) -> bool {
        (self.step, self.now) = (self.step + 1, self.now + STEP.as_nanos() as i64);
        self.lead();
        (0..self.hosts.len()).for_each(|number| self.act(number));
        while let Some(next) = self.posts.first_entry().filter(|next| next.key().0 <= self.step) {
            let post = next.remove();
            self.deliver(post);
        }
        let is_in_touch = self.cuts.is_empty() && self.hosts.iter().all(|host| host.pause.is_none());
        let since = self
            .excuse
            .map(|since| if is_in_touch { since } else { self.step });
        self.excuse = since.filter(|since| self.step < since + 3 || !self.is_taken_over());
        self.excuse.take_if(|since| self.step > *since + 150);
        !(self.is_taken_over() && self.runs() && self.excuse.is_none())
    }

    fn wait(&mut self, seconds: usize) {
        (0..seconds * 5 / 2).for_each(|_| assert!(self.advance()));
    }

    fn armed(seed: u64) -> Sim {
        let mut sim = Sim::new(seed, Bug::None);
        sim.wait(10);
        assert!(sim.state.volume_leases.values().any(|lease| lease.is_armed));
        sim
    }
}

/// Returns whether a standby ever took over. The error is the step at which two tasks could run.
fn run(seed: u64, bug: Bug) -> Result<bool, usize> {
    let mut sim = Sim::new(seed, bug);
    let mut has_taken_over = false;
    sim.is_calm = false;
    for step in 0..STEPS {
        if sim.chance.one_in(12) {
            sim.inject_random_event();
        }
        if !sim.advance() {
            return Err(step);
        }
        has_taken_over |= sim.is_taken_over();
    }
    Ok(has_taken_over)
}

#[test]
fn two_writers_never_run_in_a_thousand_random_histories() {
    let results =
        (0..1000).map(|seed| run(seed, Bug::None).unwrap_or_else(|step| panic!("seed {seed}, step {step}")));
    let failovers = results.filter(|has_taken_over| *has_taken_over).count();
    println!("{failovers} fail-overs");
    assert!(failovers > 100, "{failovers} fail-overs prove too little");
}

#[test]
fn the_simulation_finds_planted_bugs() {
    for bug in [
        Bug::WitnessForgetsVotes,
        Bug::WatchdogForgetsArming,
        Bug::WitnessSkipsItsWait,
    ] {
        let seed = (0..1000).find(|seed| run(*seed, bug).is_err());
        println!("{bug:?}: seed {seed:?}");
        assert!(seed.is_some(), "{bug:?}");
    }
}

#[test]
fn tasks_keep_running_without_managers_if_witness_is_reachable() {
    for seed in 0..8 {
        let mut sim = Sim::armed(seed);
        let witnesses = sim.state.volume_leases.values().next().unwrap().witnesses.clone();
        let mut side: Vec<usize> = (0..sim.hosts.len())
            .filter(|number| witnesses.contains(&name(*number).as_str().into()))
            .collect();
        side.truncate(witnesses.len() / 2);
        side.push(SOURCE);
        sim.partition(&side);
        side.into_iter().for_each(|number| sim.set_down(number, true));
        for _ in 0..300 {
            assert!(sim.advance() && sim.runs() && !sim.is_taken_over(), "seed {seed}");
        }
    }
}

#[test]
fn partitioned_node_freezes_first_and_thaws_if_back_in_time() {
    let mut sim = Sim::armed(1);
    sim.partition(&[SOURCE]);
    sim.set_down(SOURCE, true);
    sim.wait(12);
    assert!(!sim.runs() && !sim.is_taken_over());
    sim.cuts.clear();
    sim.wait(1);
    assert!(sim.runs());
    sim.partition(&[SOURCE]);
    sim.wait(24);
    assert!(!sim.runs() && sim.is_taken_over());
}

#[test]
fn resumed_machine_freezes_at_first_renewal() {
    let mut sim = Sim::armed(1);
    sim.hosts[SOURCE].pause = Some((usize::MAX, true));
    sim.set_down(SOURCE, true);
    sim.wait(30);
    sim.hosts[SOURCE].pause = None;
    assert!(sim.is_taken_over() && sim.runs());
    assert!(sim.advance() && !sim.runs());
}

#[test]
fn node_without_witnesses_releases_lease_before_freezing() {
    let mut sim = Sim::armed(1);
    sim.cuts
        .extend((1..sim.hosts.len()).map(|witness| (SOURCE, witness)));
    (0..150).for_each(|_| assert!(sim.advance() && sim.runs()));
    assert!(sim.state.volume_leases.values().all(|lease| !lease.is_armed));
}

#[test]
fn packet_with_wrong_key_is_rejected() {
    let message = Message {
        epoch: 7,
        ..Message::default()
    };
    let (packet, open) = (message.seal("own"), |packet: &[u8], key: &str| {
        Message::open(packet, |_| Some(key.to_string()))
    });
    assert_eq!(
        (open(&packet, "own"), open(&packet, "other")),
        (Some(message), None)
    );
    for at in 0..packet.len() {
        let mut changed = packet.clone();
        changed[at] ^= 1;
        assert_eq!((open(&changed, "own"), open(&packet[..at], "own")), (None, None));
    }
}
