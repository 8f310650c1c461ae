//! The loop that keeps this node's published ports, DNS, firewall and MTU up to date, and retries after
//! errors. `reconciler/update.rs` has the steps of one update, and `reconciler/channels.rs` has the inputs
//! and outputs.
//!
//! The network reconciler owns the data plane. A change to any input triggers one full update. A failed
//! update is retried at the next tick. Liveness does not wait for an update, because the probes write it to
//! the kernel at once: see [`crate::floating_ip::io::failover_actions`].

mod channels;
mod update;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_common::watch_channel::publish;
use skep_ebpf_loader::{Datapath, FlowRoutes, FlowTables};
use skep_host::error_format::chain;
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

pub use self::channels::{ReconcilerReports, ReconcilerRequest, Sinks, Sources};
pub use self::update::datapath_config;
use crate::access::io::deny_list::DenyListWriter;
use crate::core::problems::{Problem, Problems};
use crate::dns::io::resolvers::Resolvers;
use crate::dns::io::zone_server;
use crate::driver::io::state::{ApplyRequest, Driver};
use crate::flows::io::cleanup;
use crate::io::namespace::Namespace;
use crate::links::io::node_links::NodeLinks;
use crate::mesh::io::flow_announcer;
use crate::mesh::io::ipv6::IngressIpv6;
use crate::mesh::io::port_reservation::PortGuards;
use crate::overlay::io::egress_ipv6::EgressIpv6;
use crate::teardown::remove_host_objects;
use crate::{NetworkConfig, NetworkError};

/// How often the network is updated even if nothing is known to have changed. These updates retry failed
/// steps, and detect changes that cause no event.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum delay between an interface change and the next update. Such changes come in bursts, mostly
/// from Skep itself.
const LINK_DEBOUNCE: Duration = Duration::from_millis(100);
/// After an interface change, the next update is delayed by the last update's duration times this factor. An
/// update is slow on a node with hundreds of containers.
const LINK_DEBOUNCE_FACTOR: u32 = 10;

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
    /// Triggers `mesh/io/flow_announcer.rs`, which announces the open flows whose task the load balancer would no
    /// longer choose.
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
    pub zones: zone_server::ZoneServer,
    pub resolvers: Resolvers,
    /// The script of the nftables table that is currently installed; empty if the table's state is unknown.
    pub firewall: String,
    /// The state of the underlay: an error if the last update found no interface with the data path address.
    pub underlay: Result<(), NetworkError>,
    /// Whether the network has been updated successfully at least once.
    pub has_synced: bool,
    /// Whether the next update also checks for changes that cause no event.
    pub full_check_due: bool,
}

impl NetworkReconciler {
    /// Runs until a stop request arrives or the `Network` is dropped. If the `desired` channel closes, its
    /// last state stays in force.
    pub async fn run(mut self) {
        let mut tick = interval(RESYNC_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let collector = cleanup::collect(self.flows.clone(), self.flow_pressure.clone());
        let mut collector = std::pin::pin!(collector);
        let announcer = flow_announcer::maintain(self.routes.subscribe(), self.routes_problem.clone());
        let mut announcer = std::pin::pin!(announcer);
        let mut deny_table = std::pin::pin!(self.deny_list.maintain_table());
        let mut link_due = None;
        let mut link_pause = LINK_DEBOUNCE;
        let mut desired_open = true;
        // At shutdown, the floating IP, firewall and tunnel tasks stop before this task. Each flag becomes
        // `false` when that task's channel closes.
        let mut floating_ip_open = true;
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
                changed = self.sources.floating_ip_problems.changed(), if floating_ip_open => {
                    floating_ip_open = changed.is_ok();
                }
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
                request = self.sources.requests.recv() => match request {
                    Some(ReconcilerRequest::Stop { remove, reply }) => {
                        let errors = self.stop(remove).await;
                        if reply.send(errors).is_err() {
                            tracing::debug!("the caller of the network's stop request is gone");
                        }
                        return;
                    }
                    Some(request) => { self.handle_request(request); continue }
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
        // Publish the applied Raft index only after the problems, so that a task that waits for the index
        // also sees the problems of this update.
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
        let closed = block_in_place(|| self.datapath.close(remove));
        errors.extend(closed.err().map(Into::into));
        if remove {
            errors.extend(remove_host_objects(&self.driver).await);
        }
        errors
    }
}
