//! The state that the reconciler owns. Reads the values of other tasks, serves their requests, and stops the
//! data plane. `steps.rs` has the work of the steps.

use std::ops::ControlFlow;
use std::sync::Arc;

use tokio::task::block_in_place;
use tokio::time::{Instant, sleep_until};

use crate::access::io::deny_list::{BanMaps, BanTable};
use crate::bridges::io::outage::Outage;
use crate::closures::io::file::Closures;
use crate::core::problems::{Affected, Problem, Problems};
use crate::datapath::io::maps::DataPlane;
use crate::dns::io::resolvers::Resolvers;
use crate::dns::io::zone_server::ZoneServer;
use crate::firewall::io::conntrack::Conntrack;
use crate::host_ports::io::ipv6_servers::Ipv6Servers;
use crate::io::nft_table::NftTable;
use crate::links::io::node_interfaces::NodeInterfaces;
use crate::mesh::io::ipv6::IngressIpv6;
use crate::mesh::io::port_reservation::PortGuards;
use crate::mesh::io::wrong_ports::WrongPorts;
use crate::overlay::io::egress_ipv6::EgressIpv6;
use crate::peers::core::health::NodeHealth;
use crate::reconciler::core::incremental::Incremental;
use crate::reconciler::core::order::Input;
use crate::reconciler::core::pacing::Pacing;
use crate::reconciler::core::step_run::{Inputs, StepResult, StepRun};
use crate::reconciler::io::channels::{ReconcilerRequest, Sinks, Sources, StopRequest};
use crate::reconciler::io::runner::{Runner, Steps};
use crate::reconciler::io::values::Values;
use crate::teardown::remove_host_objects;
use crate::{Driver, NetworkConfig, NetworkError};

/// The owner of the node's data plane.
pub struct NetworkReconciler {
    pub(super) config: NetworkConfig,
    pub(super) driver: Driver,
    pub(super) sources: Sources,
    pub(super) sinks: Sinks,
    pub(super) values: Values,
    pub(super) features: Features,
    pub(super) incremental: Incremental,
    /// The events since the last pass.
    events: Inputs,
    stop_request: Option<StopRequest>,
    pacing: Pacing,
    /// The origin of the times of `pacing`.
    started_at: Instant,
    /// Whether new assignments wait for the next pass.
    has_delayed_assignments: bool,
}

/// The state that each feature keeps between the runs of its steps.
pub struct Features {
    pub interfaces: NodeInterfaces,
    pub data_plane: DataPlane,
    pub port_guards: PortGuards,
    pub ingress_ipv6: IngressIpv6,
    pub wrong_ports: WrongPorts,
    pub egress_ipv6: EgressIpv6,
    pub gwbridge_outage: Outage,
    pub ipv6_servers: Ipv6Servers,
    pub ban_maps: BanMaps,
    pub ban_table: BanTable,
    pub resolvers: Resolvers,
    pub zones: ZoneServer,
    /// The table `skep`.
    pub firewall: NftTable,
    /// The last count of foreign changes to that table.
    pub table_changes: u64,
    /// Whether the table of `access/core/confined_bridges.rs` may exist.
    pub has_bridge_table: bool,
    pub conntrack: Conntrack,
    pub closures: Closures,
}

impl NetworkReconciler {
    pub fn new(
        config: NetworkConfig,
        driver: Driver,
        sources: Sources,
        sinks: Sinks,
        values: Values,
        features: Features,
    ) -> Self {
        Self {
            config,
            driver,
            sources,
            sinks,
            values,
            features,
            incremental: Incremental::default(),
            events: Inputs::new(),
            stop_request: None,
            pacing: Pacing::default(),
            started_at: Instant::now(),
            has_delayed_assignments: false,
        }
    }

    /// Runs until a stop request arrives or the `Network` is dropped.
    pub async fn run_until_stopped(mut self, runner: Runner) {
        runner.run(&mut self).await;
        if let Some(StopRequest { remove, reply }) = self.stop_request.take()
            && reply.send(self.stop(remove).await).is_err()
        {
            tracing::debug!("the caller of the network's stop request is gone");
        }
    }

    /// Closes the data plane. With `remove`, also removes Skep's kernel objects. Continues after errors and
    /// returns them.
    async fn stop(self, remove: bool) -> Vec<NetworkError> {
        let mut errors: Vec<NetworkError> = Vec::new();
        self.driver.set_data_plane(None);
        if remove {
            errors.extend(self.driver.disconnect_all().await.err().map(Into::into));
        } else {
            self.features.resolvers.hand_over();
        }
        errors.extend(self.features.data_plane.close(remove).err().map(Into::into));
        // An `nft` in the background must not create a table again after its removal.
        drop((self.features.firewall, self.features.zones));
        if remove {
            errors.extend(remove_host_objects(&self.driver).await);
        }
        errors
    }

    fn handle_request(&mut self, request: Option<ReconcilerRequest>) -> ControlFlow<()> {
        match request {
            Some(ReconcilerRequest::ZoneListeners(reply)) => {
                // The requester may have given up waiting.
                drop(reply.send(block_in_place(|| self.features.zones.listeners())));
                ControlFlow::Continue(())
            }
            Some(ReconcilerRequest::Confirm {
                may_bypass_input,
                reply,
            }) => {
                drop(reply.send(self.features.closures.confirm(may_bypass_input)));
                self.events.insert(Input::Confirmation);
                ControlFlow::Continue(())
            }
            Some(ReconcilerRequest::Stop(request)) => {
                self.stop_request = Some(request);
                ControlFlow::Break(())
            }
            None => ControlFlow::Break(()),
        }
    }
}

impl Steps for NetworkReconciler {
    async fn wait(&mut self) -> ControlFlow<()> {
        let next_pass = self.started_at + self.pacing.next_pass();
        loop {
            let sources = &mut self.sources;
            tokio::select! {
                Ok(()) = sources.desired.changed() => {
                    // Other nodes send traffic to ended tasks until they are told.
                    if sources.desired.borrow().ended_tasks == *self.values.ended_tasks.peek() && next_pass > Instant::now() {
                        self.has_delayed_assignments = true;
                        continue;
                    }
                }
                () = sleep_until(next_pass), if self.has_delayed_assignments => {}
                Ok(()) = sources.alive.changed() => {}
                Ok(()) = sources.silent.changed() => {}
                Ok(()) = sources.unreachable.changed() => {}
                Ok(()) = sources.withdrawn.changed() => {}
                Ok(()) = sources.tunnel.changed() => {}
                Ok(()) = sources.dsr.changed() => {}
                Ok(()) = sources.locals.changed() => {}
                Ok(()) = sources.floating_ip_problems.changed() => {}
                Ok(()) = sources.ban_table.changed() => self.events.extend([Input::BanTableEvent]),
                Ok(()) = sources.nft_ended.changed() => self.events.extend([Input::NftEvent]),
                () = sources.ipsec.changed() => self.events.extend([Input::IpsecEvent]),
                Ok(()) = sources.firewall.changed() => {
                    let status = sources.firewall.borrow_and_update();
                    let known = std::mem::replace(&mut self.features.table_changes, status.table_changes);
                    let is_lost = status.is_table_missing || status.table_changes != known;
                    self.events.extend(is_lost.then_some(Input::FirewallLoss));
                }
                Some(query) = sources.queries.recv() => {
                    self.features.data_plane.respond(query);
                    continue;
                }
                request = sources.requests.recv() => {
                    self.handle_request(request)?;
                    if self.events.is_empty() {
                        continue;
                    }
                }
            }
            return ControlFlow::Continue(());
        }
    }

    fn read_inputs(&mut self, changed: &mut Inputs) -> u64 {
        self.has_delayed_assignments = false;
        let Self { sources, values, .. } = self;
        changed.append(&mut self.events);
        let desired = sources.desired.borrow_and_update().clone();
        // Comparing the contents would cost as much as most steps.
        if !Arc::ptr_eq(values.assignments.peek(), &desired.assignments) {
            values.assignments.replace(desired.assignments, changed);
        }
        let mut health = NodeHealth {
            self_index: self.config.self_index,
            alive: sources.alive.borrow_and_update().as_ref().clone(),
            silent: sources.silent.borrow_and_update().as_ref().clone(),
            withdrawn: sources.withdrawn.borrow_and_update().as_ref().clone(),
            ..NodeHealth::default()
        };
        health.add_unreachable(&sources.unreachable.borrow_and_update());
        health
            .withdrawn
            .insert(health.self_index, desired.ended_tasks.as_ref().clone());
        values.health.set(health, changed);
        values.ended_tasks.set(desired.ended_tasks, changed);
        values.task_processes.set(desired.task_processes, changed);
        let tunnel_addresses = sources.tunnel.borrow_and_update().addresses.clone();
        values.tunnel_addresses.set(tunnel_addresses, changed);
        let is_dsr_allowed = sources.dsr.borrow_and_update().is_allowed;
        values.is_dsr_allowed.set(is_dsr_allowed, changed);
        let test_endpoint = sources.test_endpoint.borrow().clone();
        values.test_endpoint.set(test_endpoint, changed);
        // `wait` marks the status as seen, because it must not miss the loss of the table.
        let firewall = sources.firewall.borrow().clone();
        if let Some(docker_user) = firewall.docker_user {
            values.docker_user.set(docker_user, changed);
            values.ufw_rules.set(firewall.ufw, changed);
        }
        if *sources.locals.borrow_and_update() != *values.driver_endpoints.peek() {
            changed.insert(Input::DriverEvent);
        }
        desired.index
    }

    async fn run(&mut self, run: &mut StepRun) -> StepResult {
        let start = Instant::now();
        let result = self.run_step(run).await;
        self.pacing.add_work(start.elapsed(), self.started_at.elapsed());
        result
    }

    fn background_problems(&self) -> Problems {
        let sources = &self.sources;
        let mut problems = Problems::default();
        problems.extend(
            sources
                .flow_problems
                .iter()
                .filter_map(|problem| problem.borrow().clone()),
        );
        problems.extend(sources.floating_ip_problems.borrow().clone());
        let tunnel = sources.tunnel.borrow().problem.clone();
        problems.extend(tunnel.map(|text| Problem::from(text).affecting([Affected::Encryption])));
        problems.extend(sources.firewall.borrow().problems.clone());
        problems.extend(self.features.resolvers.problems());
        problems
    }

    fn outage(&self) -> Option<String> {
        self.features.interfaces.outage()
    }
}
