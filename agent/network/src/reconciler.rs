//! Keeps this node's published ports, DNS, firewall and MTU up to date, and retries after errors. Problems in
//! `skep status` such as "published port ... does not work on this node" come from here.
//! `core/datapath_tables.rs` decides which tasks get connections.
//!
//! The network reconciler owns the data plane. It reads the desired state, node liveness, the ended tasks,
//! the driver's endpoints and the node's interfaces. It updates the eBPF maps, the firewall, the port
//! reservations, the DNS table and the probes' peer list. Any change triggers one full update. A failed
//! update is retried at the next tick. Liveness does not wait for an update, because the probes write it to
//! the kernel at once: see [`crate::floating_ip::io::failover_actions`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use skep_common::watch_channel::publish;
use skep_ebpf_loader::{
    Datapath, DatapathConfig, DropReason, FlowRoutes, FlowTables, GwbridgeEntry, ViolationKey, Watch,
    max_flows,
};
use skep_failover::{DEFAULT_PORT, Lease, Peer, ProbeSpec};
use skep_host::core::address::DEFAULT_PORT as CONTROL_PORT;
use skep_host::error_format::chain;
use skep_model::{Address, Assignments};
use skep_orchestrator::network::dns_zones::ZoneServerStatus;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::block_in_place;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use crate::container_dns::Resolvers;
use crate::core::bridges::missing_aliases;
use crate::core::constants::{MESH_ADDRESS, MESH_VNI, MESH_VNI_FORWARDED, RESOLVER};
use crate::core::datapath_tables::{self, Inputs};
use crate::core::deny_list::{DenyRules, DenyTable};
use crate::core::driver_records::{Bridges, ConnectedEndpoint};
use crate::core::firewall::{FirewallInputs, dedicated_ports, script};
use crate::core::floating_ips::{Placements, placements};
use crate::core::links::{Snapshot, are_node_links_intact, overlay_mtu};
use crate::core::probe_keys::probe_keys;
use crate::core::problems::{self, Problem, Problems};
use crate::core::published_ports::{Port, group_by_cause, protocol_name, published_ports};
use crate::core::uplinks::{other_addresses, primary_addresses, reported_addresses, source_address, uplinks};
use crate::core::{allow_lists, dns_records, peer_addresses, port_forwarding, source_ports};
use crate::deny_list::DenyListWriter;
use crate::driver::{ApplyRequest, Driver};
use crate::egress_ipv6::EgressIpv6;
use crate::firewall_watcher::FirewallStatus;
use crate::floating_ip::LocalIngress;
use crate::floating_ip::io::raw_socket;
use crate::gateway::core::config::build_config;
use crate::gateway::core::input::GatewayInput;
use crate::ingress_ipv6::IngressIpv6;
use crate::io::links::NodeLinks;
use crate::io::namespace::Namespace;
use crate::io::port_forwarding_file::PortForwardingFile;
use crate::io::port_reservation::PortGuards;
use crate::io::{nft, resolv_conf, sysctl};
use crate::teardown::remove_host_objects;
use crate::tunnel::State;
use crate::{DesiredNetworkState, NetworkConfig, NetworkError, external_dns, flow_cleanup, flow_routes};

/// How often the network is updated even if nothing is known to have changed. These updates retry failed
/// steps, and detect changes that cause no event.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum delay between an interface change and the next update. Such changes come in bursts, mostly
/// from Skep itself.
const LINK_DEBOUNCE: Duration = Duration::from_millis(100);
/// After an interface change, the next update waits this multiple of the last update's duration, because an
/// update is slow on a node with hundreds of containers.
const LINK_DEBOUNCE_FACTOR: u32 = 10;

#[derive(Debug)]
pub enum ReconcilerRequest {
    ZoneListeners(oneshot::Sender<ZoneServerStatus>),
    Drops(oneshot::Sender<Result<Vec<(DropReason, u64)>, NetworkError>>),
    Violations(oneshot::Sender<Result<BTreeMap<ViolationKey, u64>, NetworkError>>),
    /// Makes the eBPF programs report packets for `skep flows`.
    Watch(oneshot::Sender<Result<Watch, NetworkError>>),
    Stop {
        remove: bool,
        reply: oneshot::Sender<Vec<NetworkError>>,
    },
}

pub struct Sources {
    pub desired: watch::Receiver<DesiredNetworkState>,
    pub alive: watch::Receiver<Arc<BTreeMap<u32, bool>>>,
    /// Nodes that are marked as dead, but whose kernel still responds.
    pub silent: watch::Receiver<Arc<BTreeSet<u32>>>,
    /// Hashes of the tasks that each node reports as ended, by node index.
    pub withdrawn: watch::Receiver<Arc<BTreeMap<u32, BTreeSet<u64>>>>,
    /// The problems reported by the task that manages floating IPs.
    pub ingress_problems: watch::Receiver<Vec<String>>,
    pub tunnel: watch::Receiver<State>,
    pub locals: watch::Receiver<Arc<BTreeMap<String, ConnectedEndpoint>>>,
    pub link_changes: watch::Receiver<u64>,
    pub firewall_status: watch::Receiver<FirewallStatus>,
    pub apply_requests: mpsc::Receiver<ApplyRequest>,
    pub requests: mpsc::Receiver<ReconcilerRequest>,
}

pub struct Sinks {
    pub applied: watch::Sender<u64>,
    pub problems: watch::Sender<Vec<Problem>>,
    /// The reason why this node's containers cannot reach containers on other nodes; empty if there is no
    /// outage.
    pub outage: watch::Sender<String>,
    pub dns: watch::Sender<Arc<skep_dns::Table>>,
    /// The gateway's input; `None` if no gateway task runs on this node.
    pub gateway: watch::Sender<Option<Arc<GatewayInput>>>,
    /// The host's upstream name servers.
    pub name_servers: watch::Sender<Vec<SocketAddr>>,
    pub probe_input: watch::Sender<Arc<ProbeSpec>>,
    pub local_ingress: watch::Sender<Arc<LocalIngress>>,
    pub mtu: watch::Sender<u32>,
    /// See [`crate::Network::other_addresses`].
    pub other_addresses: watch::Sender<Option<Vec<Address>>>,
    /// The names of the host's bridges.
    pub bridges: watch::Sender<BTreeSet<String>>,
}

/// The receiving ends of some of the [`Sinks`]. Other tasks read from them.
#[derive(Debug)]
pub struct ReconcilerReports {
    pub applied: watch::Receiver<u64>,
    pub problems: watch::Receiver<Vec<Problem>>,
    pub outage: watch::Receiver<String>,
    pub local_ingress: watch::Receiver<Arc<LocalIngress>>,
    pub mtu: watch::Receiver<u32>,
    pub other_addresses: watch::Receiver<Option<Vec<Address>>>,
}

impl Sinks {
    pub fn new(mtu: u32, name_servers: Vec<SocketAddr>) -> (Sinks, ReconcilerReports) {
        let sinks = Sinks {
            applied: watch::Sender::new(0),
            problems: watch::Sender::default(),
            outage: watch::Sender::default(),
            dns: watch::Sender::default(),
            gateway: watch::Sender::default(),
            name_servers: watch::Sender::new(name_servers),
            probe_input: watch::Sender::default(),
            local_ingress: watch::Sender::default(),
            mtu: watch::Sender::new(mtu),
            other_addresses: watch::Sender::default(),
            bridges: watch::Sender::default(),
        };
        let reports = ReconcilerReports {
            applied: sinks.applied.subscribe(),
            problems: sinks.problems.subscribe(),
            outage: sinks.outage.subscribe(),
            local_ingress: sinks.local_ingress.subscribe(),
            mtu: sinks.mtu.subscribe(),
            other_addresses: sinks.other_addresses.subscribe(),
        };
        (sinks, reports)
    }
}

/// The owner of the node's data plane.
pub struct NetworkReconciler {
    pub config: NetworkConfig,
    /// The namespace of encrypted networks.
    pub namespace: Arc<Namespace>,
    pub driver: Driver,
    pub datapath: Datapath,
    pub flows: Arc<FlowTables>,
    /// The warning that the flow table is nearly full.
    pub flow_pressure: watch::Sender<Option<Problem>>,
    /// Triggers `flow_routes.rs`, which tells other nodes about open flows whose task the load balancer would
    /// no longer choose.
    pub routes: watch::Sender<Arc<FlowRoutes>>,
    pub routes_problem: watch::Sender<Option<Problem>>,
    /// The nodes' liveness at the last update.
    pub alive: Arc<BTreeMap<u32, bool>>,
    pub links: NodeLinks,
    pub sources: Sources,
    pub sinks: Sinks,
    pub port_guards: PortGuards,
    pub deny_list: DenyListWriter,
    pub ingress_ipv6: IngressIpv6,
    pub egress_ipv6: EgressIpv6,
    pub zones: external_dns::ZoneServer,
    pub resolvers: Resolvers,
    /// The script of the nftables table that is currently installed; empty if the table's state is unknown.
    pub firewall: String,
    /// The state of the underlay: an error if the last update found no interface with the data path address.
    pub underlay: Result<(), NetworkError>,
    /// Whether the network has been updated successfully at least once.
    pub has_synced: bool,
    /// Whether the next update also looks for changes that cause no event.
    pub full_check_due: bool,
}

impl NetworkReconciler {
    /// Runs until a stop request arrives or the `Network` is dropped. If the `desired` channel closes, its
    /// last state stays in force.
    pub async fn run(mut self) {
        let mut tick = interval(RESYNC_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut collector = std::pin::pin!(flow_cleanup::collect(
            self.flows.clone(),
            self.flow_pressure.clone()
        ));
        let announcer = flow_routes::maintain(self.routes.subscribe(), self.routes_problem.clone());
        let mut announcer = std::pin::pin!(announcer);
        let mut deny_table = std::pin::pin!(self.deny_list.maintain_table());
        let mut link_due = None;
        let mut link_pause = LINK_DEBOUNCE;
        let mut desired_open = true;
        // The ingress, firewall and tunnel tasks stop before this task. Each flag says whether one of them
        // still runs.
        let mut ingress_open = true;
        let mut firewall_open = true;
        let mut tunnel_open = true;
        let mut waiting: Vec<ApplyRequest> = Vec::new();
        loop {
            tokio::select! {
                changed = self.sources.desired.changed(), if desired_open => if changed.is_err() {
                    desired_open = false;
                    continue;
                },
                changed = self.sources.alive.changed() => if changed.is_err() { break },
                changed = self.sources.silent.changed() => if changed.is_err() { break },
                changed = self.sources.withdrawn.changed() => if changed.is_err() { break },
                changed = self.sources.ingress_problems.changed(), if ingress_open => ingress_open = changed.is_ok(),
                changed = self.sources.tunnel.changed(), if tunnel_open => tunnel_open = changed.is_ok(),
                changed = self.sources.locals.changed() => if changed.is_err() { break },
                changed = self.sources.link_changes.changed() => {
                    if changed.is_err() { break }
                    link_due.get_or_insert_with(|| Instant::now() + link_pause);
                    continue;
                }
                () = sleep_until(link_due.unwrap_or_else(Instant::now)), if link_due.is_some() => {}
                request = self.sources.apply_requests.recv() => match request {
                    Some(request) => waiting.push(request),
                    None => break,
                },
                command = self.sources.requests.recv() => match command {
                    Some(ReconcilerRequest::Stop { remove, reply }) => {
                        let errors = self.stop(remove).await;
                        if reply.send(errors).is_err() {
                            tracing::debug!("the caller of the network's stop request is gone");
                        }
                        return;
                    }
                    Some(command) => { self.handle_request(command); continue }
                    None => break,
                },
                changed = self.sources.firewall_status.changed(), if firewall_open => {
                    firewall_open = changed.is_ok();
                    if self.sources.firewall_status.borrow_and_update().is_table_missing {
                        self.firewall.clear();
                        self.zones.invalidate_rate_limits();
                    }
                }
                _ = tick.tick() => self.full_check_due = true,
                never = &mut collector => match never {},
                never = &mut announcer => match never {},
                never = &mut deny_table => match never {},
            }
            // All queued requests are collected, so that one update serves them all.
            while let Ok(request) = self.sources.apply_requests.try_recv() {
                waiting.push(request);
            }
            link_due = None;
            let started_at = Instant::now();
            let result = self.reconcile().await;
            link_pause = (started_at.elapsed() * LINK_DEBOUNCE_FACTOR).clamp(LINK_DEBOUNCE, RESYNC_INTERVAL);
            let reply = result.map_err(|error| error.to_string());
            for request in waiting.drain(..) {
                // The requester may have given up waiting.
                drop(request.send(reply.clone()));
            }
        }
    }

    /// Applies the current inputs to the node. Then publishes the problems found and, on success, the applied
    /// Raft index.
    async fn reconcile(&mut self) -> Result<(), NetworkError> {
        let started_at = Instant::now();
        let desired = self.sources.desired.borrow_and_update().clone();
        let mut problems = Problems::default();
        problems.extend(self.flow_pressure.borrow().clone());
        problems.extend(self.routes_problem.borrow().clone());
        let result = self.apply(&desired, &mut problems).await;
        if let Err(error) = &result {
            tracing::warn!(error = %chain(error), index = desired.index, "network pass failed");
            problems.push(error.to_string());
        }
        self.publish_outage(&result);
        publish(&self.sinks.problems, problems.sorted());
        tracing::debug!(index = desired.index, took = ?started_at.elapsed(), "network pass");
        // The index is published after the problems. A task that waits for the index therefore also sees the
        // problems of this update.
        if result.is_ok() {
            self.sinks.applied.send_replace(desired.index);
        }
        result
    }

    /// Reports an outage if the underlay interface is gone or no update has ever succeeded. Other failures
    /// leave the network working.
    fn publish_outage(&mut self, result: &Result<(), NetworkError>) {
        let error = match (&self.underlay, result) {
            (Err(error), _) => Some(error),
            (Ok(()), Err(error)) if !self.has_synced => Some(error),
            _ => None,
        };
        let outage = error.map(ToString::to_string).unwrap_or_default();
        self.has_synced |= result.is_ok();
        publish(&self.sinks.outage, outage);
    }

    async fn apply(
        &mut self,
        desired: &DesiredNetworkState,
        problems: &mut Problems,
    ) -> Result<(), NetworkError> {
        self.publish_ended_tasks(desired);
        self.read_name_servers(problems);
        self.sources.link_changes.mark_unchanged();
        let snapshot = self.driver.prune().await?;
        let locals = self.sources.locals.borrow_and_update().clone();
        let alive = self.sources.alive.borrow_and_update().clone();
        let silent = self.sources.silent.borrow_and_update().clone();
        let withdrawn = self.withdrawn_tasks(desired);
        self.sync_links(&snapshot, problems).await?;
        let source = source_address(&snapshot, self.config.data_path_address);
        let full = std::mem::take(&mut self.full_check_due);
        self.repair(&snapshot, &locals, source, full, problems).await;
        let ip_placements = self.sync_floating_ip_interfaces(&desired.assignments, &snapshot, problems);
        let bridges = self.driver.bridges().await;
        let ingress = ip_placements
            .values()
            .filter_map(|placement| Some(placement.interface.as_ref()?.index));
        let uplinks = uplinks(
            &snapshot,
            self.config.data_path_address,
            &ingress.collect(),
            &bridges.foreign,
        );
        let local_addresses = primary_addresses(&uplinks);
        let floating_ips = desired.assignments.floating_ips.values();
        let floating_ips: Vec<IpAddr> = floating_ips.map(|floating_ip| floating_ip.address.ip()).collect();
        let reported = reported_addresses(&uplinks, self.config.data_path_address, &floating_ips);
        publish(&self.sinks.other_addresses, Some(reported));
        let conflicts = self.driver.restore_ports(&snapshot).await;
        problems.extend(
            conflicts
                .into_iter()
                .map(|text| Problem::new(text, problems::PORT_REMEDY)),
        );
        let occupied_ports = self.reserve_ports(&desired.assignments, &local_addresses, problems);
        let mtu = *self.sinks.mtu.borrow();
        let tunnel = self.sources.tunnel.borrow_and_update().clone();
        problems.extend(tunnel.problem);
        let locals = self
            .ingress_ipv6
            .sync(
                &desired.assignments,
                &locals,
                self.driver.links(),
                &snapshot,
                problems,
            )
            .await;
        let egress = self
            .egress_ipv6
            .sync(self.driver.links(), &snapshot, &locals, full);
        if let Err(error) = egress.await {
            problems.push(format!("containers do not reach the outside by IPv6: {error}"));
        }
        let inputs = Inputs {
            assignments: &desired.assignments,
            alive: &alive,
            silent: &silent,
            locals: &locals,
            uplinks: &uplinks,
            occupied_ports: &occupied_ports,
            withdrawn: &withdrawn,
            floating_ip_interfaces: &ip_placements,
            tunnel_addresses: &tunnel.addresses,
            self_index: self.config.self_index,
            mtu,
        };
        let mut built = datapath_tables::build(&inputs);
        built.tables.other_addresses = other_addresses(&snapshot, &uplinks);
        built.tables.gwbridge = self.sync_gwbridge(&bridges, &snapshot, &locals, problems).await;
        problems.extend(built.problems);
        peer_addresses::add_nat_addresses(
            &mut built.tables,
            &desired.assignments,
            self.config.self_index,
            self.config.data_path_address,
        );
        let mut bans = DenyRules::new(&desired.assignments);
        match PortForwardingFile::new(&self.config.state_dir).load() {
            Ok(None) => {}
            Ok(Some(host)) => {
                problems.extend(port_forwarding::mesh::adapt(&mut built.tables.published, &host));
                // Exempt the migration's hosts from bans. Hosts that are still in Swarm masquerade the
                // clients that they forward, so a ban on such a host would block all of its clients.
                let hosts = host.table.hosts.iter().filter(|_| !bans.list.is_empty());
                bans.exempt
                    .extend(hosts.map(|host| ipnet::IpNet::from(IpAddr::V4(*host))));
            }
            Err(error) => problems.push(error.to_string()),
        }
        if let Err(error) = block_in_place(|| self.deny_list.sync_maps(&mut self.datapath, &bans)) {
            problems.push(format!("the deny list is not up to date on this node: {error}"));
        }
        publish(&self.deny_list.table, Some(DenyTable::new(&bans, &built.tables)));
        problems.extend(self.deny_list.problem.borrow().clone());
        let report = block_in_place(|| self.datapath.sync(&built.tables))?;
        // When a dead node returns, the load balancer chooses its tasks again. Flows that went to other tasks
        // meanwhile must then be announced.
        let liveness_changed = std::mem::replace(&mut self.alive, alive.clone()) != alive;
        self.routes
            .send_if_modified(|_| report.rows_changed || liveness_changed);
        problems.extend(
            group_by_cause(report.refused).map(|(port, reason)| {
                format!("published port {port} is not up to date on this node: {reason}")
            }),
        );
        problems.extend(report.sockets.iter().map(ToString::to_string));
        let mut failed = report.failed.into_iter();
        let attached = failed.try_for_each(|(ifindex, reason)| {
            self.handle_attach_failure(ifindex, reason, &locals, &snapshot, problems)
        });
        let visible = datapath_tables::effective_assignments(&inputs);
        let dns = Arc::new(dns_records::table(&visible, &namespaces(&locals)));
        self.sinks.dns.send_replace(dns.clone());
        self.resolvers.sync(&locals, &dns);
        problems.extend(self.resolvers.problems());
        let gateway_config = build_config(&visible, &locals);
        let gateway_input = gateway_config.map(|feed| Arc::new(GatewayInput::new(feed, &visible, &bans)));
        publish(&self.sinks.gateway, gateway_input);
        publish(&self.sinks.probe_input, probe_input(desired));
        let index = self.config.self_index;
        self.zones
            .sync(
                &desired.assignments,
                &alive,
                &silent,
                index,
                &local_addresses,
                problems,
            )
            .await;
        let firewall = script(&FirewallInputs {
            ports: &(&published_ports(&desired.assignments) - &occupied_ports),
            dedicated: dedicated_ports(&built.tables),
            locals: locals.values().collect(),
            gwbridge: built.tables.gwbridge.as_ref(),
            open_bridges: bridges.reachable(&snapshot, &uplinks),
            mesh_address: MESH_ADDRESS,
            node_address: source.unwrap_or(Ipv4Addr::LOCALHOST),
            node_index: self.config.self_index,
            data_path_port: self.config.data_path_port,
            public_address: peer_addresses::translated_address(
                &desired.assignments,
                self.config.data_path_address,
            ),
            extra_chains: allow_lists::chain(&built.tables) + &source_ports::chains(&built.tables),
        });
        self.sync_firewall(firewall, &locals, problems).await?;
        attached
    }

    /// Handles an interface to which the eBPF program could not be attached. For a container's interface,
    /// this returns an error, because the container must not start. For an uplink, this adds to `problems`.
    /// An interface that no longer exists is ignored.
    fn handle_attach_failure(
        &self,
        ifindex: u32,
        reason: String,
        locals: &BTreeMap<String, ConnectedEndpoint>,
        snapshot: &Snapshot,
        problems: &mut Problems,
    ) -> Result<(), NetworkError> {
        let Some(link) = snapshot.by_index(ifindex) else {
            return Ok(());
        };
        let name = link.name.clone();
        if locals.values().any(|local| local.ifindex == ifindex) {
            return Err(NetworkError::NotAttached { name, reason });
        }
        problems.push(format!(
            "published ports do not work on interface {name}: {reason}"
        ));
        Ok(())
    }

    /// Announces to other nodes which local tasks have ended. This is urgent, because the other nodes
    /// otherwise keep sending traffic to these tasks.
    fn publish_ended_tasks(&self, desired: &DesiredNetworkState) {
        self.sinks.probe_input.send_if_modified(|watched| {
            let is_new = watched.withdrawn != *desired.ended_tasks;
            if is_new {
                Arc::make_mut(watched).withdrawn = desired.ended_tasks.as_ref().clone();
            }
            is_new
        });
    }

    /// Reads the node's name servers again, because DHCP or a VPN may change them.
    fn read_name_servers(&self, problems: &mut Problems) {
        match resolv_conf::upstreams() {
            Ok(servers) => {
                publish(&self.sinks.name_servers, servers);
            }
            Err(error) => problems.push(format!("the node's name servers stay as they were: {error}")),
        }
    }

    /// The ended tasks of all nodes, by node index: the peers' reports, plus this node's own ended tasks.
    fn withdrawn_tasks(&mut self, desired: &DesiredNetworkState) -> BTreeMap<u32, BTreeSet<u64>> {
        let mut withdrawn = self.sources.withdrawn.borrow_and_update().as_ref().clone();
        withdrawn.insert(self.config.self_index, desired.ended_tasks.as_ref().clone());
        withdrawn
    }

    /// Finds the interface for each floating IP. This must happen before the probes are given the addresses'
    /// leases.
    fn sync_floating_ip_interfaces(
        &mut self,
        assignments: &Assignments,
        snapshot: &Snapshot,
        problems: &mut Problems,
    ) -> Placements {
        problems.extend(self.sources.ingress_problems.borrow_and_update().clone());
        let data_path_address = self.config.data_path_address;
        let self_index = self.config.self_index;
        let (ip_placements, errors) = placements(assignments, snapshot, data_path_address, self_index);
        problems.extend(errors);
        if self.sinks.local_ingress.borrow().placements != ip_placements {
            match raw_socket::devices() {
                Ok(devices) => {
                    let ip_placements = ip_placements.clone();
                    self.sinks.local_ingress.send_replace(Arc::new(LocalIngress {
                        placements: ip_placements,
                        devices,
                    }));
                }
                Err(error) => problems.push(format!("floating IPs: {error}")),
            }
        }
        ip_placements
    }

    /// Repairs Skep's own interfaces if necessary, and adjusts their MTU when the underlay's MTU changes.
    async fn sync_links(&mut self, snapshot: &Snapshot, problems: &mut Problems) -> Result<(), NetworkError> {
        let address = self.config.data_path_address;
        let Some(underlay) = snapshot.by_address(address) else {
            let error = NetworkError::NoSuchAddress(address);
            problems.push(Problem::new(error.to_string(), problems::ADDRESS_REMEDY));
            self.underlay = Err(error);
            return Ok(());
        };
        self.underlay = Ok(());
        let mtu = overlay_mtu(underlay.mtu, self.config.data_path_address);
        let NodeLinks {
            vxlan,
            tunnel,
            host,
            host_peer,
        } = self.links;
        if are_node_links_intact(snapshot, [vxlan, tunnel, host, host_peer], mtu, RESOLVER) {
            return Ok(());
        }
        let links = self
            .driver
            .links()
            .ensure_node_links(&self.namespace, self.config.data_path_port, mtu)
            .await?;
        publish(&self.sinks.mtu, mtu);
        if links != self.links {
            tracing::warn!("the node's interfaces were made anew; the data plane is attached again");
            let config = datapath_config(&self.config, links);
            let hook = self.config.hook;
            self.datapath = block_in_place(|| Datapath::open_at(config, hook))?;
            self.routes.send_replace(Arc::new(self.datapath.flow_routes()?));
            self.links = links;
            self.deny_list.maps = None;
        }
        Ok(())
    }

    /// Restores the routes, interface settings and attachments that the kernel or another program has
    /// removed.
    async fn repair(
        &mut self,
        snapshot: &Snapshot,
        locals: &BTreeMap<String, ConnectedEndpoint>,
        source: Option<Ipv4Addr>,
        full: bool,
        problems: &mut Problems,
    ) {
        let links = self.driver.links();
        let mut errors = links
            .repair_endpoints(snapshot, &Vec::from_iter(locals.values()), full)
            .await;
        errors.extend(
            links
                .ensure_mesh_routes(snapshot, self.links.host, source)
                .await
                .err(),
        );
        problems.extend(errors.iter().map(ToString::to_string));
        if full && let Err(error) = block_in_place(|| self.datapath.verify_attachments()) {
            problems.push(error.to_string());
        }
    }

    /// Gives each local endpoint an address on `docker_gwbridge` (its *alias*), and routes these addresses to
    /// the data plane.
    async fn sync_gwbridge(
        &mut self,
        bridges: &Bridges,
        snapshot: &Snapshot,
        locals: &BTreeMap<String, ConnectedEndpoint>,
        problems: &mut Problems,
    ) -> Option<GwbridgeEntry> {
        publish(&self.sinks.bridges, snapshot.bridges.clone());
        let entry = bridges.gwbridge_entry(snapshot, locals);
        problems.extend(missing_aliases(entry.as_ref(), locals));
        self.driver.set_aliases(
            entry
                .as_ref()
                .map(|entry| entry.aliases.clone())
                .unwrap_or_default(),
        );
        let entry = entry?;
        let routed = self
            .driver
            .links()
            .route_aliases(entry.address, self.links.host)
            .await;
        problems.extend(routed.err().map(|error| error.to_string()));
        let loosened = sysctl::allow_asymmetric_routes(bridges.gwbridge_name());
        problems.extend(loosened.err().map(|error| error.to_string()));
        Some(entry)
    }

    /// Reserves the published ports, and returns those that another process has already bound.
    fn reserve_ports(
        &mut self,
        assignments: &Assignments,
        local_addresses: &[IpAddr],
        problems: &mut Problems,
    ) -> BTreeSet<Port> {
        let failed = self
            .port_guards
            .reserve(&published_ports(assignments), local_addresses);
        let causes = failed.iter();
        let causes = causes.map(|(port, error)| (port.number, (protocol_name(port.protocol), chain(error))));
        for (ports, (protocol, error)) in group_by_cause(causes) {
            let text = format!("published port {ports}/{protocol} does not work on this node: {error}");
            problems.push(Problem::new(text, problems::PORT_REMEDY));
        }
        failed.into_keys().collect()
    }

    async fn sync_firewall(
        &mut self,
        ruleset: String,
        locals: &BTreeMap<String, ConnectedEndpoint>,
        problems: &mut Problems,
    ) -> Result<(), NetworkError> {
        problems.extend(self.sources.firewall_status.borrow().problems.iter().cloned());
        if ruleset != self.firewall {
            self.firewall.clear();
            nft::apply(&ruleset).await?;
            self.firewall = ruleset;
        }
        if !locals.is_empty() && !sysctl::is_forwarding()? {
            problems.push(Problem::new(
                "net.ipv4.ip_forward is 0: containers do not reach the outside",
                problems::FORWARDING_REMEDY,
            ));
        }
        Ok(())
    }

    fn handle_request(&mut self, request: ReconcilerRequest) {
        let is_sent = match request {
            ReconcilerRequest::ZoneListeners(reply) => {
                reply.send(block_in_place(|| self.zones.listeners())).is_ok()
            }
            ReconcilerRequest::Drops(reply) => reply.send(self.datapath.drops().map_err(Into::into)).is_ok(),
            ReconcilerRequest::Violations(reply) => {
                reply.send(self.datapath.violations().map_err(Into::into)).is_ok()
            }
            ReconcilerRequest::Watch(reply) => {
                let watch = block_in_place(|| self.datapath.watch());
                reply.send(watch.map_err(Into::into)).is_ok()
            }
            ReconcilerRequest::Stop { .. } => true,
        };
        if !is_sent {
            tracing::debug!("a request to the network was cancelled");
        }
    }

    /// Closes the data plane. With `remove`, also removes Skep's kernel objects. Continues after errors and
    /// returns them.
    async fn stop(self, remove: bool) -> Vec<NetworkError> {
        let mut errors: Vec<NetworkError> = Vec::new();
        self.driver.set_data_plane(None);
        if remove {
            errors.extend(self.driver.disconnect_all().await.err().map(Into::into));
        }
        errors.extend(
            block_in_place(|| self.datapath.close(remove))
                .err()
                .map(Into::into),
        );
        if remove {
            errors.extend(remove_host_objects(&self.driver).await);
        }
        errors
    }
}

/// The data plane's settings that do not change while it runs.
pub fn datapath_config(config: &NetworkConfig, links: NodeLinks) -> DatapathConfig {
    DatapathConfig {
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
        probe_port: DEFAULT_PORT,
        data_path_port: config.data_path_port,
        max_flows: max_flows(config.memory),
    }
}

/// Network namespaces of the node's containers, by address.
fn namespaces(locals: &BTreeMap<String, ConnectedEndpoint>) -> BTreeMap<IpAddr, PathBuf> {
    let all = locals.values().flat_map(|local| {
        let namespace = &local.namespace;
        local.addresses().map(move |address| (address, namespace.clone()))
    });
    all.collect()
}

/// Collects the input of the liveness probes: signing keys, peers, floating IP leases and ended tasks.
fn probe_input(desired: &DesiredNetworkState) -> Arc<ProbeSpec> {
    let peers = desired.assignments.peers.values().filter_map(|peer| {
        Some(Peer {
            index: peer.index,
            address: (
                peer_addresses::peer_address(&desired.assignments, peer)?,
                DEFAULT_PORT,
            )
                .into(),
        })
    });
    let leases = desired
        .assignments
        .floating_ips
        .values()
        .map(|floating_ip| Lease {
            index: floating_ip.index,
            epoch: floating_ip.epoch,
            owners: floating_ip.owners.clone(),
            observers: floating_ip.observers.clone(),
        });
    Arc::new(ProbeSpec {
        keys: probe_keys(&desired.assignments),
        peers: peers.collect(),
        leases: leases.collect(),
        withdrawn: desired.ended_tasks.as_ref().clone(),
    })
}
