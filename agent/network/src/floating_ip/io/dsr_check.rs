//! Tests mode `dsr` by exchanging datagrams that have another node's source address. Contains the warning
//! "packets with another node's source address ... do not arrive". `floating_ip/core/dsr_check.rs` decides
//! when the test runs, and when the datagrams count as dropped.
//!
//! The test must show only whether the network drops these datagrams, but the node's own network stack might
//! drop them, too (rp_filter). So the data plane takes them off the uplink before the stack sees them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use skep_common::timer_grid;
use skep_common::watch_channel::publish;
use skep_ebpf_loader::{DatapathError, DsrProbes};
use skep_failover::{DEFAULT_PORT, observers_of};
use skep_host::error_format::chain;
use skep_model::{Assignments, Dsr};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::DesiredNetworkState;
use crate::floating_ip::core::dsr_check::{
    Datagram, DsrDetector, SEND_INTERVAL, build_packet, expected_senders, is_requested, verify_packet,
};
use crate::floating_ip::core::status::node_name;
use crate::peers::core::peer_addresses;
use crate::peers::core::probes::probe_keys;

/// Delay before the socket is reopened after an error.
const RETRY_DELAY: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum DsrCheckError {
    #[error("open a raw socket to send packets with a foreign source: {0}")]
    Open(#[source] io::Error),
    #[error(transparent)]
    Receive(#[from] DatapathError),
}

/// The test's result, for the node's description and the data plane.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DsrStatus {
    pub dsr: Dsr,
    /// Names the nodes whose packets are dropped.
    pub text: String,
    /// Whether this node may reply directly. Otherwise, it replies through the entry node.
    pub is_allowed: bool,
}

/// The task's inputs and output.
pub struct Setup {
    pub self_index: u32,
    pub desired: watch::Receiver<DesiredNetworkState>,
    pub alive: watch::Receiver<Arc<BTreeMap<u32, bool>>>,
    pub rtt: watch::Receiver<Arc<BTreeMap<u32, Duration>>>,
    pub status: watch::Sender<DsrStatus>,
    pub received: DsrProbes,
}

/// Runs until it is dropped.
pub async fn run(mut setup: Setup) {
    loop {
        if let Err(error) = watch_and_send(&mut setup).await {
            tracing::warn!(error = %chain(&error), "whether dsr would work is not known");
            publish(&setup.status, DsrStatus::default());
            sleep(RETRY_DELAY).await;
        }
    }
}

async fn watch_and_send(setup: &mut Setup) -> Result<(), DsrCheckError> {
    let outgoing = open_raw_socket()?;
    let start = Instant::now();
    let mut detector = DsrDetector::default();
    let mut tick = timer_grid::interval(SEND_INTERVAL);
    loop {
        tick.tick().await;
        let now = start.elapsed();
        let assignments = setup.desired.borrow().assignments.clone();
        let keys = probe_keys(&assignments);
        while let Some(packet) = setup.received.take()? {
            if let Some(datagram) = keys.open(|key| verify_packet(key, setup.self_index, &packet)) {
                detector.record_packet(datagram, now);
            }
        }
        if !is_requested(&assignments) {
            detector = DsrDetector::default();
            publish(&setup.status, DsrStatus::default());
            continue;
        }
        let partners = partners(&assignments, setup.self_index);
        let responsive = &responsive_nodes(setup) & &partners;
        let senders = expected_senders(&assignments, &responsive);
        let (verdict, missing) = detector.evaluate(&senders, now);
        let status = DsrStatus {
            dsr: verdict,
            text: describe(&assignments, verdict, &missing),
            // A swarm without partners cannot be tested, so the label alone decides.
            is_allowed: partners.is_empty() || detector.is_acknowledged(&senders, now),
        };
        publish(&setup.status, status);
        let Some(key) = keys.signing_key() else { continue };
        for (to, address) in peers(&assignments).filter(|(node, _)| responsive.contains(node)) {
            let source = spoofed_source(&assignments, setup.self_index, to).unwrap_or(address);
            let datagram = Datagram {
                sender: setup.self_index,
                is_ack: detector.receives_from(to, now),
            };
            let packet = build_packet(key, (datagram, source), (to, address), DEFAULT_PORT);
            let target = SocketAddr::from((address, 0));
            if let Err(error) = outgoing.send_to(&packet, &target.into()) {
                tracing::debug!(error = %chain(&error), node = to, "send a packet with a foreign source");
            }
        }
    }
}

/// The nodes with which this node exchanges test packets. Their number does not grow with the swarm. The
/// packets are IPv4, so an IPv6 swarm has no partners, and its result stays unknown.
fn partners(assignments: &Assignments, self_index: u32) -> BTreeSet<u32> {
    let nodes = peers(assignments).map(|(node, _)| node).chain([self_index]);
    observers_of(&nodes.collect(), self_index)
}

/// Nodes that are not marked as dead and have responded to a probe.
fn responsive_nodes(setup: &Setup) -> BTreeSet<u32> {
    let alive = setup.alive.borrow().clone();
    let rtt = setup.rtt.borrow().clone();
    let probed = rtt.keys().copied();
    probed
        .filter(|node| alive.get(node).copied().unwrap_or(false))
        .collect()
}

fn describe(assignments: &Assignments, verdict: Dsr, missing: &BTreeSet<u32>) -> String {
    let names: Vec<String> = missing.iter().map(|&node| node_name(assignments, node)).collect();
    match verdict {
        Dsr::Dropped => format!(
            "packets with another node's source address from {} do not arrive",
            names.join(", ")
        ),
        Dsr::Unknown | Dsr::Works => String::new(),
    }
}

fn peers(assignments: &Assignments) -> impl Iterator<Item = (u32, Ipv4Addr)> {
    assignments
        .peers
        .values()
        .filter_map(|peer| match peer_addresses::peer_address(assignments, peer)? {
            IpAddr::V4(address) => Some((peer.index, address)),
            IpAddr::V6(_) => None,
        })
}

/// Picks the source address to spoof: that of a node other than the sender and the receiver. Returns `None`
/// in a two-node swarm. The caller then uses the receiver's address.
fn spoofed_source(assignments: &Assignments, self_index: u32, to: u32) -> Option<Ipv4Addr> {
    let mut others = peers(assignments).filter(|&(node, _)| node != self_index && node != to);
    others.next().map(|(_, address)| address)
}

fn open_raw_socket() -> Result<Socket, DsrCheckError> {
    let open = || {
        // With IPPROTO_RAW, the sender supplies the IP header (raw(7)).
        let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(libc::IPPROTO_RAW)))?;
        socket.set_nonblocking(true)?;
        Ok(socket)
    };
    open().map_err(DsrCheckError::Open)
}
