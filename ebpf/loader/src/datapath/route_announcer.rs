//! Announces this node's *displaced* flows: those whose hash now selects another node. Other nodes store the
//! announcements as flow routes. Also removes expired routes. `core/flow_routes.rs` has the rules.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use skep_ebpf_common::{
    Address, Announcement, ETHERTYPE_ROUTES, MARK_GONE, MAX_ANNOUNCEMENTS, MESH_FORWARD, MeshHeader,
    PublishedKey, PublishedValue, ROUTE_BUCKETS, RouteKey, RouteValue, TaskValue, maps,
};

use super::{Datapath, DatapathError, FlowTables};
use crate::core::flow_routes::{ROUTE_TTL_S, Service, is_expired, route_key};
use crate::io::packet_socket::PacketSocket;
use crate::io::raw_map::{RawMap, bytes};

/// Frames are sent in bursts of this size, so that they do not overflow the queues on their path.
const BURST_SIZE: usize = 64;
const BURST_INTERVAL: Duration = Duration::from_millis(1);
/// An empty table of routes is read only at every nth recount, because a read visits all its hash buckets.
/// These reads find the uncounted routes that the previous programs have stored during an upgrade.
const EMPTY_RECOUNTS: u32 = 30;

/// Announces and expires flow routes. It has its own map handles, so it can run concurrently with
/// [`Datapath::sync`]. All methods block.
#[derive(Debug)]
pub struct FlowRoutes {
    node: u32,
    opened_at: Duration,
    flows: FlowTables,
    pins: PathBuf,
    marks: RawMap<u32, u32>,
    routes: RawMap<RouteKey, RouteValue>,
    counts: RawMap<u32, u32>,
    /// The number of recounts until the table of routes is read again. 0 unless the table is empty.
    empty_recounts_left: AtomicU32,
    socket: PacketSocket,
}

/// The published ports. Their maps are opened for each round, because they may have grown.
struct Ports {
    published: RawMap<PublishedKey, PublishedValue>,
    tasks: RawMap<u32, TaskValue>,
}

impl Ports {
    /// Looks up the flow's published port. Also returns 1 if the port is on a dedicated floating IP, or else
    /// 0 (see `RouteKey::dedicated`).
    fn find(&self, key: RouteKey) -> Result<Option<(PublishedValue, u8)>, DatapathError> {
        for dedicated in [1, 0] {
            if let Some(port) = self.published.get(&RouteKey { dedicated, ..key }.port())? {
                return Ok(Some((port, dedicated)));
            }
        }
        Ok(None)
    }
}

impl Datapath {
    /// Opens the handles for flow routes.
    ///
    /// # Errors
    /// When a pinned map or the socket cannot be opened.
    pub fn flow_routes(&self) -> Result<FlowRoutes, DatapathError> {
        Ok(FlowRoutes {
            node: self.config.node_index,
            opened_at: Self::now()?,
            flows: self.flow_tables()?,
            pins: self.pins.clone(),
            marks: RawMap::open(&self.pins, maps::NODE_LIVENESS)?,
            routes: RawMap::open(&self.pins, maps::ROUTES)?,
            counts: RawMap::open(&self.pins, maps::ROUTE_COUNTS)?,
            empty_recounts_left: AtomicU32::new(0),
            socket: PacketSocket::open(self.config.host_peer_ifindex).map_err(DatapathError::Announce)?,
        })
    }
}

impl FlowRoutes {
    /// The max time between two calls of [`Self::announce`]. Announcements are not acknowledged, so they must
    /// be repeated.
    pub const INTERVAL: Duration = Duration::from_secs(10);

    /// Announces all displaced flows, and returns the number of announcements. Call it soon after a sync that
    /// has changed a port.
    ///
    /// # Errors
    /// When a map cannot be read, or a frame cannot be sent. The other frames are still sent.
    pub fn announce(&self) -> Result<usize, DatapathError> {
        let ports = Ports {
            published: RawMap::open(&self.pins, maps::PUBLISHED)?,
            tasks: RawMap::open(&self.pins, maps::TASKS)?,
        };
        // Only a port with several tasks can have displaced flows. The flow tables are much larger.
        let mut has_choice = false;
        ports.published.walk(|_, port| has_choice |= port.tasks > 1)?;
        if !has_choice {
            return Ok(0);
        }
        let mut by_node = BTreeMap::new();
        let mut services = BTreeMap::new();
        for flows in self.flows_by_port()?.into_values() {
            self.plan(&ports, &flows, &mut services, &mut by_node)?;
        }
        let mut result = Ok(by_node.values().map(Vec::len).sum());
        let mut sent = 0_usize;
        for (&node, announcements) in &by_node {
            if self.mark(node)? == MARK_GONE {
                continue;
            }
            for chunk in announcements.chunks(MAX_ANNOUNCEMENTS) {
                if let Err(error) = self.socket.send(&frame(node, chunk)) {
                    result = Err(DatapathError::Announce(error));
                }
                sent += 1;
                if sent.is_multiple_of(BURST_SIZE) {
                    std::thread::sleep(BURST_INTERVAL);
                }
            }
        }
        result
    }

    /// The active flows with their tasks' addresses, grouped by the dialed address and port.
    fn flows_by_port(&self) -> Result<BTreeMap<PublishedKey, Vec<(RouteKey, Address)>>, DatapathError> {
        let mut flows: BTreeMap<_, Vec<_>> = BTreeMap::new();
        // Read the established table last. Active flows move in that direction, so a flow
        // that moves during the scan is not missed.
        for table in self.flows.others().chain([&self.flows.established]) {
            table.walk(|key, value| {
                if let Some(route) = route_key(&key, &value) {
                    let port = RouteKey {
                        dedicated: 1,
                        ..route
                    }
                    .port();
                    flows.entry(port).or_default().push((route, key.server));
                }
            })?;
        }
        Ok(flows)
    }

    /// Adds the announcements for the flows of one port to `by_node`. `services` caches the task lists by
    /// their first slot.
    fn plan(
        &self,
        ports: &Ports,
        flows: &[(RouteKey, Address)],
        services: &mut BTreeMap<u32, Service>,
        by_node: &mut BTreeMap<u32, Vec<Announcement>>,
    ) -> Result<(), DatapathError> {
        let Some((port, dedicated)) = ports.find(flows[0].0)?.filter(|(port, _)| port.tasks > 1) else {
            return Ok(());
        };
        let service = match services.entry(port.tasks_base) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let slots = port.tasks_base..port.tasks_base + port.tasks;
                let tasks = slots.filter_map(|slot| ports.tasks.get(&slot).transpose());
                entry.insert(Service::new(self.node, &tasks.collect::<Result<Vec<_>, _>>()?))
            }
        };
        for &(key, task) in flows {
            for (node, announcement) in service.announcements(&port, RouteKey { dedicated, ..key }, task) {
                by_node.entry(node).or_default().push(announcement);
            }
        }
        Ok(())
    }

    fn mark(&self, node: u32) -> Result<u32, DatapathError> {
        Ok(self.marks.get(&node)?.unwrap_or(0))
    }

    /// Counts each node's routes again, so that removed routes no longer use its quota.
    ///
    /// # Errors
    /// When a map cannot be read or written.
    pub fn recount(&self) -> Result<(), DatapathError> {
        // For each bucket, the count before the walk and the number of routes that the walk has found.
        let mut buckets: BTreeMap<u32, (u32, u32)> = BTreeMap::new();
        self.counts.walk(|bucket, count| {
            if count != 0 {
                buckets.insert(bucket, (count, 0));
            }
        })?;
        // The programs count each new route, so an empty table stays empty while all counts are 0.
        let left = self.empty_recounts_left.swap(0, Ordering::Relaxed);
        if buckets.is_empty() && left > 1 {
            self.empty_recounts_left.store(left - 1, Ordering::Relaxed);
            return Ok(());
        }
        self.routes
            .walk(|_, route| buckets.entry(route.node % ROUTE_BUCKETS).or_default().1 += 1)?;
        if buckets.is_empty() {
            self.empty_recounts_left.store(EMPTY_RECOUNTS, Ordering::Relaxed);
        }
        for (bucket, (before, found)) in buckets {
            // The walk may have missed the routes that were added meanwhile.
            let added = self.counts.get(&bucket)?.unwrap_or(0).saturating_sub(before);
            self.counts.set(&bucket, &(found + added))?;
        }
        Ok(())
    }

    /// Removes the routes that are no longer announced, and returns their number. `now` is [`Datapath::now`].
    /// Does nothing if the last [`Self::recount`] has found no routes.
    ///
    /// # Errors
    /// When a map cannot be read or written.
    pub fn expire(&self, now: Duration) -> Result<usize, DatapathError> {
        if self.empty_recounts_left.load(Ordering::Relaxed) > 0 {
            return Ok(0);
        }
        // Let no route expire right after this agent has started. Routes must be kept while their node's
        // agent is down, and this agent does not yet know which agents are down.
        if now < self.opened_at + Duration::from_secs(ROUTE_TTL_S.into()) {
            return Ok(0);
        }
        let now_s = now.as_secs() as u32;
        let mut old: Vec<RouteKey> = Vec::new();
        self.routes.walk(|key, route| {
            if is_expired(&route, 0, now_s) {
                old.push(key);
            }
        })?;
        let mut removed = 0;
        for key in &old {
            if let Some(route) = self.routes.get(key)?
                && is_expired(&route, self.mark(route.node)?, now_s)
            {
                removed += usize::from(self.routes.remove(key)?);
            }
        }
        Ok(removed)
    }
}

fn frame(node: u32, announcements: &[Announcement]) -> Vec<u8> {
    let (destination, source) = MeshHeader::new(MESH_FORWARD, node).macs();
    let mut frame = [&destination[..], &source, &ETHERTYPE_ROUTES.to_be_bytes()].concat();
    for announcement in announcements {
        frame.extend_from_slice(bytes(announcement));
    }
    frame
}
