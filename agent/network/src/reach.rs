//! Tests connectivity to other nodes. Tests run when a node joins, and repeat while there is a fault. `network/core/reach.rs` decides
//! when to test and what counts as a fault. The texts are in `network/core/reach/words.rs`.
//!
//! - UDP 7946: the liveness probes show whether packets are lost, and in which direction.
//! - UDP 4789, and the tunnel of encrypted networks: this task sends small and full-size packets along the path of containers' packets, and responds to the tests of other nodes.
//! - TCP 2377: this task opens a connection to each manager and closes it.
//!
//! While nothing changes and nothing is broken, the task mostly tests the paths to this node's two neighbours. These are the nodes
//! directly before and after this node in index order.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use skep_failover::PathFault;
use skep_host::causes::chain;
use skep_model::api::finding::Finding;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::core::paths;
use crate::core::probe_keys::probe_keys;
use crate::core::reach::dials::Dials;
use crate::core::reach::frame::Test;
use crate::core::reach::words::{Fault, Hosts};
use crate::core::reach::{Packet, Reach};
use crate::io::namespace::Namespace;
use crate::io::test_socket::{TestSocket, TestSocketError};
use crate::{Feed, tunnel};

const CONNECT: Duration = Duration::from_secs(3);
/// How long to collect changes of the swarm before acting. Changes come in bursts, and few of them affect the list of nodes.
const GATHER: Duration = Duration::from_millis(500);
/// The time limit for the first round of tests. After that, the node reports its results even if some nodes are untested.
const FIRST: Duration = Duration::from_secs(8);
/// The pause before the sockets are opened again after an error.
const REOPEN: Duration = Duration::from_secs(60);
/// The capacity of the queue for the results of connection tests to managers.
const DIALS: usize = 16;
/// The size of the receive buffer in bytes. Large test packets are truncated, which loses only padding.
const BUFFER: usize = 128;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The faults that this node reports itself. These are all faults except those in `outward`.
    pub findings: Vec<Finding>,
    /// The faults in traffic from this node to other nodes.
    pub outward: BTreeSet<Fault>,
    /// The indexes of the nodes that overlay traffic cannot reach; `None` until the first round of tests is over.
    pub cut: Option<BTreeSet<u32>>,
}

pub struct Setup {
    pub self_index: u32,
    /// Whether this node has just joined.
    pub is_new: bool,
    pub address: IpAddr,
    pub data_path_port: u16,
    pub desired: watch::Receiver<Feed>,
    pub troubles: watch::Receiver<Arc<BTreeMap<u32, PathFault>>>,
    pub tunnel: watch::Receiver<tunnel::State>,
    pub mtu: watch::Receiver<u32>,
    pub namespace: Arc<Namespace>,
    pub report: watch::Sender<Arc<Report>>,
}

struct Tester<'a> {
    setup: &'a mut Setup,
    socket: TestSocket,
    began: Instant,
    reach: Reach,
    dials: Dials,
    answers: mpsc::Sender<(String, String)>,
    told: Option<BTreeSet<Fault>>,
}

/// Runs the connectivity tests until this future is dropped.
pub async fn run(mut setup: Setup) {
    loop {
        if let Err(error) = test(&mut setup).await {
            tracing::warn!(error = %chain(&error), "the network to other nodes is not tested");
        }
        sleep(REOPEN).await;
    }
}

async fn test(setup: &mut Setup) -> Result<(), TestSocketError> {
    let socket = TestSocket::open(setup.address, setup.data_path_port, &setup.namespace)?;
    let (answers, mut answered) = mpsc::channel(DIALS);
    let mut tester = Tester {
        socket,
        began: Instant::now(),
        reach: Reach::new(setup.self_index, setup.is_new, rand::random::<u32>().into()),
        dials: Dials::default(),
        answers,
        told: None,
        setup,
    };
    let mut buffer = [0; BUFFER];
    let mut refresh = Some(Instant::now());
    loop {
        if refresh.is_some_and(|at| at <= Instant::now()) {
            refresh = None;
            tester.look();
        }
        tester.poll();
        tester.tell();
        let next = tester.next_due();
        let next = refresh.into_iter().chain(next).min();
        let Tester { setup, socket, .. } = &mut tester;
        tokio::select! {
            Ok(()) = setup.desired.changed() => { refresh.get_or_insert_with(|| Instant::now() + GATHER); }
            Ok(()) = setup.tunnel.changed() => { refresh.get_or_insert_with(|| Instant::now() + GATHER); }
            Ok(()) = setup.mtu.changed() => { refresh.get_or_insert_with(|| Instant::now() + GATHER); }
            Ok(()) = setup.troubles.changed() => {
                let troubles = setup.troubles.borrow_and_update().clone();
                let now = tester.now();
                tester.reach.hear_probes(&troubles, now);
            }
            Some((address, error)) = answered.recv() => {
                let now = tester.now();
                tester.dials.hear(&address, error, now);
            }
            length = socket.receive(&mut buffer) => {
                let length = length?;
                tester.hear(&buffer[..length]);
            }
            () = until(next) => {}
        }
    }
}

async fn until(next: Option<Instant>) {
    match next {
        Some(next) => sleep_until(next).await,
        None => pending().await,
    }
}

impl Tester<'_> {
    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Reads the current desired state, and updates the lists of nodes and managers to test.
    fn look(&mut self) {
        let now = self.now();
        let items = self.setup.desired.borrow_and_update().items.clone();
        let ways = self.setup.tunnel.borrow_and_update().ways.clone();
        let mtu = *self.setup.mtu.borrow_and_update();
        self.reach.set(&items, &ways, mtu, now);
        let managers = items.swarm.as_ref().map_or(&[][..], |swarm| &swarm.managers);
        self.dials.set(managers, now);
        // This forces a new report of the faults, because the host names in the messages may have changed.
        self.told = None;
    }

    fn poll(&mut self) {
        let now = self.now();
        let packets = self.reach.poll(now);
        self.send(&packets);
        for address in self.dials.poll(now) {
            let answers = self.answers.clone();
            tokio::spawn(async move {
                let error = dial(&address).await;
                // A failed send is ignored, because the network may have stopped in the meantime.
                drop(answers.send((address, error)).await);
            });
        }
    }

    fn hear(&mut self, frame: &[u8]) {
        let items = self.setup.desired.borrow().items.clone();
        let own = self.setup.self_index;
        if let Some(test) = probe_keys(&items).open(|key| Test::open(key, own, frame)) {
            let answers = self.reach.hear(&test, self.now());
            self.send(&answers);
        }
    }

    fn send(&self, packets: &[Packet]) {
        if packets.is_empty() {
            return;
        }
        let keys = probe_keys(&self.setup.desired.borrow().items);
        let Some(key) = keys.own() else { return };
        for Packet { to, test, size } in packets {
            // A packet that cannot be sent counts as lost.
            if let Err(error) = self.socket.send(test.way, *to, &test.seal(key, *size)) {
                tracing::debug!(error = %chain(&error), %to, "cannot send a connectivity test");
            }
        }
    }

    fn next_due(&self) -> Option<Instant> {
        let now = self.now();
        let first = (now < FIRST).then_some(FIRST);
        let due = [self.reach.next_due(now), self.dials.next_due(), first];
        due.into_iter().flatten().min().map(|due| self.began + due)
    }

    fn tell(&mut self) {
        let now = self.now();
        let mut faults = self.reach.faults(now);
        faults.extend(self.dials.failed().filter_map(|(address, error)| {
            let host = address.parse::<SocketAddr>().ok()?.ip();
            let items = self.setup.desired.borrow().items.clone();
            let peer = items
                .peers
                .values()
                .find(|peer| peer.underlay.parse() == Ok(host))?;
            Some(Fault::Manager {
                node: self.reach.answering(paths::address(&items, peer)?)?,
                address: address.to_string(),
                error: error.to_string(),
            })
        }));
        let is_first = self.setup.report.borrow().cut.is_none();
        let is_tested = !is_first || self.reach.is_complete() || now >= FIRST;
        if self.told.as_ref() == Some(&faults) && is_first != is_tested {
            return;
        }
        let own = self.setup.self_index;
        let items = self.setup.desired.borrow().items.clone();
        let hosts = Hosts { items: &items, own };
        let (outward, here) = faults
            .iter()
            .cloned()
            .partition(|fault| fault.receiver(own).is_some());
        let report = Report {
            findings: hosts.findings(&here),
            outward,
            cut: is_tested.then(|| faults.iter().filter_map(|fault| fault.cuts(own)).collect()),
        };
        self.setup.report.send_if_modified(|old| {
            let is_new = **old != report;
            if is_new {
                for finding in report
                    .findings
                    .iter()
                    .filter(|finding| !old.findings.contains(finding))
                {
                    tracing::warn!(remedy = finding.remedy, "{}", finding.text);
                }
                *old = Arc::new(report);
            }
            is_new
        });
        self.told = Some(faults);
    }
}

/// Connects to a manager. Returns the error text, or an empty string on success.
async fn dial(address: &str) -> String {
    match timeout(CONNECT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => String::new(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no answer within {} s", CONNECT.as_secs()),
    }
}
