//! Simulates nodes and their network in virtual time. Clocks drift, links are cut, and nodes pause or die.
//! Datagrams are delayed, lost or duplicated. A seed determines the whole run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::core::keys::Keys;
use crate::core::lease::{AddressProbe, Environment};
use crate::core::message::{FLAGS_OFFSET, Message, URGENT_FLAG};
use crate::core::path_fault::Silence;
use crate::core::probe_spec::{Lease, Peer, ProbeSpec};
use crate::core::state_machine::{Event, Node};

/// The index of the floating IP that all tests use.
pub const ADDRESS: u32 = 7;

pub fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// A pseudo-random number generator (SplitMix64).
pub struct Rng(pub u64);

impl Rng {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound.max(1)
    }

    pub fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    pub fn micros(&mut self, range: (u64, u64)) -> Duration {
        Duration::from_micros(range.0 + self.below(range.1 - range.0 + 1))
    }

    pub fn pick<T: Copy>(&mut self, from: &[T]) -> Option<T> {
        let at = usize::try_from(self.below(from.len() as u64)).ok()?;
        from.get(at).copied()
    }

    pub fn shuffle(&mut self, list: &mut [u32]) {
        for at in (1..list.len()).rev() {
            list.swap(at, self.below(at as u64 + 1) as usize);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Up,
    /// The agent is paused. It keeps its memory and its incoming datagrams, and the kernel keeps running.
    Stopped,
    /// The agent's process is gone. The kernel keeps answering for the floating IP until the lease ends.
    Killed,
    /// The host is down.
    Dead,
}

#[derive(Default)]
struct SimEnvironment {
    able: bool,
    connected: bool,
    allows_minority: bool,
    /// Whether another node would answer an ARP probe now, and whether one answered the last probe.
    sees_holder: bool,
    was_answered: bool,
    probes_fail: bool,
    unix_ms: u64,
}

impl Environment for SimEnvironment {
    fn may_hold(&mut self, _: u32, alone: bool) -> bool {
        self.able && (self.connected || !alone)
    }

    fn allows_minority(&self, _: u32) -> bool {
        self.allows_minority
    }

    fn probe_address(&mut self, _: u32) -> AddressProbe {
        if self.probes_fail {
            AddressProbe::Failed
        } else if std::mem::replace(&mut self.was_answered, self.sees_holder) {
            AddressProbe::Answered
        } else {
            AddressProbe::Unanswered
        }
    }

    fn unix_ms(&self) -> u64 {
        self.unix_ms
    }
}

pub struct Machine {
    pub node: Node,
    pub state: State,
    environment: SimEnvironment,
    /// The offset of the local clock from global time. `drift_ppm` is its rate error.
    clock_offset: Duration,
    drift_ppm: i64,
    /// The received datagrams, each with the local time of its arrival.
    inbox: Vec<(Duration, Vec<u8>)>,
    wake: Duration,
    pub wakeups: u32,
    /// The lease expiry that was written to the kernel, in global time.
    kernel_until: Option<Duration>,
    handed_to: BTreeSet<u32>,
    pub marks: BTreeSet<u32>,
    /// The latest configuration sent to the node.
    pub config: ProbeSpec,
    /// Whether the node has applied `config`. A stopped node does so only after it resumes.
    is_config_applied: bool,
}

impl Machine {
    fn local(&self, global: Duration) -> Duration {
        let drift = i128::from(self.drift_ppm) * global.as_nanos() as i128 / 1_000_000;
        let nanos = global.as_nanos() as i128 + drift + self.clock_offset.as_nanos() as i128;
        Duration::from_nanos(nanos as u64)
    }

    fn global(&self, local: Duration) -> Duration {
        let nanos = local.as_nanos() as i128 - self.clock_offset.as_nanos() as i128;
        let drift = i128::from(self.drift_ppm) * nanos / (1_000_000 + i128::from(self.drift_ppm));
        Duration::from_nanos((nanos - drift + 1000).max(0) as u64)
    }
}

pub struct Sim {
    pub seed: u64,
    pub rng: Rng,
    pub now: Duration,
    pub machines: BTreeMap<u32, Machine>,
    in_flight: BTreeMap<(Duration, u64), (u32, Vec<u8>)>,
    /// The number of datagrams that have entered the network.
    pub sent: u64,
    pub cut: BTreeSet<(u32, u32)>,
    /// The nodes that neither send nor read the flags of relaxed probes, like older builds.
    pub old: BTreeSet<u32>,
    /// Whether a cut link loses ARP too. Otherwise it loses only datagrams, as a firewall would.
    pub cuts_arp: bool,
    pub loss_percent: u64,
    pub duplicate_percent: u64,
    /// The range of a datagram's network delay, in microseconds.
    pub delay: (u64, u64),
    /// The range of a machine's scheduling delay: how late it wakes up, in microseconds.
    pub late: (u64, u64),
    pub lease: Lease,
    /// The address's option `--allow-minority`.
    pub allows_minority: bool,
    /// Whether two holders are allowed, as in a partition with only two observers.
    pub allow_two_holders: bool,
    /// Each change of the holders, with its time.
    pub history: Vec<(Duration, Vec<u32>)>,
    /// The nodes that were ever marked as dead.
    pub marked_ever: BTreeSet<u32>,
    pub log: Vec<String>,
}

impl Sim {
    /// Creates a simulation with the nodes 1 to `count`. Each knows all other nodes and the lease's
    /// configuration.
    pub fn new(seed: u64, count: u32, owners: &[u32], observers: &[u32]) -> Self {
        let mut sim = Self {
            seed,
            rng: Rng(seed),
            now: ms(1000),
            machines: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            sent: 0,
            cut: BTreeSet::new(),
            old: BTreeSet::new(),
            cuts_arp: false,
            loss_percent: 0,
            duplicate_percent: 0,
            delay: (100, 1500),
            late: (0, 1500),
            lease: Lease {
                index: ADDRESS,
                epoch: 1,
                owners: owners.to_vec(),
                observers: observers.to_vec(),
                stale_nodes: Vec::new(),
                is_recovered: false,
            },
            allows_minority: false,
            allow_two_holders: false,
            history: Vec::new(),
            marked_ever: BTreeSet::new(),
            log: Vec::new(),
        };
        let config = ProbeSpec {
            keys: Keys::new([[0; 32]]),
            peers: (1..=count)
                .map(|index| Peer {
                    index,
                    address: ([10, 0, 0, 1], 1).into(),
                })
                .collect(),
            leases: vec![sim.lease.clone()],
            withdrawn: BTreeSet::new(),
        };
        for index in 1..=count {
            sim.boot(index, config.clone());
        }
        sim
    }

    fn boot(&mut self, index: u32, config: ProbeSpec) {
        let drift_ppm = self.rng.below(400) as i64 - 200;
        let ahead = ms(self.rng.below(1_000_000));
        let boot = self.rng.next() | 1;
        let before = self.machines.remove(&index);
        let mut machine = Machine {
            node: Node::new(index, boot, Duration::ZERO),
            state: State::Up,
            environment: SimEnvironment {
                able: before.as_ref().is_none_or(|before| before.environment.able),
                connected: before.as_ref().is_none_or(|before| before.environment.connected),
                ..SimEnvironment::default()
            },
            clock_offset: before.as_ref().map_or(ahead, |before| before.clock_offset),
            drift_ppm: before.as_ref().map_or(drift_ppm, |before| before.drift_ppm),
            inbox: Vec::new(),
            wake: self.now,
            wakeups: 0,
            kernel_until: None,
            handed_to: BTreeSet::new(),
            marks: BTreeSet::new(),
            config,
            is_config_applied: true,
        };
        let now = machine.local(self.now);
        machine.node = Node::new(index, boot, now);
        machine.node.configure(&machine.config, now);
        self.machines.insert(index, machine);
    }

    pub fn machine(&mut self, index: u32) -> &mut Machine {
        self.machines.get_mut(&index).unwrap()
    }

    /// The broken paths to other nodes, as seen by the node `index`.
    pub fn silences(&self, index: u32) -> BTreeMap<u32, Silence> {
        let machine = &self.machines[&index];
        machine.node.silences(machine.local(self.now))
    }

    /// The peers to which the node `index` sends no new connections while it has an alternative.
    pub fn avoided(&self, index: u32) -> BTreeSet<u32> {
        let machine = &self.machines[&index];
        &machine.node.unreachable(machine.local(self.now)) | &machine.marks
    }

    pub fn note(&mut self, what: String) {
        self.log.push(format!("{:?}: {what}", self.now));
    }

    pub fn set(&mut self, index: u32, state: State) {
        self.note(format!("{index} is {state:?}"));
        let now = self.now;
        let machine = self.machine(index);
        let before = std::mem::replace(&mut machine.state, state);
        if state == State::Dead {
            machine.kernel_until = None;
        }
        if state == State::Up {
            if matches!(before, State::Killed | State::Dead) {
                let config = machine.config.clone();
                self.boot(index, config);
            } else {
                machine.wake = now;
            }
        }
        self.check();
    }

    pub fn set_can_hold(&mut self, index: u32, able: bool) {
        self.note(format!("{index} can hold: {able}"));
        self.machine(index).environment.able = able;
    }

    pub fn connected(&mut self, index: u32, connected: bool) {
        self.machine(index).environment.connected = connected;
    }

    pub fn fail_probes(&mut self, index: u32) {
        self.machine(index).environment.probes_fail = true;
    }

    pub fn stop_planned(&mut self, index: u32) {
        self.note(format!("{index} stops as planned"));
        let now = self.now;
        let machine = self.machine(index);
        machine.node.stop();
        machine.wake = now;
    }

    /// Commits a new lease configuration, with the next epoch. Nodes receive it only through `inform`.
    pub fn commit(&mut self, owners: &[u32], observers: &[u32]) {
        self.lease.epoch += 1;
        self.lease.owners = owners.to_vec();
        self.lease.observers = observers.to_vec();
        self.note(format!("{:?}", self.lease));
    }

    /// Sends a node the committed lease and any other changes to its configuration.
    pub fn inform(&mut self, index: u32) {
        let now = self.now;
        let lease = self.lease.clone();
        let machine = self.machine(index);
        machine.config.leases = vec![lease];
        machine.is_config_applied = false;
        machine.wake = now;
    }

    pub fn inform_all(&mut self) {
        let all: Vec<u32> = self.machines.keys().copied().collect();
        all.into_iter().for_each(|index| self.inform(index));
    }

    pub fn split(&mut self, group: &BTreeSet<u32>) {
        self.note(format!("{group:?} are cut off"));
        let all: Vec<u32> = self.machines.keys().copied().collect();
        for one in &all {
            for other in &all {
                if group.contains(one) != group.contains(other) {
                    self.cut.insert((*one, *other));
                }
            }
        }
    }

    pub fn heal(&mut self) {
        self.note("healed".to_string());
        self.cut.clear();
    }

    /// Advances the simulation by `time`, and checks the invariants at every step.
    pub fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let arrival = self.in_flight.first_key_value().map(|((at, _), _)| *at);
            let up = self
                .machines
                .values()
                .filter(|machine| machine.state == State::Up);
            let wake = up.map(|machine| machine.wake).min();
            let ends = self.machines.values().filter_map(|machine| machine.kernel_until);
            let ends = ends.filter(|at| *at > self.now).min();
            let Some(next) = [arrival, wake, ends].into_iter().flatten().min() else {
                self.now = end;
                return;
            };
            if next > end {
                self.now = end;
                self.check();
                return;
            }
            self.now = self.now.max(next);
            self.deliver();
            self.wake();
            self.check();
        }
    }

    fn deliver(&mut self) {
        while let Some(entry) = self.in_flight.first_entry() {
            if entry.key().0 > self.now {
                return;
            }
            let (to, bytes) = entry.remove();
            let now = self.now;
            let Some(machine) = self.machines.get_mut(&to) else {
                continue;
            };
            match machine.state {
                State::Up | State::Stopped => {
                    if bytes[FLAGS_OFFSET] & URGENT_FLAG != 0 {
                        machine.wake = machine.wake.min(now);
                    }
                    let arrived = machine.local(now);
                    machine.inbox.push((arrived, bytes));
                }
                State::Killed | State::Dead => {}
            }
        }
    }

    fn wake(&mut self) {
        let now = self.now;
        let mut sent = Vec::new();
        let holders = self.holders();
        for (&index, machine) in &mut self.machines {
            if machine.state != State::Up || machine.wake > now {
                continue;
            }
            let is_cut = |other: u32| self.cuts_arp && self.cut.contains(&(other, index));
            machine.environment.sees_holder = holders.iter().any(|&other| other != index && !is_cut(other));
            machine.environment.allows_minority = self.allows_minority;
            machine.wakeups += 1;
            let local = machine.local(now);
            machine.environment.unix_ms = now.as_millis() as u64;
            if !std::mem::replace(&mut machine.is_config_applied, true) {
                machine.node.configure(&machine.config, local);
            }
            let keys = &machine.config.keys;
            for (arrived, bytes) in std::mem::take(&mut machine.inbox) {
                if let Some(message) = keys.open(|key| Message::open(key, &bytes)) {
                    machine
                        .node
                        .receive(&message, arrived, local, &mut machine.environment);
                }
            }
            machine.node.poll(local, &mut machine.environment);
            for event in machine.node.take_events() {
                match event {
                    Event::Mark { node, alive: false } => {
                        self.marked_ever.insert(node);
                        machine.marks.insert(node);
                    }
                    Event::Mark { node, alive: true } => {
                        machine.marks.remove(&node);
                    }
                    Event::Lease { own_until, .. } => {
                        machine.kernel_until = own_until.map(|until| machine.global(until));
                    }
                    Event::Withdrawn => {}
                }
            }
            let address = machine.node.leases().address(ADDRESS);
            machine.handed_to = (1..=10)
                .filter(|node| address.is_some_and(|address| address.has_handed_to(*node)))
                .collect();
            let seal = |mut message: Message| {
                let from = message.envelope.sender;
                let to = message.envelope.receiver;
                if self.old.contains(&from) || self.old.contains(&to) {
                    (message.envelope.is_calm, message.envelope.is_alarm) = (false, false);
                }
                Some((from, to, message.seal(keys.signing_key()?)))
            };
            sent.extend(machine.node.take_outbox(local).into_iter().filter_map(seal));
            let due = machine.global(machine.node.next_due());
            machine.wake = due.max(now) + self.rng.micros(self.late);
        }
        sent.into_iter().for_each(|datagram| self.send(datagram));
    }

    fn send(&mut self, (from, to, bytes): (u32, u32, Vec<u8>)) {
        if self.cut.contains(&(from, to)) || self.rng.percent(self.loss_percent) {
            return;
        }
        let copies = 1 + usize::from(self.rng.percent(self.duplicate_percent));
        for _ in 0..copies {
            self.sent += 1;
            let at = self.now + self.rng.micros(self.delay);
            self.in_flight.insert((at, self.sent), (to, bytes.clone()));
        }
    }

    /// The nodes whose lease is currently valid in their kernel.
    pub fn holders(&self) -> Vec<u32> {
        let holds = |machine: &Machine| machine.kernel_until.is_some_and(|until| until > self.now);
        let holders = self.machines.iter().filter(|(_, machine)| holds(machine));
        holders.map(|(index, _)| *index).collect()
    }

    fn check(&mut self) {
        let holders = self.holders();
        if self.history.last().is_none_or(|(_, last)| *last != holders) {
            self.note(format!("held by {holders:?}"));
            self.history.push((self.now, holders.clone()));
        }
        let hands_over = |one: u32, other: u32| self.machines[&one].handed_to.contains(&other);
        let is_valid = match holders[..] {
            [] | [_] => true,
            [one, other] => self.allow_two_holders || hands_over(one, other) || hands_over(other, one),
            // A minority's holder may overlap with a handover in the majority.
            _ => self.allow_two_holders && self.allows_minority,
        };
        assert!(
            is_valid,
            "seed {}: {holders:?} hold at once\n{}",
            self.seed,
            self.log.join("\n")
        );
    }

    /// Runs until there is a holder.
    pub fn until_held(&mut self, timeout: Duration) {
        let end = self.now + timeout;
        while self.holders().is_empty() {
            let seed = self.seed;
            let log = self.log.join("\n");
            assert!(self.now < end, "seed {seed}: not held within {timeout:?}\n{log}");
            self.run(ms(1));
        }
    }

    /// Runs until exactly these nodes hold the address. Returns the elapsed time.
    pub fn until_held_by(&mut self, holder: &[u32], timeout: Duration) -> Duration {
        let start = self.now;
        while self.holders() != holder {
            assert!(
                self.now < start + timeout,
                "seed {}: not held by {holder:?} within {timeout:?}\n{}",
                self.seed,
                self.log.join("\n")
            );
            self.run(ms(1));
        }
        self.now - start
    }

    /// The longest period without a holder after the time `since`.
    pub fn longest_gap(&self, since: Duration) -> Duration {
        let mut longest = Duration::ZERO;
        for (at, (start, holders)) in self.history.iter().enumerate() {
            let end = self.history.get(at + 1).map_or(self.now, |(end, _)| *end);
            if holders.is_empty() && end > since {
                longest = longest.max(end - *start.max(&since));
            }
        }
        longest
    }
}
