//! Searches for managers at new addresses while no manager responds to this node. This file decides where the
//! node searches, and how often.
//!
//! A manager that has moved, or was restored on a new host, sends its probes from the new address. The
//! manager's host name may also resolve to that address. The node accepts only a manager with a certificate
//! of this swarm.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use skep_host::core::address::DEFAULT_PORT;
use skep_host::error_format::chain;
use skep_manager::{Credentials, Manager, PingError, ping_manager};
use skep_model::desired_state::DesiredState;
use skep_model::{Managers, NodeId};
use skep_network::Network;
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use crate::state::{MemberChannels, SessionStatus, add_manager};

const PROBE_SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between searches through DNS. It is longer than a normal leader change, so that a leader
/// change causes no DNS queries.
const DNS_SEARCH_INTERVAL: Duration = Duration::from_secs(5);

/// The channels that this task uses.
pub struct Channels {
    node_id: NodeId,
    credentials: Credentials,
    desired: watch::Receiver<DesiredState>,
    manager: watch::Receiver<Option<Arc<Manager>>>,
    network: watch::Receiver<Option<Arc<Network>>>,
    session_status: watch::Receiver<SessionStatus>,
    managers: watch::Sender<Managers>,
}

impl Channels {
    pub fn new(all: &MemberChannels) -> Channels {
        Channels {
            node_id: all.node_id.clone(),
            credentials: all.credentials.clone(),
            desired: all.desired.subscribe(),
            manager: all.manager.subscribe(),
            network: all.network.subscribe(),
            session_status: all.session_status.subscribe(),
            managers: all.managers.clone(),
        }
    }
}

/// Runs until it is dropped.
pub async fn run(channels: Channels) {
    let by_probes = async {
        loop {
            wait_until_disconnected(&channels, PROBE_SEARCH_INTERVAL).await;
            share_known_addresses(&channels);
            try_hosts(&channels, probe_sources(&channels)).await;
        }
    };
    let by_names = async {
        loop {
            wait_until_disconnected(&channels, DNS_SEARCH_INTERVAL).await;
            try_hosts(&channels, resolve(manager_names(&channels)).await).await;
        }
    };
    tokio::join!(by_probes, by_names);
}

/// Waits until the node has no session with a manager, and still has none `delay` later.
async fn wait_until_disconnected(channels: &Channels, delay: Duration) {
    let mut session = channels.session_status.clone();
    loop {
        // The result is ignored: the wait fails only on a closed channel, and `Member` keeps the channel
        // open.
        drop(session.wait_for(|session| session.manager.is_none()).await);
        sleep(delay).await;
        if session.borrow().manager.is_none() {
            return;
        }
    }
}

/// Passes the manager addresses that the session knows to this node's own manager, as further addresses at
/// which to look for its Raft peers. Old addresses are included, because a peer may have moved back to one of
/// them.
fn share_known_addresses(channels: &Channels) {
    let Some(manager) = channels.manager.borrow().clone() else {
        return;
    };
    for address in &channels.managers.borrow().addresses {
        manager.add_peer_hint(address);
    }
}

/// Returns the source address of each probe that did not come from its sender's known address.
fn probe_sources(channels: &Channels) -> Vec<IpAddr> {
    let network = channels.network.borrow().clone();
    network
        .map(|network| network.unexpected_sources())
        .unwrap_or_default()
}

fn manager_names(channels: &Channels) -> Vec<String> {
    let assignments = channels.desired.borrow().assignments.clone();
    let managers = assignments.swarm.iter().flat_map(|swarm| &swarm.manager_ids);
    let others = managers.filter(|manager| manager.node_id != channels.node_id);
    let names = others.filter_map(|manager| Some(assignments.peers.get(&manager.node_id)?.hostname.clone()));
    names.filter(|name| !name.is_empty()).collect()
}

/// Resolves host names on a dedicated thread. A DNS lookup may hang for a long time, and the agent's shutdown
/// would wait for a blocking task.
async fn resolve(names: Vec<String>) -> Vec<IpAddr> {
    let (sender, resolved) = oneshot::channel::<Vec<IpAddr>>();
    let look_up = move || {
        // Most hosts have no name in DNS.
        let found = names.iter().flat_map(|name| (name.as_str(), 0).to_socket_addrs());
        drop(sender.send(found.flatten().map(|address| address.ip()).collect()));
    };
    if let Err(error) = std::thread::Builder::new().spawn(look_up) {
        tracing::warn!(error = %chain(&error), "look up the names of the managers");
    }
    resolved.await.unwrap_or_default()
}

/// Tries each host on the default port, and on the ports of the known managers.
async fn try_hosts(channels: &Channels, hosts: Vec<IpAddr>) {
    let existing = channels.managers.borrow().addresses.clone();
    let existing: BTreeSet<SocketAddr> = existing.iter().filter_map(|text| text.parse().ok()).collect();
    let ports: BTreeSet<u16> = existing
        .iter()
        .map(SocketAddr::port)
        .chain([DEFAULT_PORT])
        .collect();
    let mut candidates = BTreeSet::new();
    for host in hosts.into_iter().filter(|host| !host.is_loopback()) {
        candidates.extend(ports.iter().map(|port| SocketAddr::new(host, *port)));
    }
    let mut tries = Vec::new();
    for candidate in candidates.difference(&existing) {
        tries.push(try_address(channels, candidate.to_string()));
    }
    join_all(tries).await;
}

async fn try_address(channels: &Channels, address: String) {
    match ping_manager(&channels.credentials, &address).await {
        // A manager that refuses this node counts as found. The session then shows the refusal in
        // `skep status`.
        Ok(()) | Err(PingError::Refused { .. }) => {
            tracing::info!(address, "found a manager at a new address");
            let manager = channels.manager.borrow().clone();
            add_manager(&channels.managers, manager.as_deref(), &address);
        }
        Err(error @ PingError::Unreachable { .. }) => {
            tracing::debug!(error = %chain(&error), "search for the managers")
        }
    }
}
