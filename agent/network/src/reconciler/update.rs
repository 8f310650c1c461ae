//! The steps of one update of the node's network. An update writes the interfaces, the port reservations, the
//! eBPF maps, the DNS table, the probes' peer list and the firewall. Problems in `skep status` such as
//! "published port ... does not work on this node" come from here. `datapath/core/tables.rs` decides which
//! tasks get connections.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;

use skep_common::watch_channel::publish;
use skep_ebpf_loader::{Datapath, DatapathConfig, GwbridgeEntry, max_flows};
use skep_failover::{DEFAULT_PORT as PROBE_PORT, Lease, Peer, ProbeSpec};
use skep_host::core::address::DEFAULT_PORT as CONTROL_PORT;
use skep_host::error_format::chain;
use skep_model::Assignments;
use tokio::task::block_in_place;

use super::NetworkReconciler;
use crate::access::core::allow_lists;
use crate::access::core::deny_list::{DenyRules, DenyTable};
use crate::bridges::core::gwbridge::{Bridges, missing_aliases};
use crate::core::constants::{MESH_ADDRESS, MESH_VNI, MESH_VNI_FORWARDED, RESOLVER};
use crate::core::endpoint::ConnectedEndpoint;
use crate::core::ports::{Port, group_by_cause, protocol_name, published_ports};
use crate::core::problems::{self, Problem, Problems};
use crate::datapath::core::tables::{self, Inputs};
use crate::dns::core::container_table;
use crate::dns::io::host_settings;
use crate::firewall::core::ruleset::{FirewallInputs, dedicated_ports, script};
use crate::firewall::io::nftables;
use crate::floating_ip::LocalIngress;
use crate::floating_ip::core::placement::{Placements, placements};
use crate::floating_ip::io::raw_socket;
use crate::gateway::core::config::{GatewayInput, build_config};
use crate::io::sysctl;
use crate::links::core::interfaces::{Snapshot, are_node_links_intact, overlay_mtu};
use crate::links::core::uplinks::{
    other_addresses, primary_addresses, reported_addresses, source_address, uplinks,
};
use crate::links::io::node_links::NodeLinks;
use crate::mesh::core::source_port_remap;
use crate::overlay::core::entries::OverlayInputs;
use crate::peers::core::health::NodeHealth;
use crate::peers::core::peer_addresses;
use crate::peers::core::probes::probe_keys;
use crate::port_forwarding::core::mesh;
use crate::port_forwarding::io::file::PortForwardingFile;
use crate::{DesiredNetworkState, NetworkConfig, NetworkError};

impl NetworkReconciler {
    /// Runs one update. A step that fails either adds to `problems`, or ends the update with its error.
    pub(super) async fn apply(
        &mut self,
        desired: &DesiredNetworkState,
        problems: &mut Problems,
    ) -> Result<(), NetworkError> {
        let assignments = &desired.assignments;
        let data_path_address = self.config.data_path_address;
        let self_index = self.config.self_index;
        self.publish_ended_tasks(desired);
        self.read_name_servers(problems);
        self.sources.link_changes.mark_unchanged();
        let snapshot = self.driver.prune().await?;
        let locals = self.sources.locals.borrow_and_update().clone();
        let alive = self.sources.alive.borrow_and_update().clone();
        let silent = self.sources.silent.borrow_and_update().clone();
        let withdrawn = self.withdrawn_tasks(desired);

        // Update the interfaces, addresses and port reservations.
        self.sync_links(&snapshot, problems).await?;
        let source = source_address(&snapshot, data_path_address);
        let full = std::mem::take(&mut self.full_check_due);
        self.repair(&snapshot, &locals, source, full, problems).await;
        let ip_placements = self.sync_floating_ip_interfaces(assignments, &snapshot, problems);
        let bridges = self.driver.bridges().await;
        let floating_ip_interfaces = ip_placements
            .values()
            .filter_map(|placement| Some(placement.interface.as_ref()?.index));
        let uplinks = uplinks(
            &snapshot,
            data_path_address,
            &floating_ip_interfaces.collect(),
            &bridges.foreign,
        );
        let local_addresses = primary_addresses(&uplinks);
        let floating_ips = assignments.floating_ips.values();
        let floating_ips: Vec<IpAddr> = floating_ips.map(|floating_ip| floating_ip.address.ip()).collect();
        let reported = reported_addresses(&uplinks, data_path_address, &floating_ips);
        publish(&self.sinks.other_addresses, Some(reported));
        for conflict in self.driver.restore_ports(&snapshot).await {
            problems.push(Problem::new(conflict, problems::PORT_REMEDY));
        }
        let occupied_ports = self.reserve_ports(assignments, &local_addresses, problems);
        let mtu = *self.sinks.mtu.borrow();
        let tunnel = self.sources.tunnel.borrow_and_update().clone();
        problems.extend(tunnel.problem);
        let locals = self
            .ingress_ipv6
            .sync(assignments, &locals, self.driver.links(), &snapshot, problems)
            .await;
        let egress = self
            .egress_ipv6
            .sync(self.driver.links(), &snapshot, &locals, full);
        if let Err(error) = egress.await {
            problems.push(format!("containers do not reach the outside by IPv6: {error}"));
        }

        // Build the tables of the data plane, and write them to the eBPF maps.
        let health = NodeHealth {
            self_index,
            alive: (*alive).clone(),
            silent: (*silent).clone(),
            withdrawn,
        };
        let inputs = Inputs {
            overlay: OverlayInputs {
                assignments,
                health: &health,
                locals: &locals,
                tunnel_addresses: &tunnel.addresses,
                mtu,
            },
            uplinks: &uplinks,
            occupied_ports: &occupied_ports,
            floating_ip_interfaces: &ip_placements,
        };
        let mut built = tables::build(&inputs);
        built.tables.other_addresses = other_addresses(&snapshot, &uplinks);
        built.tables.gwbridge = self.sync_gwbridge(&bridges, &snapshot, &locals, problems).await;
        problems.extend(built.problems);
        peer_addresses::add_nat_addresses(&mut built.tables, assignments, self_index, data_path_address);
        let mut bans = DenyRules::new(assignments);
        match PortForwardingFile::new(&self.config.state_dir).load() {
            Ok(None) => {}
            Ok(Some(host)) => {
                problems.extend(mesh::adapt(&mut built.tables.published, &host));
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
        // When a dead node returns, the load balancer chooses its tasks again. Open flows that went to other
        // tasks meanwhile would be misrouted, so `mesh/io/flow_announcer.rs` must tell the other nodes where they
        // are.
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

        // Update DNS, the gateway, the probes and the firewall.
        let visible = inputs.overlay.backends().effective_assignments();
        let dns = Arc::new(container_table::table(&visible, &namespaces(&locals)));
        self.sinks.dns.send_replace(dns.clone());
        self.resolvers.sync(&locals, &dns);
        problems.extend(self.resolvers.problems());
        let gateway_config = build_config(&visible, &locals);
        let gateway_input = gateway_config.map(|feed| Arc::new(GatewayInput::new(feed, &visible, &bans)));
        publish(&self.sinks.gateway, gateway_input);
        publish(&self.sinks.probe_input, probe_input(desired));
        self.zones
            .sync(
                assignments,
                &alive,
                &silent,
                self_index,
                &local_addresses,
                problems,
            )
            .await;
        let firewall = script(&FirewallInputs {
            ports: &(&published_ports(assignments) - &occupied_ports),
            dedicated: dedicated_ports(&built.tables),
            locals: locals.values().collect(),
            gwbridge: built.tables.gwbridge.as_ref(),
            open_bridges: bridges.reachable(&snapshot, &uplinks),
            node_address: source.unwrap_or(Ipv4Addr::LOCALHOST),
            node_index: self_index,
            data_path_port: self.config.data_path_port,
            public_address: peer_addresses::translated_address(assignments, data_path_address),
            extra_chains: allow_lists::chain(&built.tables) + &source_port_remap::chains(&built.tables),
        });
        self.sync_firewall(firewall, &locals, problems).await?;
        attached
    }

    /// Handles an interface to which the eBPF program could not be attached. Returns an error for a
    /// container's interface, because the container must not start. Only adds to `problems` for an uplink.
    /// Ignores an interface that no longer exists.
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
        match host_settings::upstreams() {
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

    /// Finds the interface for each floating IP. Call this before telling the probe thread about the floating
    /// IPs' leases.
    fn sync_floating_ip_interfaces(
        &mut self,
        assignments: &Assignments,
        snapshot: &Snapshot,
        problems: &mut Problems,
    ) -> Placements {
        problems.extend(self.sources.floating_ip_problems.borrow_and_update().clone());
        let data_path_address = self.config.data_path_address;
        let self_index = self.config.self_index;
        let (ip_placements, errors) = placements(assignments, snapshot, data_path_address, self_index);
        problems.extend(errors);
        if self.sinks.local_ingress.borrow().placements != ip_placements {
            match raw_socket::devices() {
                Ok(devices) => {
                    self.sinks.local_ingress.send_replace(Arc::new(LocalIngress {
                        placements: ip_placements.clone(),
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
        let mtu = overlay_mtu(underlay.mtu, address);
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
            self.datapath = block_in_place(|| Datapath::open(config, hook))?;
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
        let routed = links.ensure_mesh_routes(snapshot, self.links.host, source).await;
        errors.extend(routed.err());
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
        let aliases = entry.as_ref().map(|entry| entry.aliases.clone());
        self.driver.set_aliases(aliases.unwrap_or_default());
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
            nftables::apply(&ruleset).await?;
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
        probe_port: PROBE_PORT,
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
    let assignments = &desired.assignments;
    let peers = assignments.peers.values().filter_map(|peer| {
        let address = peer_addresses::peer_address(assignments, peer)?;
        Some(Peer {
            index: peer.index,
            address: (address, PROBE_PORT).into(),
        })
    });
    let leases = assignments.floating_ips.values().map(|floating_ip| Lease {
        index: floating_ip.index,
        epoch: floating_ip.epoch,
        owners: floating_ip.owners.clone(),
        observers: floating_ip.observers.clone(),
    });
    Arc::new(ProbeSpec {
        keys: probe_keys(assignments),
        peers: peers.collect(),
        leases: leases.collect(),
        withdrawn: desired.ended_tasks.as_ref().clone(),
    })
}
