//! Tests mode `dsr` by exchanging datagrams that have another node's source address. Contains the warning "packets with another node's
//! source address ... do not arrive". `ingress/core/foreign.rs` decides when the datagrams count as dropped.
//!
//! The test must show only whether the network drops these datagrams, but the node's own network stack might drop them, too
//! (rp_filter). So the data plane takes them off the uplink before the stack sees them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use skep_common::publish::publish;
use skep_ebpf_loader::{DatapathError, ForeignPackets};
use skep_failover::DEFAULT_PORT;
use skep_host::causes::chain;
use skep_model::{Dsr, Items};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::Feed;
use crate::core::paths;
use crate::core::probe_keys::probe_keys;
use crate::floating_ip::core::foreign::{Foreign, PERIOD, packet, sender};
use crate::floating_ip::core::shown::node_name;

/// Delay before the socket is reopened after an error.
const PAUSE: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum ForeignError {
    #[error("open a raw socket to send packets with a foreign source: {0}")]
    Open(#[source] io::Error),
    #[error(transparent)]
    Receive(#[from] DatapathError),
}

/// The test's result, which goes into the node's description.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Finding {
    pub dsr: i32,
    /// Names the nodes whose packets are dropped.
    pub text: String,
}

/// The task's inputs and output.
pub struct Setup {
    pub self_index: u32,
    pub desired: watch::Receiver<Feed>,
    pub alive: watch::Receiver<Arc<BTreeMap<u32, bool>>>,
    pub rtt: watch::Receiver<Arc<BTreeMap<u32, Duration>>>,
    pub finding: watch::Sender<Finding>,
    pub received: ForeignPackets,
}

/// Runs until it is dropped.
pub async fn run(mut setup: Setup) {
    loop {
        if let Err(error) = watch_and_send(&mut setup).await {
            tracing::warn!(error = %chain(&error), "whether dsr would work is not known");
            sleep(PAUSE).await;
        }
    }
}

async fn watch_and_send(setup: &mut Setup) -> Result<(), ForeignError> {
    let outgoing = sending()?;
    let began = Instant::now();
    let mut foreign = Foreign::default();
    let mut tick = interval(PERIOD);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        let now = began.elapsed();
        let items = setup.desired.borrow().items.clone();
        let keys = probe_keys(&items);
        while let Some(packet) = setup.received.take()? {
            if let Some(node) = keys.open(|key| sender(key, setup.self_index, &packet)) {
                foreign.hear(node, now);
            }
        }
        // The test packets are IPv4, so the result stays unknown in an IPv6 swarm.
        let answering = &answering(setup) & &peers(&items).map(|(node, _)| node).collect();
        let (verdict, missing) = foreign.judge(&answering, now);
        let finding = finding(&items, verdict, &missing);
        publish(&setup.finding, finding);
        let Some(key) = keys.own() else { continue };
        for (to, address) in peers(&items).filter(|(node, _)| answering.contains(node)) {
            let source = disguise(&items, setup.self_index, to).unwrap_or(address);
            let packet = packet(key, (setup.self_index, source), (to, address), DEFAULT_PORT);
            let target = SocketAddr::from((address, 0));
            if let Err(error) = outgoing.send_to(&packet, &target.into()) {
                tracing::debug!(error = %chain(&error), node = to, "send a packet with a foreign source");
            }
        }
    }
}

/// Nodes that are not marked as dead and have responded to a probe.
fn answering(setup: &Setup) -> BTreeSet<u32> {
    let alive = setup.alive.borrow().clone();
    let rtt = setup.rtt.borrow().clone();
    let answering = rtt.keys().copied();
    answering
        .filter(|node| alive.get(node).copied().unwrap_or(false))
        .collect()
}

fn finding(items: &Items, verdict: Dsr, missing: &BTreeSet<u32>) -> Finding {
    let names: Vec<String> = missing
        .iter()
        .map(|&node| node_name(items, node).unwrap_or_else(|| format!("node {node}")))
        .collect();
    let text = match verdict {
        Dsr::Dropped => format!(
            "packets with another node's source address from {} do not arrive",
            names.join(", ")
        ),
        Dsr::Unknown | Dsr::Works => String::new(),
    };
    Finding {
        dsr: verdict as i32,
        text,
    }
}

fn peers(items: &Items) -> impl Iterator<Item = (u32, Ipv4Addr)> {
    items
        .peers
        .values()
        .filter_map(|peer| match paths::address(items, peer)? {
            IpAddr::V4(address) => Some((peer.index, address)),
            IpAddr::V6(_) => None,
        })
}

/// Picks a third node's address as the source. A two-node swarm has none, so the caller uses the receiver's address.
fn disguise(items: &Items, own: u32, to: u32) -> Option<Ipv4Addr> {
    let mut others = peers(items).filter(|&(node, _)| node != own && node != to);
    others.next().map(|(_, address)| address)
}

fn sending() -> Result<Socket, ForeignError> {
    let open = || {
        // IPPROTO_RAW: the IP header is ours (raw(7)).
        let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(libc::IPPROTO_RAW)))?;
        socket.set_nonblocking(true)?;
        Ok(socket)
    };
    open().map_err(ForeignError::Open)
}
