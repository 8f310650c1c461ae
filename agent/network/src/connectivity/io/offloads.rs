//! Tests whether this node's network card damages containers' packets, and takes part in the tests of other nodes.
//!
//! The test runs after a join, and at each start of the agent, because a reboot resets the card's settings. It repeats
//! only until it passes. Before each connection, the node asks the other one to open its end of the test network. So a
//! connection that fails is known to have had a server.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use skep_common::watch_channel::publish;
use skep_host::error_format::chain;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::Driver;
use crate::connectivity::core::frame::TestKind;
use crate::connectivity::core::messages::ConnectivityFault;
use crate::connectivity::core::offloads::{self, Outcome, TestEndpoint, address};
use crate::connectivity::io::segmentation::{Form, is_lost, loses_large_packets};
use crate::connectivity::io::test_endpoint::TestNamespace;

/// Long enough for TCP's first retransmission.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// With 30 % loss in both directions, one of 3,000 tests would fail.
const CONNECT_ATTEMPTS: usize = 6;
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_ATTEMPTS: usize = 5;
/// How long an end stays open after the last request. It outlasts one connection.
const LINGER: Duration = Duration::from_secs(4);
/// The pause after a failure. A repair is noticed within this time.
const FAULT_INTERVAL: Duration = Duration::from_secs(15);
/// The pause after a round that has decided nothing.
const UNTESTED_INTERVAL: Duration = Duration::from_secs(120);

/// A test packet of this module, with the node that has sent it or is to receive it.
pub type Message = (u32, TestKind);

pub struct Setup {
    pub self_index: u32,
    pub driver: Driver,
    pub mtu: watch::Receiver<u32>,
    /// The nodes to test with: neighbours to which VXLAN is known to work.
    pub partners: watch::Receiver<BTreeSet<u32>>,
    pub outbox: mpsc::Sender<Message>,
    /// Gives the endpoint to the network reconciler.
    pub endpoint: watch::Sender<Option<TestEndpoint>>,
    pub fault: watch::Sender<Option<ConnectivityFault>>,
}

/// The namespace, and the node that has last said that its end is open.
type Ready = Option<(Arc<TestNamespace>, u32)>;

pub async fn run(setup: Setup, inbox: mpsc::Receiver<Message>) {
    let ready = watch::Sender::default();
    tokio::join!(serve(&setup, inbox, &ready), test_until_passed(&setup, &ready));
}

/// Keeps this node's end open for the nodes that have recently sent a message.
async fn serve(setup: &Setup, mut inbox: mpsc::Receiver<Message>, ready: &watch::Sender<Ready>) {
    let mut namespace = None;
    let mut peers = BTreeMap::<u32, Instant>::new();
    loop {
        let expiry = peers.values().min().copied();
        let message = tokio::select! {
            message = inbox.recv() => match message {
                Some(message) => Some(message),
                None => return,
            },
            () = sleep_until(expiry.unwrap_or_else(Instant::now)), if expiry.is_some() => None,
        };
        peers.retain(|_, until| *until > Instant::now());
        peers.extend(message.map(|(peer, _)| (peer, Instant::now() + LINGER)));
        let connected = connect(setup, &mut namespace, peers.keys().copied().collect()).await;
        if peers.is_empty() {
            ready.send_replace(None);
            namespace = None;
        }
        match (connected, message) {
            (Err(error), _) => {
                tracing::warn!(error = format!("{error:#}"), "cannot set up the test of offloads")
            }
            (Ok(()), Some((peer, kind))) => {
                // The set-up may have been slow.
                peers.insert(peer, Instant::now() + LINGER);
                match kind {
                    TestKind::OffloadRequest => send(setup, peer, TestKind::OffloadReady).await,
                    _ => drop(ready.send_replace(namespace.clone().zip(Some(peer)))),
                }
            }
            (Ok(()), None) => {}
        }
    }
}

/// Connects the namespace to `peers`, and waits until the data plane has the entries.
async fn connect(
    setup: &Setup,
    namespace: &mut Option<Arc<TestNamespace>>,
    peers: BTreeSet<u32>,
) -> anyhow::Result<()> {
    if namespace.is_none() && !peers.is_empty() {
        let mtu = *setup.mtu.borrow();
        let created = TestNamespace::create(setup.driver.links(), address(setup.self_index), mtu).await?;
        *namespace = Some(Arc::new(created));
    }
    let ifindex = namespace
        .as_ref()
        .filter(|_| !peers.is_empty())
        .map(|one| one.ifindex);
    publish(
        &setup.endpoint,
        ifindex.map(|ifindex| TestEndpoint { ifindex, peers }),
    );
    Ok(setup.driver.apply_if_running().await?)
}

async fn send(setup: &Setup, peer: u32, kind: TestKind) {
    if setup.outbox.send((peer, kind)).await.is_err() {
        tracing::debug!("the connectivity tests have stopped");
    }
}

async fn test_until_passed(setup: &Setup, ready: &watch::Sender<Ready>) {
    let mut partners = setup.partners.clone();
    loop {
        let nodes = partners.borrow_and_update().clone();
        let mut outcomes = Vec::new();
        for node in nodes {
            let outcome = test(setup, ready, node).await;
            tracing::debug!(node, ?outcome, "tested the offloads");
            if outcome == Outcome::Passed {
                publish(&setup.fault, None);
                return;
            }
            outcomes.push((node, outcome));
        }
        let fault = offloads::fault(&outcomes, setup.fault.borrow().clone());
        let pause = match fault {
            Some(_) => FAULT_INTERVAL,
            None => UNTESTED_INTERVAL,
        };
        publish(&setup.fault, fault);
        tokio::select! {
            changed = partners.changed() => if changed.is_err() { return },
            () = sleep(pause), if !outcomes.is_empty() => {}
        }
    }
}

async fn test(setup: &Setup, ready: &watch::Sender<Ready>, node: u32) -> Outcome {
    let send_once = async |form: Form| {
        let mut namespace = request(setup, ready, node).await?;
        for _ in 0..CONNECT_ATTEMPTS {
            if let Ok(stream) = timeout(CONNECT_TIMEOUT, namespace.connect(address(node))).await {
                return is_lost(stream?, form).await;
            }
            namespace = request(setup, ready, node).await?;
        }
        Err(io::ErrorKind::TimedOut.into())
    };
    match loses_large_packets(send_once).await {
        Ok(false) => Outcome::Passed,
        Ok(true) => Outcome::LargeLost,
        Err(error) if error.kind() == io::ErrorKind::TimedOut => Outcome::TcpLost,
        Err(error) => {
            tracing::debug!(node, error = %chain(&error), "cannot test the offloads");
            Outcome::Untested
        }
    }
}

/// Waits until both ends are open.
async fn request(setup: &Setup, ready: &watch::Sender<Ready>, node: u32) -> io::Result<Arc<TestNamespace>> {
    let mut responses = ready.subscribe();
    for _ in 0..REQUEST_ATTEMPTS {
        send(setup, node, TestKind::OffloadRequest).await;
        if timeout(REQUEST_INTERVAL, responses.changed()).await.is_ok()
            && let Some((namespace, peer)) = responses.borrow_and_update().clone()
            && peer == node
        {
            return Ok(namespace);
        }
    }
    Err(io::Error::other("no response"))
}
