//! The main loop of the probes. It processes incoming packets, sends the packets that are due, and publishes
//! the results. It also logs the warning "this node stood still". `core/detector.rs` decides how often nodes
//! are probed, and when a node is dead.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use skep_common::{chain, watch_channel};
use tokio::sync::watch;
use tracing::{debug, info, warn};

use crate::core::detector::{INTERVAL, STARVED_AFTER};
use crate::core::host_liveness::Hosts;
use crate::core::keys::Keys;
use crate::core::lease::{AddressProbe, Environment};
use crate::core::lease_status::LeaseStatus;
use crate::core::message::Message;
use crate::core::path_fault::{PathFault, Sources};
use crate::core::probe_spec::ProbeSpec;
use crate::core::state_machine::{Event, Node};
use crate::io::callbacks::Sink;
use crate::io::echo::EchoSocket;
use crate::io::timer::Timer;
use crate::io::udp_socket::{Datagram, Datagrams, Sockets};
use crate::io::{clock, thread_priority};

/// The delay after a receive error, so that a persistent error does not cause a busy loop.
const ERROR_BACKOFF: Duration = Duration::from_millis(20);
/// The longest sleep while it is open whether a silent peer's host is up. Echo replies wake nobody.
const ECHO_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often round-trip times are published once all peers have responded.
const RTT_INTERVAL: Duration = Duration::from_secs(1);
/// How often path faults are published.
const FAULT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The mode of the probe loop. The `Probe` handle sets it. The mode only increases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    Run,
    /// Hand over all addresses, and claim no new ones.
    HandOver,
    Stop,
}

/// The channels on which the results are published.
#[derive(Default)]
pub struct Outputs {
    pub alive: watch::Sender<Arc<BTreeMap<u32, bool>>>,
    pub silent: watch::Sender<Arc<BTreeSet<u32>>>,
    pub unreachable: watch::Sender<Arc<BTreeSet<u32>>>,
    pub rtt: watch::Sender<Arc<BTreeMap<u32, Duration>>>,
    pub lease_statuses: watch::Sender<Arc<BTreeMap<u32, LeaseStatus>>>,
    pub withdrawn: watch::Sender<Arc<BTreeMap<u32, BTreeSet<u64>>>>,
    pub path_faults: watch::Sender<Arc<BTreeMap<u32, PathFault>>>,
}

pub struct Prober {
    keys: Keys,
    node: Node,
    addresses: BTreeMap<u32, SocketAddr>,
    echo_socket: EchoSocket,
    hosts: Hosts,
    /// The peers that were last reported to the sink as unreachable.
    unreachable: BTreeSet<u32>,
    next_echo: Duration,
    /// Whether the last round sent echo packets.
    awaits_echoes: bool,
    /// Whether one of these packets went to a peer that is not marked as dead yet.
    has_undecided_peer: bool,
    /// Whether the last read left datagrams in a socket.
    has_backlog: bool,
    environment: SinkEnvironment,
    outputs: Outputs,
    now: Duration,
    next_rtt: Duration,
    sources: Sources,
    next_fault_check: Duration,
    /// Whether the results may have changed since they were last published.
    has_changes: bool,
}

/// Adapts the [`Sink`] and the wall clock to the pure logic.
struct SinkEnvironment(Box<dyn Sink>);

impl Environment for SinkEnvironment {
    fn may_hold(&mut self, index: u32, alone: bool) -> bool {
        self.0.may_hold(index, alone)
    }

    fn allows_minority(&self, index: u32) -> bool {
        self.0.allows_minority(index)
    }

    fn probe_address(&mut self, index: u32) -> AddressProbe {
        self.0.probe_address(index)
    }

    fn unix_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        // A time before 1970 counts as 0.
        u64::try_from(since.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
    }
}

impl Prober {
    pub fn new(
        self_index: u32,
        boot: u64,
        echo_socket: EchoSocket,
        now: Duration,
        outputs: Outputs,
        sink: Box<dyn Sink>,
    ) -> Self {
        Self {
            keys: Keys::default(),
            node: Node::new(self_index, boot, now),
            addresses: BTreeMap::new(),
            echo_socket,
            hosts: Hosts::default(),
            unreachable: BTreeSet::new(),
            next_echo: now,
            awaits_echoes: false,
            has_undecided_peer: false,
            has_backlog: false,
            environment: SinkEnvironment(sink),
            outputs,
            now,
            next_rtt: now,
            sources: Sources::default(),
            next_fault_check: now,
            has_changes: true,
        }
    }

    /// Runs until `mode` is [`Mode::Stop`] or has no sender. Drops `mode` after the sockets.
    pub async fn run(
        mut self,
        sockets: Sockets,
        mut spec: watch::Receiver<Arc<ProbeSpec>>,
        mut mode: watch::Receiver<Mode>,
    ) {
        match thread_priority::raise() {
            thread_priority::Class::Ordinary(error) => {
                warn!(
                    error = %chain(&error),
                    "the probes are scheduled like everything else: a busy node may be taken for a dead one"
                );
            }
            class => info!(?class, "probes are scheduled first"),
        }
        let (socket, timer) = match Datagrams::new(sockets).and_then(|socket| Ok((socket, Timer::new()?))) {
            Ok(both) => both,
            Err(error) => {
                warn!(error = %chain(&error), "the probe socket cannot be waited for: no probes");
                return;
            }
        };
        spec.mark_changed();
        let mut is_spec_open = true;
        let mut pause = Duration::ZERO;
        loop {
            let due = self.sleep_time().max(pause);
            let mut is_new = false;
            tokio::select! {
                changed = spec.changed(), if is_spec_open => {
                    is_spec_open = changed.is_ok();
                    is_new = is_spec_open;
                }
                changed = mode.changed() => match (changed, *mode.borrow()) {
                    (Err(_), _) | (_, Mode::Stop) => return,
                    (_, Mode::HandOver) => self.node.stop(),
                    (_, Mode::Run) => {}
                },
                slept = timer.sleep(due) => if let Err(error) = slept {
                    warn!(error = %chain(&error), "wait for the next round");
                    tokio::time::sleep(due).await;
                },
                ready = socket.urgent_arrival(), if pause.is_zero() => if let Err(error) = ready {
                    warn!(error = %chain(&error), "wait for a probe");
                },
            }
            // Apply the configuration first, because pending datagrams may be signed with a new key.
            if is_new || spec.has_changed().unwrap_or(false) {
                let value = spec.borrow_and_update().clone();
                self.tick();
                self.configure(&value);
            }
            // Receive first, so that a peer is not suspected while its datagrams wait in the socket.
            pause = self.receive(&socket);
            self.step(&socket);
            self.publish();
        }
    }

    fn sleep_time(&self) -> Duration {
        let due = self.node.next_due().min(self.next_echo).saturating_sub(self.now);
        if self.has_backlog {
            Duration::ZERO
        } else if self.has_undecided_peer || !self.hosts.up().is_empty() {
            due.min(ECHO_POLL_INTERVAL)
        } else {
            due
        }
    }

    /// Updates `now`. If the clock cannot be read, `now` keeps its value. That is safe, because the eBPF
    /// programs check the expiry of this node's leases themselves.
    fn tick(&mut self) {
        match clock::monotonic() {
            Ok(now) => {
                let gap = now.saturating_sub(self.now);
                if gap > STARVED_AFTER {
                    warn!(?gap, "this node stood still: others may have taken it for dead");
                }
                self.now = now;
            }
            Err(error) => warn!(error = %chain(&error), "read the clock of the probes"),
        }
    }

    fn configure(&mut self, spec: &ProbeSpec) {
        self.keys = spec.keys.clone();
        self.addresses = spec.peers.iter().map(|peer| (peer.index, peer.address)).collect();
        self.node.configure(spec, self.now);
        self.next_rtt = self.now;
        self.has_changes = true;
    }

    /// Handles pending datagrams. Returns how long to wait before the next read.
    fn receive(&mut self, socket: &Datagrams) -> Duration {
        let mut datagrams = Vec::new();
        let received = socket.receive(&mut datagrams);
        self.tick();
        let wall_clock = SystemTime::now();
        for datagram in &datagrams {
            self.handle_datagram(datagram, self.now.saturating_sub(datagram.age(wall_clock)));
        }
        self.has_backlog = matches!(received, Ok(true));
        match received {
            Ok(_) => Duration::ZERO,
            Err(error) => {
                warn!(error = %chain(&error), "receive a probe");
                ERROR_BACKOFF
            }
        }
    }

    fn handle_datagram(&mut self, datagram: &Datagram, arrived: Duration) {
        let Datagram { bytes, from, .. } = datagram;
        let Some(message) = self.keys.open(|key| Message::open(key, bytes)) else {
            debug!(%from, length = bytes.len(), "not a probe of this swarm");
            return;
        };
        let sender = message.envelope.sender;
        let advertised = self.addresses.get(&sender).map(SocketAddr::ip);
        self.sources.record(sender, from.ip(), advertised, self.now);
        self.node
            .receive(&message, arrived, self.now, &mut self.environment);
    }

    fn step(&mut self, socket: &Datagrams) {
        self.tick();
        self.node.poll(self.now, &mut self.environment);
        self.poll_echoes();
        // Apply the events to the kernel before sending any datagrams to the peers.
        let events = self.node.take_events();
        for event in &events {
            self.handle_event(event);
        }
        for (node, up) in self.hosts.changes(self.node.alive(), self.now) {
            info!(node, up, "host of a marked peer");
            self.has_changes = true;
            if up {
                self.environment.0.silent(node);
            } else {
                self.environment.0.mark(node, false);
            }
        }
        self.update_unreachable();
        self.has_changes |= !events.is_empty();
        self.send(socket);
        if self.now >= self.next_rtt {
            let rtt = self.node.rtt();
            // Readers wait for a peer's first response, but not for later times.
            let is_complete = rtt.len() == self.node.alive().len();
            self.next_rtt = self.now + if is_complete { RTT_INTERVAL } else { INTERVAL };
            self.outputs.rtt.send_replace(Arc::new(rtt));
        }
        if self.now >= self.next_fault_check {
            self.next_fault_check = self.now + FAULT_CHECK_INTERVAL;
            let path_faults = self.sources.path_faults(self.node.silences(self.now), self.now);
            replace(&self.outputs.path_faults, path_faults);
            self.environment.0.tick();
        }
    }

    /// Reports the changes of the unreachable peers. A host that replies to echo packets is reachable.
    fn update_unreachable(&mut self) {
        let mut unreachable = self.node.unreachable(self.now);
        unreachable.retain(|node| !self.hosts.is_up(*node, self.now));
        for &node in unreachable.symmetric_difference(&self.unreachable) {
            self.has_changes = true;
            if unreachable.contains(&node) {
                info!(node, "peer is unreachable");
                self.environment.0.unreachable(node);
            } else if self.node.alive().get(&node) != Some(&false) {
                info!(node, "peer is no longer unreachable");
                self.environment.0.mark(node, true);
            }
        }
        self.unreachable = unreachable;
    }

    fn handle_event(&mut self, event: &Event) {
        match event {
            Event::Mark { node, alive } => {
                if !alive && !self.node.probes(*node) {
                    self.hosts.assume_up(*node, self.now);
                }
                if !alive && self.hosts.mark(*node, self.now) {
                    self.environment.0.silent(*node);
                } else {
                    self.environment.0.mark(*node, *alive);
                }
                info!(node, alive, "peer mark changed");
            }
            Event::Lease {
                index,
                status,
                own_until,
            } => {
                let until = own_until.map(|until| u64::try_from(until.as_nanos()).unwrap_or(u64::MAX));
                self.environment.0.lease(*index, status, until);
            }
            Event::Withdrawn => {}
        }
    }

    /// Handles echo replies, and sends echo packets to silent peers to check whether their hosts are up.
    fn poll_echoes(&mut self) {
        // Return early if no echo is pending or due. Reading the socket costs two system calls, and this
        // function runs for every urgent datagram.
        if !self.awaits_echoes && self.now < self.next_echo {
            return;
        }
        for from in self.echo_socket.responders() {
            let peer = self.addresses.iter().find(|(_, address)| **address == from);
            if let Some((&peer, _)) = peer {
                self.hosts.handle_reply(peer, self.now);
            }
        }
        if self.now < self.next_echo {
            return;
        }
        let quiet = self.node.quiet(self.now);
        self.awaits_echoes = !quiet.is_empty();
        self.has_undecided_peer = quiet
            .iter()
            .any(|peer| self.node.alive().get(peer) == Some(&true));
        // The check normally shares the wake-up of the next round.
        self.next_echo = if self.has_undecided_peer || !self.hosts.up().is_empty() {
            self.now + INTERVAL
        } else {
            self.node.next_round()
        };
        for peer in quiet {
            if let Some(address) = self.addresses.get(&peer) {
                self.echo_socket.send(*address);
            }
        }
    }

    /// Sends the queued messages. A failed send is treated as packet loss.
    fn send(&mut self, socket: &Datagrams) {
        let messages = self.node.take_outbox(self.now);
        let Some(key) = self.keys.signing_key() else {
            return;
        };
        for message in messages {
            let receiver = message.envelope.receiver;
            let Some(address) = self.addresses.get(&receiver) else {
                continue;
            };
            if let Err(error) = socket.send(&message.seal(key), *address) {
                debug!(peer = receiver, %address, error = %chain(&error), "send a probe");
            }
        }
    }

    fn publish(&mut self) {
        if !std::mem::take(&mut self.has_changes) {
            return;
        }
        // Publish `silent` (the peers whose host is up but whose agent is down) before `alive`, so that no
        // reader mistakes such a peer for a dead host.
        replace(&self.outputs.silent, self.hosts.up().clone());
        replace(&self.outputs.alive, self.node.alive().clone());
        replace(&self.outputs.unreachable, self.unreachable.clone());
        replace(&self.outputs.withdrawn, self.node.withdrawn());
        let statuses = self.node.lease_statuses();
        for (index, status) in &statuses {
            if self.outputs.lease_statuses.borrow().get(index) != Some(status) {
                info!(address = index, holder = ?status.holder, reason = %status.reason, "holder of a floating IP");
            }
        }
        replace(&self.outputs.lease_statuses, statuses);
    }
}

fn replace<T: PartialEq>(sender: &watch::Sender<Arc<T>>, value: T) {
    watch_channel::publish(sender, Arc::new(value));
}
