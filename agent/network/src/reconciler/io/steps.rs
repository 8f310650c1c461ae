//! Connects each step to its feature: reads the step's inputs, calls the feature, and writes the outputs.
//! `core/order.rs` declares the steps.

mod bridges;
mod firewall;
mod ufw;

use std::net::IpAddr;
use std::sync::Arc;

use skep_common::watch_channel::publish;

use crate::NetworkError;
use crate::access::core::deny_list::{DenyRules, DenyTable};
use crate::core::ports::published_ports;
use crate::core::problems::{Problem, port_advice};
use crate::datapath::core::tables;
use crate::datapath::io::task_devices;
use crate::dns::core::own_addresses;
use crate::dns::io::host_settings;
use crate::firewall::core::docker_user;
use crate::floating_ip::core::placement;
use crate::floating_ip::io::local_floating_ips;
use crate::gateway::core::config::{GatewayInput, build_config};
use crate::gateway::core::internal_networks;
use crate::ipsec::core::policies::{Selector, cover_a_peer};
use crate::ipsec::io::xfrm;
use crate::links::core::uplinks::{self, Uplinks};
use crate::mesh::core::entries::suspend_dsr;
use crate::overlay::core::entries::OverlayInputs;
use crate::peers::core::probes;
use crate::port_forwarding::core::mesh as forwarding;
use crate::port_forwarding::io::file::PortForwardingFile;
use crate::reconciler::core::incremental::patch_dns;
use crate::reconciler::core::order::{Input, Step};
use crate::reconciler::core::step_run::{StepError, StepResult, StepRun};
use crate::reconciler::io::node::NetworkReconciler;

impl NetworkReconciler {
    pub(super) async fn run_step(&mut self, run: &mut StepRun) -> StepResult {
        match run.spec.step {
            Step::EndedTasks => self.ended_tasks(run),
            Step::NameServers => self.name_servers(run)?,
            Step::Interfaces => self.interfaces(run).await?,
            Step::Links => self.links(run).await?,
            Step::Programs => self.programs(run)?,
            Step::Veths => self.veths(run).await,
            Step::MeshRoutes => self.mesh_routes(run).await?,
            Step::FloatingIps => self.floating_ips(run)?,
            Step::Uplinks => self.uplinks(run),
            Step::HostPorts => self.host_ports(run).await,
            Step::MeshPorts => self.mesh_ports(run),
            Step::MeshIpv6 => self.mesh_ipv6(run).await,
            Step::EgressIpv6 => self.egress_ipv6(run).await?,
            Step::Bridges => self.bridges(run).await?,
            Step::PolicyRouting => self.policy_routing(run).await?,
            Step::PortForwarding => self.port_forwarding(run)?,
            Step::Bans => self.bans(run)?,
            Step::Ipsec => self.ipsec(run)?,
            Step::Tables => self.tables(run),
            Step::BanTable => self.ban_table(run)?,
            Step::Maps => self.maps(run).await?,
            Step::Dns => self.dns(run),
            Step::Gateway => self.gateway(run),
            Step::Leases => self.leases(run),
            Step::Probes => self.probes(run),
            Step::TaskDevices => self.task_devices(run)?,
            Step::Zones => self.zones(run).await?,
            Step::Firewall => self.firewall(run).await?,
        }
        Ok(())
    }

    fn ended_tasks(&mut self, run: &StepRun) {
        let ended = self.values.ended_tasks.read(run).as_ref();
        self.sinks.probe_input.send_if_modified(|spec| {
            let is_new = spec.withdrawn != *ended;
            if is_new {
                Arc::make_mut(spec).withdrawn = ended.clone();
            }
            is_new
        });
    }

    /// Reads the node's name servers again, because DHCP or a VPN may change them.
    fn name_servers(&mut self, run: &mut StepRun) -> StepResult {
        publish(&self.sinks.name_servers, host_settings::upstreams()?);
        run.write(&mut self.values.stub_upstreams, host_settings::stub_upstreams()?);
        Ok(())
    }

    async fn interfaces(&mut self, run: &mut StepRun) -> StepResult {
        // Pruning comes first, because it removes the endpoints whose interface is gone.
        let snapshot = self.driver.prune().await;
        let endpoints = self.sources.locals.borrow_and_update().clone();
        run.write(&mut self.values.driver_endpoints, endpoints);
        let followed = self.driver.follow_dockerd().await;
        let owners = self.driver.bridges().await;
        run.write(&mut self.values.bridge_owners, owners);
        let snapshot = snapshot?;
        publish(&self.sinks.bridges, snapshot.bridges.clone());
        run.overwrite(&mut self.values.snapshot, snapshot);
        Ok(followed?)
    }

    async fn links(&mut self, run: &mut StepRun) -> StepResult {
        let interfaces = &mut self.features.interfaces;
        interfaces
            .sync(self.values.snapshot.read(run), &mut run.problems)
            .await?;
        publish(&self.sinks.mtu, interfaces.mtu());
        run.write(&mut self.values.mtu, interfaces.mtu());
        run.write(&mut self.values.node_links, interfaces.indexes());
        Ok(())
    }

    fn programs(&mut self, run: &mut StepRun) -> StepResult {
        let links = *self.values.node_links.read(run);
        if self.features.data_plane.follow_links(&self.config, links)? {
            run.signal(Input::Programs);
        }
        Ok(())
    }

    async fn veths(&mut self, run: &mut StepRun) {
        let snapshot = self.values.snapshot.read(run);
        let locals = Vec::from_iter(self.values.driver_endpoints.read(run).values());
        let full = run.has_changed(Input::Timer);
        let errors = self
            .driver
            .links()
            .repair_endpoints(snapshot, &locals, full)
            .await;
        run.problems.extend(errors.iter().map(ToString::to_string));
    }

    async fn mesh_routes(&mut self, run: &StepRun) -> StepResult {
        let snapshot = self.values.snapshot.read(run);
        let host = self.values.node_links.read(run).host;
        let source = uplinks::source_address(snapshot, self.config.data_path_address);
        Ok(self
            .driver
            .links()
            .ensure_mesh_routes(snapshot, host, source)
            .await?)
    }

    fn floating_ips(&mut self, run: &mut StepRun) -> StepResult {
        let (placements, problems) = placement::placements(
            self.values.assignments.read(run),
            self.values.snapshot.read(run),
            self.config.data_path_address,
            self.config.self_index,
        );
        run.problems.extend(problems);
        let published = local_floating_ips::publish(&self.sinks.local_floating_ips, &placements);
        run.write(&mut self.values.placements, placements);
        Ok(published?)
    }

    fn uplinks(&mut self, run: &mut StepRun) {
        let address = self.config.data_path_address;
        let placements = self.values.placements.read(run).values();
        let interfaces = placements.filter_map(|placement| Some(placement.interface.as_ref()?.index));
        let foreign_bridges = &self.values.bridge_owners.read(run).foreign;
        let found = Uplinks::find(
            self.values.snapshot.read(run),
            address,
            &interfaces.collect(),
            foreign_bridges,
        );
        let floating_ips = self.values.assignments.read(run).floating_ips.values();
        let floating_ips: Vec<IpAddr> = floating_ips.map(|floating_ip| floating_ip.address.ip()).collect();
        let reported = uplinks::reported_addresses(&found.entries, address, &floating_ips);
        publish(&self.sinks.other_addresses, Some(reported));
        run.write(&mut self.values.uplinks, found);
    }

    async fn host_ports(&mut self, run: &mut StepRun) {
        for conflict in self.driver.restore_ports(self.values.snapshot.read(run)).await {
            run.problems.push(Problem::new(conflict, port_advice()));
        }
    }

    fn mesh_ports(&mut self, run: &mut StepRun) {
        let ports = published_ports(self.values.assignments.read(run));
        let addresses = uplinks::primary_addresses(&self.values.uplinks.read(run).entries);
        let occupied = self
            .features
            .port_guards
            .sync(&ports, &addresses, &mut run.problems);
        run.write(&mut self.values.occupied_ports, occupied);
    }

    /// Also checks the tasks' target ports, because both checks of listening sockets have the same inputs.
    async fn mesh_ipv6(&mut self, run: &mut StepRun) {
        self.features.wrong_ports.sync(
            self.values.assignments.read(run),
            self.values.driver_endpoints.read(run),
            &mut run.problems,
        );
        let endpoints = self.features.ingress_ipv6.sync(
            self.values.assignments.read(run),
            self.values.driver_endpoints.read(run),
            self.driver.links(),
            self.values.snapshot.read(run),
            &mut run.problems,
        );
        let endpoints = endpoints.await;
        run.write(&mut self.values.endpoints, endpoints);
    }

    async fn egress_ipv6(&mut self, run: &mut StepRun) -> StepResult {
        let synced = self.features.egress_ipv6.sync(
            self.driver.links(),
            self.values.snapshot.read(run),
            self.values.endpoints.read(run),
            run.has_changed(Input::Timer),
        );
        let routed = synced.await?;
        run.write(&mut self.values.routed_ipv6, routed);
        Ok(())
    }

    async fn policy_routing(&mut self, run: &StepRun) -> StepResult {
        let snapshot = self.values.snapshot.read(run);
        Ok(self.driver.links().sync_policy_routing(snapshot).await?)
    }

    fn port_forwarding(&mut self, run: &mut StepRun) -> StepResult {
        let loaded = PortForwardingFile::new(&self.config.state_dir).load();
        // A damaged table counts as missing, because a table exempts hosts from bans and allow lists.
        let table = loaded.as_ref().ok().cloned().flatten();
        run.write(&mut self.values.forwarded_ports, table);
        Ok(loaded.map(drop)?)
    }

    fn bans(&mut self, run: &mut StepRun) -> StepResult {
        if run.has_changed(Input::Programs) {
            self.features.ban_maps.invalidate();
        }
        let mut bans = DenyRules::new(self.values.assignments.read(run));
        if let Some(host) = self.values.forwarded_ports.read(run) {
            forwarding::exempt_hosts(&mut bans, host);
        }
        let written = self
            .features
            .ban_maps
            .sync(self.features.data_plane.datapath(), &bans);
        run.write(&mut self.values.bans, bans);
        Ok(written?)
    }

    fn ipsec(&mut self, run: &mut StepRun) -> StepResult {
        let listed = xfrm::policies();
        let policies = listed.as_deref().unwrap_or(&[Selector::ALL]).to_vec();
        run.write(&mut self.values.ipsec_policies, policies);
        listed
            .map(drop)
            .map_err(|error| StepError::Failed(error.to_string()))
    }

    fn tables(&mut self, run: &mut StepRun) {
        let values = &self.values;
        let assignments = values.assignments.read(run);
        let inputs = tables::Inputs {
            overlay: OverlayInputs {
                assignments,
                health: values.health.read(run),
                locals: values.endpoints.read(run),
                tunnel_addresses: values.tunnel_addresses.read(run),
                mtu: *values.mtu.read(run),
            },
            uplinks: values.uplinks.read(run),
            occupied_ports: values.occupied_ports.read(run),
            floating_ip_interfaces: values.placements.read(run),
            gwbridge: values.gwbridge.read(run).as_ref(),
            data_path_address: self.config.data_path_address,
        };
        let mut built = self.incremental.tables(assignments, &inputs);
        run.problems.extend(built.problems);
        if let Some(endpoint) = values.test_endpoint.read(run) {
            endpoint.add_entries(self.config.self_index, inputs.overlay.mtu, &mut built.tables);
        }
        if !*values.is_dsr_allowed.read(run) {
            suspend_dsr(&mut built.tables);
        }
        if let Some(host) = values.forwarded_ports.read(run) {
            run.problems
                .extend(forwarding::adapt(&mut built.tables.published, host));
        }
        let user_rules = *values.docker_user.read(run);
        run.problems
            .extend(docker_user::restrict_ports(&mut built.tables, user_rules));
        publish(&self.sinks.docker_user, user_rules);
        let policies = values.ipsec_policies.read(run);
        let is_off =
            !self.config.fast_path || cover_a_peer(policies, self.config.data_path_address, &built.tables);
        if self.config.fast_path && is_off != values.tables.peek().is_fast_path_off {
            match is_off {
                true => tracing::info!("the fast path is off, because an IPsec policy covers another node"),
                false => tracing::info!("the fast path is on again"),
            }
        }
        built.tables.is_fast_path_off = is_off;
        self.apply_ufw(run, &mut built.tables);
        // The loader compares the tables with the maps anyway.
        run.overwrite(&mut self.values.tables, built.tables);
    }

    fn ban_table(&mut self, run: &StepRun) -> StepResult {
        let table = &self.features.ban_table;
        if run.has_changed(Input::FirewallLoss) {
            table.invalidate();
        }
        let desired = DenyTable::new(self.values.bans.read(run), self.values.tables.read(run));
        in_force(table.sync(desired))
    }

    async fn maps(&mut self, run: &mut StepRun) -> StepResult {
        let data_plane = &mut self.features.data_plane;
        if !run.has_only_changed(Input::Timer) {
            data_plane.invalidate();
        }
        if run.has_changed(Input::Timer) {
            data_plane.verify_attachments(&mut run.problems);
        }
        let tables = self.values.tables.read(run);
        let alive = &self.values.health.read(run).alive;
        let synced = data_plane.sync(tables, alive, self.driver.links(), &mut run.problems);
        let synced = synced.await;
        data_plane.track_older_connections(self.values.endpoints.read(run), &mut run.problems);
        synced.map_err(|error| match error {
            NetworkError::NotAttached { .. } => StepError::Incomplete(error.to_string()),
            error => error.into(),
        })
    }

    fn dns(&mut self, run: &StepRun) {
        let backends = self.values.backends(run);
        let assignments = self.values.assignments.read(run);
        let (mut table, stale) = self
            .incremental
            .dns(assignments, backends.health, backends.locals);
        let local = &self.values.uplinks.read(run).other_addresses;
        let gwbridge = self.values.gwbridge.read(run).as_ref().map(|entry| entry.address);
        own_addresses::exclude(&mut table, backends.assignments, local, gwbridge);
        own_addresses::exclude_stub(&mut table, self.values.stub_upstreams.read(run));
        let sink = &self.sinks.dns;
        match stale {
            None => drop(sink.send_replace(Arc::new(table))),
            Some(stale) => sink.send_modify(|current| patch_dns(Arc::make_mut(current), table, &stale)),
        }
        let table = Arc::clone(&sink.borrow());
        self.features
            .resolvers
            .sync(backends.locals, &table, backends.assignments);
    }

    fn gateway(&mut self, run: &StepRun) {
        let backends = self.values.backends(run);
        let bans = self.values.bans.read(run);
        let gwbridge = self.values.gwbridge.read(run).as_ref().map(|entry| entry.address);
        let bridges = &self.values.uplinks.read(run).other_addresses;
        let input = build_config(&backends).map(|mut feed| {
            feed.internal_networks = internal_networks::list(backends.assignments, gwbridge, bridges);
            Arc::new(GatewayInput::new(feed, backends.assignments, bans))
        });
        publish(&self.sinks.gateway, input);
    }

    fn leases(&mut self, run: &mut StepRun) {
        let leases = probes::leases(self.values.assignments.read(run));
        run.write(&mut self.values.leases, leases);
    }

    fn probes(&mut self, run: &StepRun) {
        let spec = probes::spec(
            self.values.assignments.read(run),
            self.values.leases.read(run),
            self.values.ended_tasks.read(run),
        );
        publish(&self.sinks.probe_input, Arc::new(spec));
    }

    fn task_devices(&mut self, run: &StepRun) -> StepResult {
        let processes = self.values.task_processes.read(run);
        Ok(task_devices::sync(
            self.features.data_plane.datapath(),
            processes,
        )?)
    }

    async fn zones(&mut self, run: &mut StepRun) -> StepResult {
        if run.has_changed(Input::FirewallLoss) {
            self.features.zones.invalidate_rate_limits();
        }
        let addresses = uplinks::primary_addresses(&self.values.uplinks.read(run).entries);
        let assignments = self.values.assignments.read(run);
        let health = self.values.health.read(run);
        let synced = self
            .features
            .zones
            .sync(assignments, health, &addresses, &mut run.problems);
        in_force(synced.await)
    }
}

/// Converts the result of a feature that returns `false` while it works in the background.
fn in_force(result: Result<bool, impl ToString>) -> StepResult {
    match result.map_err(|error| StepError::Failed(error.to_string()))? {
        true => Ok(()),
        false => Err(StepError::Waiting),
    }
}
