//! Decides what a node sends to its peers, and builds the packets. Changes are sent immediately and repeated.
//! Everything else is sent at regular intervals. `detector.rs` decides which nodes are dead, and `lease.rs`
//! decides which node holds a floating IP.
//!
//! Only *urgent* datagrams wake their receiver: those with a change, those about leases, and those of a first
//! contact. The others wait for the receiver's next round, so an idle node wakes once a round.
//!
//! This file combines all of a node's probe logic, with one clock and one outbox.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::detector::observers::nearest;
use super::detector::{FailureDetector, INTERVAL};
use super::ended_tasks::EndedTasks;
use super::lease::{Context, Environment, Leases};
use super::lease_status::LeaseStatus;
use super::message::parts::MAX_NODES;
use super::message::{Envelope, MAX_PARTS_LEN, Message, Part};
use super::path_fault::Silence;
use super::probe_spec::ProbeSpec;

/// How often the full state is sent even without changes. The peers that this node does not probe get it only
/// if it is not empty.
const BROADCAST_INTERVAL: Duration = Duration::from_secs(1);
/// The number of probe rounds in which a change is repeated after it was first sent.
const REPEATS: u8 = 3;

/// A change that the caller must handle at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    Mark {
        node: u32,
        alive: bool,
    },
    /// The status of a floating IP's lease has changed. If this node is the holder, `own_until` is the end of
    /// its lease.
    Lease {
        index: u32,
        status: LeaseStatus,
        own_until: Option<Duration>,
    },
    Withdrawn,
}

/// What a peer gets with the next datagram. A datagram without parts still counts as a probe.
#[derive(Debug, Default)]
struct Outgoing {
    lease_parts: Vec<Part>,
    has_suspects: bool,
    /// Whether to send this node's ended tasks and addresses, and its suspects too.
    has_state: bool,
    is_urgent: bool,
    is_query: bool,
}

#[derive(Debug)]
pub struct Node {
    index: u32,
    detector: FailureDetector,
    leases: Leases,
    ended_tasks: EndedTasks,
    marks: BTreeMap<u32, bool>,
    /// The last announced term of each address that this node holds.
    announced: BTreeMap<u32, u64>,
    /// The suspects of the last round.
    suspects: BTreeSet<u32>,
    has_ended_tasks: bool,
    /// The owners and observers of the leases in which this node takes part. They stay in contact, so that a
    /// first claim is not ignored.
    partners: BTreeSet<u32>,
    next_round: Duration,
    next_broadcast: Duration,
    repeats: u8,
    /// What to send, by receiver.
    outbox: BTreeMap<u32, Outgoing>,
    events: Vec<Event>,
}

impl Node {
    /// Creates a node's state. `boot` is a random, nonzero ID for this run of the agent.
    pub fn new(index: u32, boot: u64, now: Duration) -> Self {
        Self {
            index,
            detector: FailureDetector::new(index, boot, now),
            leases: Leases::new(index, now),
            ended_tasks: EndedTasks::default(),
            marks: BTreeMap::new(),
            announced: BTreeMap::new(),
            suspects: BTreeSet::new(),
            has_ended_tasks: false,
            partners: BTreeSet::new(),
            next_round: now,
            next_broadcast: now,
            repeats: REPEATS,
            outbox: BTreeMap::new(),
            events: Vec::new(),
        }
    }

    /// Applies a new configuration.
    pub fn configure(&mut self, spec: &ProbeSpec, now: Duration) {
        let peers: BTreeSet<u32> = spec.peers.iter().map(|peer| peer.index).collect();
        self.detector.set_peers(&peers, now);
        self.leases.set(&spec.leases, now);
        self.partners.clear();
        for lease in &spec.leases {
            let members = lease.owners.iter().chain(&lease.observers);
            if members.clone().any(|member| *member == self.index) {
                self.partners.extend(members);
            }
        }
        let mut nodes = peers.clone();
        nodes.insert(self.index);
        self.detector
            .set_close(&(&nearest(&nodes, self.index, 1) | &self.partners), now);
        self.next_round = now;
        self.next_broadcast = now;
        self.has_ended_tasks = !spec.withdrawn.is_empty();
        if self.ended_tasks.set(&spec.withdrawn) {
            self.repeats = REPEATS;
        }
        if self.ended_tasks.retain(&peers) {
            self.events.push(Event::Withdrawn);
        }
    }

    /// Handles an authenticated datagram, which the kernel has received at the time `arrived`.
    pub fn receive(
        &mut self,
        message: &Message,
        arrived: Duration,
        now: Duration,
        environment: &mut dyn Environment,
    ) {
        let envelope = &message.envelope;
        let is_fresh = self.detector.receive(envelope, arrived, now);
        if self.detector.needs_immediate_reply(envelope, now) {
            self.outbox.entry(envelope.sender).or_default().is_urgent = true;
        }
        let is_query = self.detector.take_reply_query(envelope, now);
        if is_query || (is_fresh && envelope.is_query) {
            let reply = self.outbox.entry(envelope.sender).or_default();
            reply.has_state = true;
            reply.is_query |= is_query;
            reply.is_urgent |= envelope.is_urgent;
        }
        if !is_fresh {
            return;
        }
        for part in &message.parts {
            match part {
                Part::Suspected(suspected) => self.detector.report(envelope.sender, suspected, now),
                Part::Withdrawn { .. } => {
                    if self.ended_tasks.receive(envelope.sender, envelope.boot, part) {
                        self.events.push(Event::Withdrawn);
                    }
                }
                _ => {
                    let detector = &self.detector;
                    let mut context = Context {
                        now,
                        detector,
                        environment,
                    };
                    self.leases.receive(envelope.sender, part, &mut context);
                }
            }
        }
    }

    /// Runs the actions that are due. Pass all pending datagrams to [`Node::receive`] first.
    pub fn poll(&mut self, now: Duration, environment: &mut dyn Environment) {
        let suspects_changed = self.detector.poll(now);
        let detector = &self.detector;
        self.leases.poll(&mut Context {
            now,
            detector,
            environment,
        });
        for (index, status, own_until) in self.leases.take_changed() {
            self.events.push(Event::Lease {
                index,
                status,
                own_until,
            });
        }
        self.update_marks();
        for (to, part) in self.leases.take_outbox() {
            self.outbox.entry(to).or_default().lease_parts.push(part);
        }
        for (node, is_query) in self.detector.take_urgent(now) {
            let outgoing = self.outbox.entry(node).or_default();
            outgoing.is_urgent = true;
            outgoing.is_query |= is_query;
        }
        self.send_due(suspects_changed, now);
    }

    fn update_marks(&mut self) {
        if !self.detector.take_new_marks() {
            return;
        }
        let marks = self.detector.alive();
        for (&node, &alive) in &marks {
            // A new peer starts as alive, which needs no event.
            if self.marks.get(&node).copied().unwrap_or(true) != alive {
                self.events.push(Event::Mark { node, alive });
            }
        }
        // If a peer was marked as dead and has now been removed, report it as alive to clear that mark.
        for (&node, &was_alive) in &self.marks {
            if !was_alive && !marks.contains_key(&node) {
                self.events.push(Event::Mark { node, alive: true });
            }
        }
        self.marks = marks;
    }

    /// Queues the probes and broadcasts that are due.
    fn send_due(&mut self, suspects_changed: bool, now: Duration) {
        let terms: BTreeMap<u32, u64> = self
            .leases
            .own_tenures()
            .into_iter()
            .map(|(index, tenure)| (index, tenure.term))
            .collect();
        let has_changes = suspects_changed
            || terms
                .iter()
                .any(|(index, term)| self.announced.get(index) != Some(term));
        self.announced = terms;
        if has_changes {
            self.repeats = REPEATS + 1;
        }
        if !has_changes && now < self.next_round {
            return;
        }
        self.next_round = now + INTERVAL;
        for node in self.detector.due(now) {
            self.outbox.entry(node).or_default().has_suspects = true;
        }
        // A stale node that boots must get these before its first claim, which follows after one lease.
        for (node, config) in self.leases.configs_for_stale_nodes() {
            self.outbox.entry(node).or_default().lease_parts.push(config);
        }
        for node in self.detector.take_queries(&self.partners, now) {
            let outgoing = self.outbox.entry(node).or_default();
            outgoing.has_state = true;
            outgoing.is_query = true;
        }
        // The end of a suspicion is a change too.
        let suspects = self.detector.suspected();
        if suspects != self.suspects {
            self.suspects = suspects;
            self.repeats = self.repeats.max(REPEATS);
        }
        // The broadcast is part of a round, so that it needs no wake-up of its own.
        if self.repeats > 0 || now >= self.next_broadcast {
            self.next_broadcast = now + BROADCAST_INTERVAL;
            self.leases.mark_changed();
            self.broadcast_state();
            self.repeats = self.repeats.saturating_sub(1);
        }
    }

    /// A holder tells all peers, although that grows with the swarm. Every node sends replies through the
    /// holder, and nothing else corrects a node soon after it has missed a change of the holder.
    fn broadcast_state(&mut self) {
        let has_news = self.repeats > 0
            || !self.suspects.is_empty()
            || self.has_ended_tasks
            || !self.announced.is_empty()
            || !self.leases.conflict_reports().is_empty();
        let receivers: Vec<u32> = if has_news {
            self.detector.peers().collect()
        } else {
            self.detector.monitored().iter().copied().collect()
        };
        for node in receivers {
            let outgoing = self.outbox.entry(node).or_default();
            outgoing.has_state = true;
            outgoing.is_urgent |= self.repeats > 0;
        }
    }

    /// When the next round of probes is due.
    pub fn next_round(&self) -> Duration {
        self.next_round
    }

    /// When [`Node::poll`] has something to do next.
    pub fn next_due(&self) -> Duration {
        let others = [self.detector.next_change(), self.leases.next_due(&self.detector)];
        others.into_iter().flatten().fold(self.next_round, Duration::min)
    }

    /// Builds the queued datagrams.
    pub fn take_outbox(&mut self, now: Duration) -> Vec<Message> {
        let mut messages = Vec::new();
        if self.outbox.is_empty() {
            return messages;
        }
        let suspected = Part::Suspected(self.detector.suspected().into_iter().take(MAX_NODES).collect());
        let mut state = self.ended_tasks.parts();
        state.extend(self.leases.conflict_reports());
        for (index, tenure) in self.leases.own_tenures() {
            state.push(Part::Holder { index, tenure });
        }
        for (to, outgoing) in std::mem::take(&mut self.outbox) {
            let mut parts = outgoing.lease_parts;
            if outgoing.has_suspects || outgoing.has_state {
                parts.push(suspected.clone());
            }
            if outgoing.has_state {
                parts.extend(state.iter().cloned());
            }
            for parts in split_by_length(parts) {
                if let Some(envelope) = self.detector.envelope(to, now) {
                    let envelope = Envelope {
                        is_urgent: outgoing.is_urgent
                            || envelope.ack_boot == 0
                            || parts.iter().any(is_about_lease),
                        is_query: outgoing.is_query,
                        ..envelope
                    };
                    messages.push(Message { envelope, parts });
                }
            }
        }
        messages
    }

    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// Starts to hand over all addresses, and stops claiming new ones.
    pub fn stop(&mut self) {
        self.leases.stop();
    }

    /// Whether this node probes the peer itself.
    pub fn probes(&self, peer: u32) -> bool {
        self.detector.monitored().contains(&peer)
    }

    /// The peers that are suspected or have missed recent probes.
    pub fn quiet(&self, now: Duration) -> Vec<u32> {
        self.detector.quiet(now)
    }

    /// The peers that this node does not reach, but has not marked as dead.
    pub fn unreachable(&self, now: Duration) -> BTreeSet<u32> {
        self.detector.unreachable(now)
    }

    /// Returns the peers with a broken path, by node index, each with the direction in which packets are
    /// lost.
    pub fn silences(&self, now: Duration) -> BTreeMap<u32, Silence> {
        self.detector.silences(now)
    }

    /// Whether each peer is alive, by node index.
    pub fn alive(&self) -> &BTreeMap<u32, bool> {
        &self.marks
    }

    /// The latest round-trip times of the peers that have responded.
    pub fn rtt(&self) -> BTreeMap<u32, Duration> {
        self.detector.rtt()
    }

    /// The lease status of each address.
    pub fn lease_statuses(&self) -> BTreeMap<u32, LeaseStatus> {
        self.leases.statuses()
    }

    /// The hashes of the tasks that each node reports as ended.
    pub fn withdrawn(&self) -> BTreeMap<u32, BTreeSet<u64>> {
        self.ended_tasks.others()
    }

    #[cfg(test)]
    pub fn leases(&self) -> &Leases {
        &self.leases
    }
}

/// A lease's timers start when such a part is read, so the part must not wait.
fn is_about_lease(part: &Part) -> bool {
    !matches!(part, Part::Suspected(_) | Part::Withdrawn { .. })
}

/// Splits parts into batches that each fit into a datagram. Without parts, the result is one empty batch,
/// which still serves as a probe.
fn split_by_length(parts: Vec<Part>) -> Vec<Vec<Part>> {
    let mut batches = Vec::new();
    let mut batch = Vec::new();
    let mut length = 0;
    for part in parts {
        let size = part.to_bytes().len();
        if length + size > MAX_PARTS_LEN && !batch.is_empty() {
            batches.push(std::mem::take(&mut batch));
            length = 0;
        }
        length += size;
        batch.push(part);
    }
    batches.push(batch);
    batches
}
