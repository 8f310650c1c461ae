//! Loads the eBPF programs, writes the tables to their maps, and turns the loader's report into problems.
//! Messages such as "published port ... is not up to date on this node" come from here.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_ebpf_loader::{
    Datapath, DatapathConfig, DatapathError, FlowRoutes, Protocol, SocketProblem, SyncReport, Tables,
    max_flows,
};
use skep_failover::DEFAULT_PORT as PROBE_PORT;
use skep_host::core::address::DEFAULT_PORT as CONTROL_PORT;
use skep_host::error_format::chain;
use tokio::sync::watch;
use tokio::task::block_in_place;

use crate::core::constants::{MESH_ADDRESS, MESH_VNI, MESH_VNI_FORWARDED, RESOLVER};
use crate::core::endpoint::Endpoints;
use crate::core::ports::{Port, group_by_cause};
use crate::core::problems::{Affected, Problem, Problems};
use crate::datapath::io::older_connections::OlderConnections;
use crate::datapath::io::queries::Query;
use crate::io::udp_diag;
use crate::links::io::netlink::Links;
use crate::links::io::node_links::NodeLinks;
use crate::policy::io::dns_observer::DnsObserver;
use crate::{NetworkConfig, NetworkError};

/// After a sync that had nothing to do, this many syncs with the same inputs are skipped. A sync compares all
/// tables. With the same inputs, it only retries a failed clean-up after an upgrade.
const MAX_SKIPS: u32 = 11;

/// The loaded programs and their maps. All methods need a multi-threaded runtime.
pub struct DataPlane {
    datapath: Datapath,
    /// The interfaces for which the programs were loaded.
    links: NodeLinks,
    skips_left: u32,
    /// Triggers `mesh/io/flow_announcer.rs`, which announces the open flows whose task the load balancer
    /// would no longer choose.
    routes: watch::Sender<Arc<FlowRoutes>>,
    /// The nodes' liveness at the last sync.
    alive: BTreeMap<u32, bool>,
    older_connections: OlderConnections,
    dns_observer: Arc<DnsObserver>,
    /// The VXLAN port, until [`Self::disconnect_older_sockets`] has handled it.
    unchecked_port: Option<u16>,
}

impl DataPlane {
    /// # Errors
    /// When the kernel refuses the programs or their maps.
    pub fn open(config: &NetworkConfig, links: NodeLinks) -> Result<Self, DatapathError> {
        let datapath = load(config, links)?;
        Ok(Self {
            routes: watch::Sender::new(Arc::new(datapath.flow_routes()?)),
            dns_observer: Arc::new(DnsObserver::new(datapath.resolved_addresses()?)),
            datapath,
            links,
            skips_left: 0,
            alive: BTreeMap::new(),
            older_connections: OlderConnections::default(),
            unchecked_port: Some(config.data_path_port),
        })
    }

    pub fn datapath(&mut self) -> &mut Datapath {
        &mut self.datapath
    }

    pub fn dns_observer(&self) -> Arc<DnsObserver> {
        Arc::clone(&self.dns_observer)
    }

    /// Returns a channel that changes whenever open flows may have been displaced.
    pub fn flow_routes(&self) -> watch::Receiver<Arc<FlowRoutes>> {
        self.routes.subscribe()
    }

    /// Loads the programs again if the node's interfaces were re-created, and returns whether it did.
    ///
    /// # Errors
    /// When the kernel refuses the programs. The old programs' maps can still be updated.
    pub fn follow_links(&mut self, config: &NetworkConfig, links: NodeLinks) -> Result<bool, DatapathError> {
        if links == self.links {
            return Ok(false);
        }
        tracing::warn!("the node's interfaces were made anew; the data plane is attached again");
        self.datapath = load(config, links)?;
        self.routes.send_replace(Arc::new(self.datapath.flow_routes()?));
        self.links = links;
        self.unchecked_port = Some(config.data_path_port);
        Ok(true)
    }

    /// Finds the programs that are no longer attached, so that the next [`Self::sync`] attaches them again.
    pub fn verify_attachments(&mut self, problems: &mut Problems) {
        let verified = block_in_place(|| self.datapath.verify_attachments());
        if !matches!(verified, Ok(0)) {
            self.invalidate();
        }
        problems.extend(verified.err().map(|error| error.to_string()));
    }

    /// Records that an input of [`Self::sync`] may have changed.
    pub fn invalidate(&mut self) {
        self.skips_left = 0;
    }

    /// Writes `tables` to the maps, and attaches the programs. Call [`Self::invalidate`] first, unless the
    /// inputs are unchanged.
    ///
    /// # Errors
    /// When a map cannot be written, or a container's interface gets no program.
    pub async fn sync(
        &mut self,
        tables: &Tables,
        alive: &BTreeMap<u32, bool>,
        links: &Links,
        problems: &mut Problems,
    ) -> Result<(), NetworkError> {
        if self.skips_left > 0 {
            self.skips_left -= 1;
            return Ok(());
        }
        if let Err(error) = block_in_place(|| self.dns_observer.prepare_for(&tables.policy)) {
            problems.push(format!(
                "cannot allow the addresses that services resolved before their egress rules: {error}"
            ));
        }
        let synced = block_in_place(|| self.datapath.sync(tables));
        // A failed sync may still have changed the rows, for example if only the IPv6 programs failed.
        let report = synced.inspect_err(|_| self.routes.send_modify(|_| {}))?;
        if report == SyncReport::default() {
            self.skips_left = MAX_SKIPS;
        }
        // When a dead node returns, the load balancer chooses its tasks again. Open flows that went to other
        // tasks meanwhile would be misrouted, so the other nodes must be told where they are.
        let has_liveness_changed = std::mem::replace(&mut self.alive, alive.clone()) != *alive;
        self.routes
            .send_if_modified(|_| report.rows_changed || has_liveness_changed);
        problems.extend(refused_ports(&report.refused));
        problems.extend(report.sockets.iter().map(ToString::to_string));
        self.disconnect_older_sockets(&report.sockets);
        handle_attach_failures(report.failed, tables, links, problems).await
    }

    /// The socket hooks close the VXLAN port to unprivileged users, but a socket that is already connected
    /// sends without passing a hook. So such sockets are disconnected once the hooks are attached.
    fn disconnect_older_sockets(&mut self, problems: &[SocketProblem]) {
        let lacks_hooks = problems
            .iter()
            .any(|problem| matches!(problem, SocketProblem::NoLocalAccess(_)));
        if !lacks_hooks
            && let Some(port) = self.unchecked_port.take()
            && let Err(error) = block_in_place(|| udp_diag::disconnect_unprivileged(port))
        {
            tracing::warn!(
                port,
                error = %chain(&error),
                "cannot disconnect unprivileged sockets from the VXLAN port; this needs CONFIG_INET_UDP_DIAG and CONFIG_INET_DIAG_DESTROY"
            );
        }
    }

    /// Adds flows for the connections that are older than their container's first rule. Call it after
    /// [`Self::sync`].
    pub fn track_older_connections(&mut self, locals: &Endpoints, problems: &mut Problems) {
        block_in_place(|| self.older_connections.sync(&mut self.datapath, locals, problems));
    }

    pub fn respond(&mut self, query: Query) {
        // A send fails only if the requester has given up waiting.
        match query {
            Query::Drops(reply) => drop(reply.send(self.datapath.drops())),
            Query::Violations(reply) => drop(reply.send(self.datapath.violations())),
            Query::Watch(reply) => drop(reply.send(block_in_place(|| self.datapath.watch()))),
        }
    }

    /// See [`Datapath::close`].
    pub fn close(self, remove: bool) -> Result<(), DatapathError> {
        block_in_place(|| self.datapath.close(remove))
    }
}

/// Reports the ports that the loader has refused, each with a reason. The loader does not name the protocol.
fn refused_ports(refused: &[(u16, String)]) -> Vec<Problem> {
    let problems = group_by_cause(refused.iter().cloned()).map(|(ports, reason)| {
        let text = format!("published port {ports} is not up to date on this node: {reason}");
        let with_reason = refused.iter().filter(|(_, other)| *other == reason);
        let affected = with_reason.flat_map(|&(number, _)| {
            [Protocol::Tcp, Protocol::Udp].map(|protocol| Affected::Port(Port { protocol, number }))
        });
        Problem::from(text).affecting(affected)
    });
    problems.collect()
}

/// Handles the interfaces to which a program could not be attached. Returns an error for a container's
/// interface, because the container must not start. Only adds to `problems` for an uplink. Ignores an
/// interface that no longer exists.
async fn handle_attach_failures(
    failed: Vec<(u32, String)>,
    tables: &Tables,
    links: &Links,
    problems: &mut Problems,
) -> Result<(), NetworkError> {
    if failed.is_empty() {
        return Ok(());
    }
    let snapshot = links.snapshot().await?;
    let mut result = Ok(());
    for (ifindex, reason) in failed {
        let Some(link) = snapshot.by_index(ifindex) else {
            continue;
        };
        let name = link.name.clone();
        let mut locals = tables.endpoints.iter().filter_map(|endpoint| endpoint.local);
        if locals.any(|local| local.ifindex == ifindex) {
            result = result.and(Err(NetworkError::NotAttached { name, reason }));
        } else {
            let text = format!("published ports do not work on interface {name}: {reason}");
            problems.push(Problem::from(text).affecting([Affected::AllPorts]));
        }
    }
    result
}

fn load(config: &NetworkConfig, links: NodeLinks) -> Result<Datapath, DatapathError> {
    let settings = DatapathConfig {
        pin_dir: config.pin_dir.clone(),
        vxlan_ifindex: links.vxlan,
        tunnel_ifindex: links.tunnel,
        host_ifindex: links.host_peer,
        host_peer_ifindex: links.host,
        node_index: config.self_index,
        mesh_vni: MESH_VNI,
        mesh_vni_forwarded: MESH_VNI_FORWARDED,
        resolver: RESOLVER,
        mesh_address: MESH_ADDRESS,
        control_port: CONTROL_PORT,
        probe_port: PROBE_PORT,
        data_path_port: config.data_path_port,
        max_flows: config.max_connections.unwrap_or_else(|| max_flows(config.memory)),
    };
    block_in_place(|| Datapath::open(settings, config.hook))
}
