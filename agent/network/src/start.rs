//! Starts the node's network: interfaces, eBPF programs, DNS, probes, and the tasks that keep these up to
//! date. The start fails if no interface has the data path address. `agent/node/src/member/network.rs`
//! decides when to try again.

mod direct_paths;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use skep_ebpf_loader::{Datapath, FlowTables};
use skep_failover::{Probe, ProbeConfig};
use skep_host::error_format::chain;
use skep_host::io::process_memory;
use tokio::sync::{Mutex, mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::access::io::deny_list::{BanMaps, BanTable};
use crate::bridges::io::outage::Outage;
use crate::closures::io::file::Closures;
use crate::connectivity::core::offloads::TestEndpoint;
use crate::connectivity::io::tester;
use crate::core::constants::{DNS_PORT, NAMESPACE_FILE, RESOLVER};
use crate::datapath::io::maps::DataPlane;
use crate::datapath::io::queries::Queries;
use crate::dns::io::host_settings;
use crate::dns::io::resolvers::Resolvers;
use crate::dns::io::zone_server::ZoneServer;
use crate::driver::io::local_networks::LocalNetworks;
use crate::driver::io::state::DataPlaneHandle;
use crate::driver::io::{bridge_classifier, ipv6_default_route, socket as driver_socket};
use crate::encryption::io::key_file::KeyFile;
use crate::encryption::io::{devices, tunnel};
use crate::firewall::io::conntrack::Conntrack;
use crate::firewall::io::user_rules::UserRules;
use crate::firewall::io::{boot, nftables, watcher};
use crate::floating_ip::io::address_probe::AddressProber;
use crate::floating_ip::io::address_reconciler::{self, AddressReconciler};
use crate::floating_ip::io::failover_actions::NodeSink;
use crate::floating_ip::io::provider_hook::Hook;
use crate::floating_ip::io::raw_socket::RawSocket;
use crate::floating_ip::io::{conflict_check, dsr_check, provider, router_check};
use crate::flows::io::cleanup;
use crate::flows::io::monitor::FlowMonitor;
use crate::flows::io::recorder::{self, RecorderHandle};
use crate::gateway::io::socket as gateway_socket;
use crate::host_ports::io::ipv6_servers::Ipv6Servers;
use crate::io::namespace::Namespace;
use crate::io::nft_table::NftTable;
use crate::io::sysctl;
use crate::ipsec::io::xfrm::PolicyEvents;
use crate::links::core::interfaces::{TUNNEL_NAME, overlay_mtu};
use crate::links::io::netlink::Links;
use crate::links::io::node_interfaces::NodeInterfaces;
use crate::mesh::io::flow_announcer;
use crate::mesh::io::ipv6::IngressIpv6;
use crate::mesh::io::port_reservation::PortGuards;
use crate::mesh::io::wrong_ports::WrongPorts;
use crate::network::{NetworkReports, ProbeHandle, ReconcilerHandle, TunnelHandle};
use crate::overlay::io::egress_ipv6::EgressIpv6;
use crate::policy::io::dns_observer::DnsObserver;
use crate::reconciler::io::channels::{Sinks, Sources};
use crate::reconciler::io::node::{Features, NetworkReconciler};
use crate::reconciler::io::runner::{Reports, Runner};
use crate::reconciler::io::values::Values;
use crate::{DesiredNetworkState, Driver, Network, NetworkConfig, NetworkError};

/// The capacity of the network reconciler's request queues. When a queue is full, each sender waits until its
/// own deadline.
const REQUEST_QUEUE_SIZE: usize = 64;

/// Serves the Docker network driver on `<plugin_dir>/skep.sock`. The driver loads its saved state from
/// `run_dir`, or else `state_dir`.
///
/// # Errors
/// When the socket or the driver's records cannot be made.
pub async fn serve_driver(
    state_dir: &Path,
    run_dir: &Path,
    plugin_dir: &Path,
) -> Result<Driver, NetworkError> {
    let driver = Driver::open(state_dir, run_dir).await?;
    driver_socket::serve(plugin_dir, driver.clone())?;
    Ok(driver)
}

/// Removes the driver's socket when the agent ends. The Engine then finds no driver until the next agent
/// starts.
///
/// # Errors
/// When the socket's file cannot be removed.
pub fn remove_driver_socket(plugin_dir: &Path) -> Result<(), NetworkError> {
    Ok(driver_socket::remove(plugin_dir)?)
}

/// Starts the data plane and keeps it in sync with `desired`. Needs a multi-threaded runtime.
///
/// # Errors
/// When this machine has no eBPF, another VXLAN device uses the port, or no interface has the address.
pub async fn start(
    config: NetworkConfig,
    driver: Driver,
    desired: watch::Receiver<DesiredNetworkState>,
) -> Result<Network, NetworkError> {
    let (namespace, interfaces) = create_interfaces(&config, &driver).await?;
    let mut data_plane = DataPlane::open(&config, interfaces.indexes())?;
    process_memory::trim();
    let flows = Arc::new(data_plane.datapath().flow_tables()?);
    ipv6_default_route::resume(driver.connected_endpoints()).await;
    let markers = boot::Markers::new(&config.state_dir, &config.run_dir);
    let user_rules = UserRules::read(config.mesh_firewall, markers).await;
    let values = Values::new(
        driver.links().snapshot().await?,
        interfaces.indexes(),
        interfaces.mtu(),
        user_rules.current(),
        user_rules.ufw.rules.clone(),
    );
    let lost_ports = driver.lost_ports().await;
    // If nft does not run, the firewall's step reports that.
    let has_bridge_table = matches!(nftables::has_bridge_table().await, Ok(true));
    let local_networks = Arc::new(LocalNetworks::new(
        config.engine.clone(),
        driver.clone(),
        desired.clone(),
    ));
    let mut startup = Startup {
        config: config.clone(),
        driver: driver.clone(),
        desired: desired.clone(),
        sinks: Sinks::new(interfaces.mtu(), host_settings::upstreams()?),
        reports: Reports::default(),
        test_endpoint: watch::Sender::default(),
        helpers: Vec::new(),
    };
    let dns_observer = data_plane.dns_observer();
    let dns = skep_dns::Server::start(
        (RESOLVER, DNS_PORT).into(),
        startup.sinks.dns.subscribe(),
        startup.sinks.name_servers.subscribe(),
        Some(dns_observer.clone()),
    )?;
    let recorder = startup.start_recorder(data_plane.datapath(), &dns_observer)?;
    let probes = startup.start_probes(data_plane.datapath())?;
    let tunnel = startup.start_tunnel(namespace, &probes.probe);
    let reports = startup.start_reporters(&probes.probe, &tunnel);
    let path_requests = startup.start_direct_paths(data_plane.datapath())?;
    let nft_ended = watch::Sender::default();
    let features = Features {
        interfaces,
        data_plane,
        port_guards: PortGuards::default(),
        ingress_ipv6: IngressIpv6::new(&driver.connected_endpoints().borrow()),
        wrong_ports: WrongPorts::default(),
        egress_ipv6: EgressIpv6::default(),
        gwbridge_outage: Outage::default(),
        ipv6_servers: Ipv6Servers::default(),
        ban_maps: BanMaps::default(),
        ban_table: BanTable::default(),
        resolvers: Resolvers::new(dns.handle()),
        zones: ZoneServer::new(config.identity.clone(), nft_ended.clone()),
        firewall: NftTable::new("replace table skep", nft_ended),
        table_changes: 0,
        has_bridge_table,
        conntrack: Conntrack::new(&lost_ports),
        closures: Closures::load(&config.state_dir, config.is_new),
    };
    startup.spawn(bridge_classifier::run(
        config.engine,
        driver.clone(),
        local_networks.clone(),
        startup.sinks.bridges.subscribe(),
        startup.sinks.docker_user.subscribe(),
    ));
    let (reconciler, helpers) =
        startup.start_reconciler(features, values, user_rules, &flows, &probes, &tunnel)?;
    let flow_monitor = FlowMonitor::new(
        reconciler.queries.clone(),
        dns_observer,
        desired.clone(),
        driver.connected_endpoints(),
    );
    Ok(Network {
        local_networks,
        driver,
        data_path_address: config.data_path_address,
        desired,
        reports,
        reconciler,
        flows,
        flow_monitor: Arc::new(flow_monitor),
        recorder,
        path_requests,
        dns_counts: dns.counts(),
        dns: Mutex::new(Some(dns)),
        probes,
        tunnel,
        helpers: Mutex::new(helpers),
    })
}

/// Creates the node's own interfaces, and the namespace of encrypted networks.
async fn create_interfaces(
    config: &NetworkConfig,
    driver: &Driver,
) -> Result<(Arc<Namespace>, NodeInterfaces), NetworkError> {
    let address = config.data_path_address;
    let snapshot = driver.links().snapshot().await?;
    let underlay = snapshot
        .by_address(address)
        .ok_or(NetworkError::NoSuchAddress(address))?;
    let mtu = overlay_mtu(underlay.mtu, address);
    // A failure is not fatal. Small swarms work with the default table sizes, and `skep doctor` reports when
    // the tables fill up.
    if let Err(error) = sysctl::enlarge_neighbour_tables() {
        tracing::warn!(error = %chain(&error), "cannot enlarge the kernel's neighbour tables");
    }
    let namespace = open_namespace(config, driver).await?;
    let data_path = SocketAddr::new(address, config.data_path_port);
    let interfaces =
        NodeInterfaces::create(driver.links().clone(), namespace.clone(), data_path, mtu).await?;
    Ok((namespace, interfaces))
}

/// Opens the namespace of encrypted networks. If the namespace is new, the devices of the previous namespace
/// are removed.
async fn open_namespace(config: &NetworkConfig, driver: &Driver) -> Result<Arc<Namespace>, NetworkError> {
    let namespace = Namespace::open(&config.run_dir.join(NAMESPACE_FILE))?;
    if namespace.is_new {
        devices::stop_all_processes(&config.run_dir).await?;
        driver.links().remove(TUNNEL_NAME).await?;
    }
    Ok(Arc::new(namespace))
}

/// What the network's tasks are connected to while they are started.
struct Startup {
    config: NetworkConfig,
    driver: Driver,
    desired: watch::Receiver<DesiredNetworkState>,
    sinks: Sinks,
    reports: Reports,
    test_endpoint: watch::Sender<Option<TestEndpoint>>,
    helpers: Helpers,
}

/// Tasks that are aborted when their handles are dropped.
type Helpers = Vec<AbortOnDropHandle<()>>;

impl Startup {
    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.helpers.push(AbortOnDropHandle::new(tokio::spawn(task)));
    }

    /// Spawns a task that publishes a value, and returns the value's channel.
    fn spawn_with<T: Default, F: Future<Output = ()> + Send + 'static>(
        &mut self,
        task: impl FnOnce(&Self, watch::Sender<T>) -> F,
    ) -> watch::Receiver<T> {
        let (sender, receiver) = watch::channel(T::default());
        self.spawn(task(self, sender));
        receiver
    }

    /// Starts the history of flows, or deletes it if it is turned off.
    fn start_recorder(
        &mut self,
        datapath: &Datapath,
        dns_observer: &DnsObserver,
    ) -> Result<Option<RecorderHandle>, NetworkError> {
        let kinds = datapath.traffic_kinds()?;
        if !self.config.flow_history {
            if let Err(error) = recorder::turn_off(kinds, &self.config.state_dir) {
                tracing::warn!(error = %chain(&error), "cannot delete the flow history");
            }
            return Ok(None);
        }
        let (handle, task) = recorder::start(recorder::Setup {
            kinds: Box::new(kinds),
            state_dir: self.config.state_dir.clone(),
            desired: self.desired.clone(),
            locals: self.driver.connected_endpoints(),
            dns_events: dns_observer.subscribe(),
            now: Box::new(|| jiff::Timestamp::now().as_nanosecond() as i64),
        });
        self.spawn(task);
        Ok(Some(handle))
    }

    /// Starts the liveness probes, and the tasks that move floating IPs.
    fn start_probes(&mut self, datapath: &Datapath) -> Result<ProbeHandle, NetworkError> {
        let self_index = self.config.self_index;
        let probe_config = ProbeConfig {
            bind: SocketAddr::new(self.config.data_path_address, skep_failover::DEFAULT_PORT),
            self_index,
        };
        let local_floating_ips = self.sinks.local_floating_ips.subscribe();
        let (error_sender, errors) = mpsc::channel(REQUEST_QUEUE_SIZE);
        let (routers_sender, routers) = watch::channel(Arc::default());
        let sink = NodeSink {
            liveness: datapath.liveness()?,
            socket: RawSocket::sender()?,
            prober: AddressProber::default(),
            local_floating_ips: local_floating_ips.clone(),
            routers,
            docker_user: self.sinks.docker_user.subscribe(),
            errors: error_sender,
            announced: BTreeMap::new(),
            leases: watch::Sender::default(),
            dead: BTreeSet::new(),
        };
        let leases = sink.leases.subscribe();
        let probe = skep_failover::start(probe_config, self.sinks.probe_input.subscribe(), Box::new(sink))?;
        let received = datapath.dsr_probes()?;
        let spoof_test = self.spawn_with(|this, status| {
            dsr_check::run(dsr_check::Setup {
                self_index,
                desired: this.desired.clone(),
                alive: probe.alive.clone(),
                rtt: probe.rtt.clone(),
                status,
                received,
            })
        });
        self.spawn(router_check::run(local_floating_ips.clone(), routers_sender));
        let outputs = provider::Outputs::default();
        let provider_problems = outputs.problems.subscribe();
        let mut statuses = None;
        if let Some(path) = self.config.floating_ip_hook.clone() {
            statuses = Some(outputs.statuses.subscribe());
            self.spawn(provider::run(Arc::new(Hook(path)), leases, outputs));
        }
        let address_sources = address_reconciler::Sources {
            local_floating_ips,
            lease_statuses: probe.lease_statuses.clone(),
            alive: probe.alive.clone(),
            rtt: probe.rtt.clone(),
            errors,
        };
        let addresses = AddressReconciler::start(self_index, address_sources, datapath.liveness()?)?;
        Ok(ProbeHandle {
            probe,
            address_reconciler: Mutex::new(Some(addresses)),
            provider: statuses,
            provider_problems,
            spoof_test,
        })
    }

    fn start_tunnel(&mut self, namespace: Arc<Namespace>, probe: &Probe) -> TunnelHandle {
        let run_dir = self.config.run_dir.clone();
        let keys = KeyFile::new(&self.config.state_dir);
        let (key_rotations, rotation_requests) = mpsc::channel(1);
        let state = self.spawn_with(|this, state: watch::Sender<tunnel::State>| {
            state.send_replace(tunnel::State::initial(&this.desired.borrow().assignments));
            tunnel::run(tunnel::Setup {
                self_index: this.config.self_index,
                context: devices::DeviceContext {
                    namespace: namespace.clone(),
                    run_dir: run_dir.clone(),
                    address: this.config.data_path_address,
                },
                keys: keys.clone(),
                desired: this.desired.clone(),
                mtu: this.sinks.mtu.subscribe(),
                alive: probe.alive.clone(),
                state,
                key_rotations: rotation_requests,
            })
        });
        TunnelHandle {
            state,
            key_rotations,
            namespace,
            run_dir,
            keys,
        }
    }

    /// Starts the checks of the network and the gateway's socket, and collects the channels of all reports.
    fn start_reporters(&mut self, probe: &Probe, tunnel: &TunnelHandle) -> NetworkReports {
        let connectivity = self.spawn_with(|this, report| {
            tester::run(tester::Setup {
                self_index: this.config.self_index,
                is_new: this.config.is_new,
                has_started: this.reports.has_started.subscribe(),
                address: this.config.data_path_address,
                data_path_port: this.config.data_path_port,
                desired: this.desired.clone(),
                probe_faults: probe.path_faults.clone(),
                tunnel: tunnel.state.clone(),
                mtu: this.sinks.mtu.subscribe(),
                namespace: tunnel.namespace.clone(),
                driver: this.driver.clone(),
                test_endpoint: this.test_endpoint.clone(),
                report,
            })
        });
        let gateway = gateway_socket::Outputs::default();
        let (files, feed) = (self.config.gateway.clone(), self.sinks.gateway.subscribe());
        self.spawn(gateway_socket::run(files, feed, gateway.clone()));
        let address_conflicts = self.spawn_with(|this, conflicts| {
            let local = this.sinks.local_floating_ips.subscribe();
            conflict_check::run(
                this.config.self_index,
                local,
                probe.lease_statuses.clone(),
                conflicts,
            )
        });
        NetworkReports {
            applied: self.reports.applied.subscribe(),
            port_rules_applied: self.reports.port_rules_applied.subscribe(),
            has_started: self.reports.has_started.subscribe(),
            problems: self.reports.problems.subscribe(),
            docker_user: self.sinks.docker_user.subscribe(),
            outage: self.reports.outage.subscribe(),
            local_floating_ips: self.sinks.local_floating_ips.subscribe(),
            mtu: self.sinks.mtu.subscribe(),
            other_addresses: self.sinks.other_addresses.subscribe(),
            connectivity,
            gateway_counters: gateway.stats.subscribe(),
            unreachable_services: gateway.unreachable.subscribe(),
            address_conflicts,
        }
    }

    /// Starts the reconciler and the tasks that work beside its steps, and connects the driver to it.
    fn start_reconciler(
        mut self,
        features: Features,
        values: Values,
        user_rules: UserRules,
        flows: &Arc<FlowTables>,
        probes: &ProbeHandle,
        tunnel: &TunnelHandle,
    ) -> Result<(ReconcilerHandle, Helpers), NetworkError> {
        let (apply, apply_requests) = mpsc::channel(REQUEST_QUEUE_SIZE);
        let runner = Runner::new(Links::watch()?, apply_requests, self.reports.clone());
        let (requests, request_receiver) = mpsc::channel(REQUEST_QUEUE_SIZE);
        let (queries, query_receiver) = mpsc::channel(REQUEST_QUEUE_SIZE);
        self.spawn(features.ban_table.clone().maintain());
        let routes = features.data_plane.flow_routes();
        let ingress_address = self.sinks.ingress_address.subscribe();
        let gwbridge = self.sinks.gwbridge.subscribe();
        let sources = Sources {
            desired: self.desired.clone(),
            alive: probes.probe.alive.clone(),
            silent: probes.probe.silent.clone(),
            unreachable: probes.probe.unreachable.clone(),
            withdrawn: probes.probe.withdrawn.clone(),
            tunnel: tunnel.state.clone(),
            dsr: probes.spoof_test.clone(),
            test_endpoint: self.test_endpoint.subscribe(),
            locals: self.driver.connected_endpoints(),
            firewall: self.spawn_with(|this, status| {
                watcher::run(
                    status,
                    user_rules,
                    this.config.engine.clone(),
                    ingress_address,
                    gwbridge,
                )
            }),
            ipsec: PolicyEvents::subscribe(),
            ban_table: features.ban_table.status(),
            nft_ended: features.firewall.background_ended(),
            floating_ip_problems: probes.provider_problems.clone(),
            flow_problems: [
                self.spawn_with(|_, warning| cleanup::collect(flows.clone(), warning)),
                self.spawn_with(|_, problem| flow_announcer::maintain(routes, problem)),
            ],
            queries: query_receiver,
            requests: request_receiver,
        };
        self.driver.set_data_plane(Some(DataPlaneHandle {
            desired: self.desired,
            apply,
            resolvers: features.resolvers.statuses(),
            mtu: self.sinks.mtu.subscribe(),
            tunnel: tunnel.state.clone(),
        }));
        let reconciler =
            NetworkReconciler::new(self.config, self.driver, sources, self.sinks, values, features);
        let handle = ReconcilerHandle {
            requests,
            queries: Queries(queries),
            task: tokio::spawn(reconciler.run_until_stopped(runner)),
        };
        Ok((handle, self.helpers))
    }
}
