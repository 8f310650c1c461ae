//! Tests connectivity to other nodes. Tests run when a node joins, and repeat while there is a fault.
//! `core/checker.rs` decides when to test and what counts as a fault. The texts are in
//! `core/messages.rs`.
//!
//! - UDP 7946: the liveness probes show whether packets are lost, and in which direction.
//! - UDP 4789, and the tunnel of encrypted networks: this task sends small and full-size packets along the
//!   path of containers' packets, and responds to the tests of other nodes.
//! - The network card's offloads: `offloads.rs` tests them, and this task carries its messages.
//! - TCP 2377: this task opens a connection to each manager and closes it.
//!
//! While nothing changes and nothing is broken, the task mostly tests the paths to this node's two
//! neighbours. These are the nodes directly before and after this node in index order.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use skep_common::watch_channel::publish;
use skep_failover::PathFault;
use skep_host::error_format::chain;
use skep_model::api::finding::Finding;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::connectivity::core::checker::{ConnectivityChecker, Packet};
use crate::connectivity::core::frame::TestFrame;
use crate::connectivity::core::manager_dials::ManagerDials;
use crate::connectivity::core::messages::{ConnectivityFault, FaultFormatter};
use crate::connectivity::core::offloads::TestEndpoint;
use crate::connectivity::io::offloads;
use crate::connectivity::io::socket::{TestSocket, TestSocketError};
use crate::encryption::core::tunnel::is_mesh_encrypted;
use crate::encryption::io::tunnel;
use crate::io::namespace::Namespace;
use crate::peers::core::peer_addresses;
use crate::peers::core::probes::probe_keys;
use crate::{DesiredNetworkState, Driver};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to collect changes of the swarm before acting. Changes come in bursts, and few of them affect the
/// list of nodes.
const DEBOUNCE: Duration = Duration::from_millis(500);
/// The time limit for the first round of tests. After that, the node reports its results even if some nodes
/// are untested.
const FIRST_ROUND_TIMEOUT: Duration = Duration::from_secs(8);
/// The pause before the sockets are opened again after an error.
const REOPEN_DELAY: Duration = Duration::from_secs(60);
/// The capacity of the queues to and from other async tasks.
const QUEUE_SIZE: usize = 16;
/// The size of the receive buffer in bytes. Large test packets are truncated, which loses only padding.
const RECV_BUFFER_SIZE: usize = 128;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConnectivityReport {
    /// The faults that this node reports to the managers: all known faults except those in `outbound`.
    pub findings: Vec<Finding>,
    /// The faults in traffic from this node to other nodes.
    pub outbound: BTreeSet<ConnectivityFault>,
    /// The indexes of the nodes that overlay traffic cannot reach; `None` until the first round of tests is
    /// over.
    pub unreachable: Option<BTreeSet<u32>>,
}

pub struct Setup {
    pub self_index: u32,
    /// Whether this node has just joined.
    pub is_new: bool,
    /// See [`crate::Network::has_started`]. The tests wait for it.
    pub has_started: watch::Receiver<bool>,
    pub address: IpAddr,
    pub data_path_port: u16,
    pub desired: watch::Receiver<DesiredNetworkState>,
    pub probe_faults: watch::Receiver<Arc<BTreeMap<u32, PathFault>>>,
    pub tunnel: watch::Receiver<tunnel::State>,
    pub mtu: watch::Receiver<u32>,
    pub namespace: Arc<Namespace>,
    pub driver: Driver,
    pub test_endpoint: watch::Sender<Option<TestEndpoint>>,
    pub report: watch::Sender<Arc<ConnectivityReport>>,
}

struct Tester<'a> {
    setup: &'a mut Setup,
    socket: TestSocket,
    started_at: Instant,
    checker: ConnectivityChecker,
    dials: ManagerDials,
    dial_results: mpsc::Sender<(String, String)>,
    offload_inbox: mpsc::Sender<offloads::Message>,
    offload_partners: watch::Sender<BTreeSet<u32>>,
    offload_fault: watch::Receiver<Option<ConnectivityFault>>,
    reported: Option<BTreeSet<ConnectivityFault>>,
}

/// Runs the connectivity tests until this future is dropped.
pub async fn run(mut setup: Setup) {
    if setup
        .has_started
        .wait_for(|has_started| *has_started)
        .await
        .is_err()
    {
        // The network has stopped.
        return;
    }
    loop {
        if let Err(error) = run_tests(&mut setup).await {
            tracing::warn!(error = %chain(&error), "the network to other nodes is not tested");
        }
        sleep(REOPEN_DELAY).await;
    }
}

async fn run_tests(setup: &mut Setup) -> Result<(), TestSocketError> {
    let socket = TestSocket::open(setup.address, setup.data_path_port, &setup.namespace)?;
    let (results_tx, mut results_rx) = mpsc::channel(QUEUE_SIZE);
    let (offload_inbox, inbox) = mpsc::channel(QUEUE_SIZE);
    let (outbox, mut offload_outbox) = mpsc::channel(QUEUE_SIZE);
    let (offload_partners, partners) = watch::channel(BTreeSet::new());
    let (fault, offload_fault) = watch::channel(None);
    let offloads = offloads::Setup {
        self_index: setup.self_index,
        driver: setup.driver.clone(),
        mtu: setup.mtu.clone(),
        partners,
        outbox,
        endpoint: setup.test_endpoint.clone(),
        fault,
    };
    let _offloads = AbortOnDropHandle::new(tokio::spawn(offloads::run(offloads, inbox)));
    let mut tester = Tester {
        socket,
        started_at: Instant::now(),
        checker: ConnectivityChecker::new(setup.self_index, setup.is_new, rand::random::<u32>().into()),
        dials: ManagerDials::default(),
        dial_results: results_tx,
        offload_inbox,
        offload_partners,
        offload_fault,
        reported: None,
        setup,
    };
    let mut buffer = [0; RECV_BUFFER_SIZE];
    let mut refresh = Some(Instant::now());
    loop {
        if refresh.is_some_and(|at| at <= Instant::now()) {
            refresh = None;
            tester.refresh_peers();
        }
        tester.poll();
        tester.publish_report();
        let next = tester.next_due();
        let next = refresh.into_iter().chain(next).min();
        let Tester {
            setup,
            socket,
            offload_fault,
            ..
        } = &mut tester;
        tokio::select! {
            Ok(()) = setup.desired.changed() => { refresh.get_or_insert_with(|| Instant::now() + DEBOUNCE); }
            Ok(()) = setup.tunnel.changed() => { refresh.get_or_insert_with(|| Instant::now() + DEBOUNCE); }
            Ok(()) = setup.mtu.changed() => { refresh.get_or_insert_with(|| Instant::now() + DEBOUNCE); }
            Ok(()) = setup.probe_faults.changed() => {
                let faults = setup.probe_faults.borrow_and_update().clone();
                let now = tester.now();
                tester.checker.handle_probe_faults(&faults, now);
            }
            Some((address, error)) = results_rx.recv() => {
                let now = tester.now();
                tester.dials.record_result(&address, error, now);
            }
            Some((node, kind)) = offload_outbox.recv() => {
                tester.send(tester.checker.offload_packet(node, kind).as_slice());
            }
            Ok(()) = offload_fault.changed() => {}
            length = socket.receive(&mut buffer) => {
                let length = length?;
                tester.handle_frame(&buffer[..length]);
            }
            () = sleep_until_or_forever(next) => {}
        }
    }
}

async fn sleep_until_or_forever(next: Option<Instant>) {
    match next {
        Some(next) => sleep_until(next).await,
        None => pending().await,
    }
}

impl Tester<'_> {
    fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// Reads the current desired state, and updates the lists of nodes and managers to test.
    fn refresh_peers(&mut self) {
        let now = self.now();
        let assignments = self.setup.desired.borrow_and_update().assignments.clone();
        let tunnel_addresses = self.setup.tunnel.borrow_and_update().addresses.clone();
        let mtu = *self.setup.mtu.borrow_and_update();
        self.checker.set_peers(&assignments, &tunnel_addresses, mtu, now);
        let managers = assignments
            .swarm
            .as_ref()
            .map_or(&[][..], |swarm| &swarm.managers);
        self.dials.set_managers(managers, now);
        // Forget which faults were reported, so that they are reported again. The host names in their
        // messages may have changed.
        self.reported = None;
    }

    fn poll(&mut self) {
        let now = self.now();
        let packets = self.checker.poll(now);
        self.send(&packets);
        // WireGuard splits large packets, and computes their checksums, before the card sees them.
        let partners = match is_mesh_encrypted(&self.setup.desired.borrow().assignments) {
            true => BTreeSet::new(),
            false => self.checker.working_neighbours(),
        };
        publish(&self.offload_partners, partners);
        for address in self.dials.poll(now) {
            let results = self.dial_results.clone();
            tokio::spawn(async move {
                let error = dial(&address).await;
                // A failed send is ignored, because the network may have stopped in the meantime.
                drop(results.send((address, error)).await);
            });
        }
    }

    fn handle_frame(&mut self, frame: &[u8]) {
        let assignments = self.setup.desired.borrow().assignments.clone();
        let self_index = self.setup.self_index;
        let Some(test) = probe_keys(&assignments).open(|key| TestFrame::decode(key, self_index, frame))
        else {
            return;
        };
        if !test.kind.is_for_offloads() {
            let responses = self.checker.handle_packet(&test, self.now());
            self.send(&responses);
        } else if self.offload_inbox.try_send((test.sender, test.kind)).is_err() {
            tracing::debug!(
                node = test.sender,
                "the test of offloads is busy; the other node will ask again"
            );
        }
    }

    fn send(&self, packets: &[Packet]) {
        if packets.is_empty() {
            return;
        }
        let keys = probe_keys(&self.setup.desired.borrow().assignments);
        let Some(key) = keys.signing_key() else { return };
        for Packet { to, test, size } in packets {
            // A packet that cannot be sent counts as lost.
            if let Err(error) = self.socket.send(test.path, *to, &test.encode(key, *size)) {
                tracing::debug!(error = %chain(&error), %to, "cannot send a connectivity test");
            }
        }
    }

    fn next_due(&self) -> Option<Instant> {
        let now = self.now();
        let first = (now < FIRST_ROUND_TIMEOUT).then_some(FIRST_ROUND_TIMEOUT);
        let due = [self.checker.next_due(now), self.dials.next_due(), first];
        due.into_iter().flatten().min().map(|due| self.started_at + due)
    }

    fn publish_report(&mut self) {
        let now = self.now();
        let mut faults = self.checker.faults(now);
        faults.extend(self.offload_fault.borrow().clone());
        faults.extend(self.dials.failed().filter_map(|(address, error)| {
            let host = address.parse::<SocketAddr>().ok()?.ip();
            let assignments = self.setup.desired.borrow().assignments.clone();
            let peer = assignments
                .peers
                .values()
                .find(|peer| peer.underlay.parse() == Ok(host))?;
            Some(ConnectivityFault::Manager {
                node: self
                    .checker
                    .responsive_peer(peer_addresses::peer_address(&assignments, peer)?)?,
                address: address.to_string(),
                error: error.to_string(),
            })
        }));
        let is_first = self.setup.report.borrow().unreachable.is_none();
        let is_tested = !is_first || self.checker.is_complete() || now >= FIRST_ROUND_TIMEOUT;
        // When the first round of tests ends, send a report even if the faults have not changed.
        let has_first_round_ended = is_first && is_tested;
        if self.reported.as_ref() == Some(&faults) && !has_first_round_ended {
            return;
        }
        let self_index = self.setup.self_index;
        let assignments = self.setup.desired.borrow().assignments.clone();
        let formatter = FaultFormatter {
            assignments: &assignments,
            self_index,
        };
        let (outbound, local) = faults
            .iter()
            .cloned()
            .partition(|fault| fault.receiver(self_index).is_some());
        let report = ConnectivityReport {
            findings: formatter.findings(&local),
            outbound,
            unreachable: is_tested.then(|| {
                faults
                    .iter()
                    .filter_map(|fault| fault.disconnected_peer(self_index))
                    .collect()
            }),
        };
        self.setup.report.send_if_modified(|old| {
            let is_new = **old != report;
            if is_new {
                for finding in report
                    .findings
                    .iter()
                    .filter(|finding| !old.findings.contains(finding))
                {
                    tracing::warn!(advice = %finding.advice, "{}", finding.text);
                }
                *old = Arc::new(report);
            }
            is_new
        });
        self.reported = Some(faults);
    }
}

/// Connects to a manager. Returns the error text, or an empty string on success.
async fn dial(address: &str) -> String {
    match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => String::new(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no response within {} s", CONNECT_TIMEOUT.as_secs()),
    }
}
