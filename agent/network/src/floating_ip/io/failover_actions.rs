//! Reacts at once when another node dies or this node takes over a floating IP: updates the kernel's maps and
//! sends ARP. Also decides whether this node may become the active node of an address. For that, the
//! interface needs a carrier, and the routing mesh must be open. Without a majority, the router must also have
//! responded recently.
//!
//! This code runs on the probe thread, so it must never block. Each map update is one system call, and the
//! raw socket drops packets that it cannot send. Errors are queued for the log of `address_reconciler.rs`,
//! and are dropped if the queue is full.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use skep_ebpf_loader::Liveness;
use skep_failover::io::clock::monotonic;
use skep_failover::{AddressProbe, LeaseStatus, Sink};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::firewall::core::docker_user::DockerUser;
use crate::floating_ip::LocalFloatingIps;
use crate::floating_ip::core::announce::{FIRST_REPEAT, announcement_delay, announcements};
use crate::floating_ip::core::placement::Interface;
use crate::floating_ip::io::address_probe::AddressProber;
use crate::floating_ip::io::provider::{Lease, Leases};
use crate::floating_ip::io::raw_socket::RawSocket;
use crate::floating_ip::io::router_check::LastReplies;

/// A router that has not replied for this long counts as unreachable. This time spans several ARP requests.
const ROUTER_TIMEOUT: Duration = Duration::from_millis(650);

/// Applies the failure detector's decisions on this node.
pub struct NodeSink {
    pub liveness: Liveness,
    pub socket: RawSocket,
    pub prober: AddressProber,
    pub local_floating_ips: watch::Receiver<Arc<LocalFloatingIps>>,
    pub routers: watch::Receiver<Arc<LastReplies>>,
    pub docker_user: watch::Receiver<DockerUser>,
    /// Error messages for the log.
    pub errors: mpsc::Sender<String>,
    /// The announcement progress of each address that is active on this node, by lease index.
    pub announced: BTreeMap<u32, AnnounceProgress>,
    /// Publishes this node's floating IP leases to `provider.rs`.
    pub leases: watch::Sender<Leases>,
    /// Nodes whose kernel no longer forwards packets.
    pub dead: BTreeSet<u32>,
}

/// Progress of a takeover's announcements.
#[derive(Debug, Clone, Copy)]
pub struct AnnounceProgress {
    since: Instant,
    count: usize,
}

impl Sink for NodeSink {
    fn mark(&mut self, node: u32, alive: bool) {
        if alive {
            self.dead.remove(&node);
        } else {
            self.dead.insert(node);
        }
        if let Err(error) = self.liveness.mark(node, alive) {
            self.report_error(format!("node {node} not marked: {error}"));
        }
    }

    fn silent(&mut self, node: u32) {
        self.dead.remove(&node);
        if let Err(error) = self.liveness.mark_agent_down(node) {
            self.report_error(format!("node {node} not marked as silent: {error}"));
        }
    }

    fn unreachable(&mut self, node: u32) {
        if let Err(error) = self.liveness.mark_unreachable(node) {
            self.report_error(format!("node {node} not marked as unreachable: {error}"));
        }
    }

    fn lease(&mut self, index: u32, status: &LeaseStatus, own_until_ns: Option<u64>) {
        let local_floating_ips = self.local_floating_ips.borrow().clone();
        let Some(placement) = local_floating_ips.placements.get(&index) else {
            // The floating IP has no placement, because the managers have removed it. The address reconciler
            // deletes its entry from the eBPF map.
            self.end_lease(index);
            self.announced.remove(&index);
            return;
        };
        match own_until_ns {
            Some(until_ns) => self.renew_lease(index, placement.address, until_ns),
            None => self.end_lease(index),
        }
        let written = if placement.awaits_provider(status, &self.dead) {
            self.liveness.set_in_transit(placement.address, own_until_ns)
        } else {
            self.liveness
                .set_active_node(placement.address, status.holder, own_until_ns)
        };
        if let Err(error) = written {
            self.report_error(format!(
                "cannot report the active node of {}: {error}",
                placement.address
            ));
        }
        let Some(interface) = &placement.interface else {
            return;
        };
        if own_until_ns.is_none() {
            self.announced.remove(&index);
            return;
        }
        let now = Instant::now();
        let progress = self
            .announced
            .entry(index)
            .or_insert(AnnounceProgress { since: now, count: 0 });
        if placement.allows_minority && announcement_delay(progress.count).is_none() {
            // Keep announcing, because neighbours may have learned the MAC of a minority's node, which then
            // yields without this node's knowledge.
            *progress = AnnounceProgress {
                since: now,
                count: FIRST_REPEAT,
            };
        }
        let previous_count = progress.count;
        // If several announcements are due, only one is sent.
        while announcement_delay(progress.count).is_some_and(|after| progress.since + after <= now) {
            progress.count += 1;
        }
        if progress.count != previous_count {
            self.announce(&local_floating_ips, interface, placement.address);
        }
    }

    fn may_hold(&mut self, index: u32, is_isolated: bool) -> bool {
        if self.docker_user.borrow().closes_mesh() {
            return false;
        }
        let local_floating_ips = self.local_floating_ips.borrow();
        let interface = local_floating_ips
            .placements
            .get(&index)
            .and_then(|placement| placement.interface.as_ref());
        let Some(interface) = interface.filter(|interface| interface.carrier) else {
            return false;
        };
        let Some(router) = interface.router.filter(|_| is_isolated) else {
            return true;
        };
        let replies = self.routers.borrow();
        let last_reply = replies.get(&(interface.index, router));
        last_reply.is_some_and(|at| at.elapsed() < ROUTER_TIMEOUT)
    }

    fn allows_minority(&self, index: u32) -> bool {
        let local_floating_ips = self.local_floating_ips.borrow();
        let placement = local_floating_ips.placements.get(&index);
        placement.is_some_and(|placement| placement.allows_minority)
    }

    fn probe_address(&mut self, index: u32) -> AddressProbe {
        let local_floating_ips = self.local_floating_ips.borrow().clone();
        let (result, problem) = self.prober.probe(&local_floating_ips, index);
        if let Some(problem) = problem {
            self.report_error(problem);
        }
        result
    }

    fn tick(&mut self) {
        self.prober.close_idle();
    }
}

impl NodeSink {
    fn renew_lease(&self, index: u32, address: IpAddr, until_ns: u64) {
        // `until_ns` is a time on the monotonic clock, and is converted to an `Instant`. `now` is read first,
        // so that a pause between the two clock readings can only shorten the lease.
        let now = Instant::now();
        let expires = match monotonic() {
            Ok(uptime) => now + Duration::from_nanos(until_ns).saturating_sub(uptime),
            Err(error) => return self.report_error(format!("cannot read the clock: {error}")),
        };
        self.leases.send_if_modified(|leases| {
            let old = leases.get(&index).copied();
            let acquired = old.map_or(now, |old| old.acquired);
            leases.insert(
                index,
                Lease {
                    address,
                    acquired,
                    expires,
                },
            );
            // Notify the channel's receivers only if this node had no valid lease before this renewal. While
            // a lease is valid, no receiver waits for its renewal.
            old.is_none_or(|old| old.expires <= Instant::now())
        });
    }

    fn end_lease(&self, index: u32) {
        self.leases
            .send_if_modified(|leases| leases.remove(&index).is_some());
    }

    fn announce(&self, local_floating_ips: &LocalFloatingIps, interface: &Interface, address: IpAddr) {
        let Some(device) = local_floating_ips.devices.get(&interface.index) else {
            return self.report_error(format!(
                "{address} not announced: interface {} is gone",
                interface.name
            ));
        };
        for frame in announcements(interface.mac, address) {
            if let Err(error) = self.socket.send(device, &frame) {
                self.report_error(format!("{address} not announced: {error}"));
            }
        }
    }

    fn report_error(&self, text: String) {
        // If the queue is full, drop this error. The queued errors are enough to show the problem.
        drop(self.errors.try_send(text));
    }
}
