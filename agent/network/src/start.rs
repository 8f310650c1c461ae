//! Starts the node's network: interfaces, eBPF programs, DNS, probes, and the tasks that keep these up to
//! date. The start fails if no interface has the data path address. `agent/node/src/member/network.rs`
//! decides when to try again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use skep_ebpf_loader::Datapath;
use skep_failover::{Probe, ProbeConfig};
use skep_host::error_format::chain;
use skep_host::io::process_memory;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::block_in_place;
use tokio_util::task::AbortOnDropHandle;

use crate::access::io::deny_list::DenyListWriter;
use crate::connectivity::io::tester;
use crate::core::constants::{DNS_PORT, NAMESPACE_FILE, RESOLVER};
use crate::dns::io::resolvers::Resolvers;
use crate::dns::io::{host_settings, zone_server};
use crate::driver::io::state::DataPlaneHandle;
use crate::driver::io::{bridge_classifier, ipv6_default_route};
use crate::encryption::io::key_file::KeyFile;
use crate::encryption::io::{devices, tunnel};
use crate::firewall::io::watcher;
use crate::floating_ip::io::address_reconciler::{self, AddressReconciler};
use crate::floating_ip::io::dsr_check::{self, DsrStatus};
use crate::floating_ip::io::failover_actions::NodeSink;
use crate::floating_ip::io::provider_hook::Hook;
use crate::floating_ip::io::raw_socket::RawSocket;
use crate::floating_ip::io::{provider, router_check};
use crate::gateway::core::stats::GatewayStats;
use crate::gateway::io::socket;
use crate::io::namespace::Namespace;
use crate::io::sysctl;
use crate::links::core::interfaces::{TUNNEL_NAME, overlay_mtu};
use crate::links::io::netlink::Links;
use crate::mesh::io::ipv6::IngressIpv6;
use crate::mesh::io::port_reservation::PortGuards;
use crate::overlay::io::egress_ipv6::EgressIpv6;
use crate::policy::io::dns_observer::DnsObserver;
use crate::reconciler::{NetworkReconciler, Sinks, Sources, datapath_config};
use crate::{DesiredNetworkState, Driver, Network, NetworkConfig, NetworkError, REQUEST_QUEUE_SIZE};

/// Starts the data plane and keeps it in sync with `desired`. Needs a multi-threaded runtime.
///
/// # Errors
/// When this machine has no eBPF, another VXLAN device uses the port, or no interface has the address.
pub async fn start(
    config: NetworkConfig,
    driver: Driver,
    desired: watch::Receiver<DesiredNetworkState>,
) -> Result<Network, NetworkError> {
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
    let namespace = open_namespace(&config, &driver).await?;
    let links = driver
        .links()
        .ensure_node_links(&namespace, config.data_path_port, mtu)
        .await?;
    let datapath = block_in_place(|| Datapath::open(datapath_config(&config, links), config.hook))?;
    process_memory::trim();
    let flows = Arc::new(datapath.flow_tables()?);
    let routes = watch::Sender::new(Arc::new(datapath.flow_routes()?));

    ipv6_default_route::resume(driver.connected_endpoints()).await;
    let upstreams = host_settings::upstreams()?;
    let (sinks, reports) = Sinks::new(mtu, upstreams);
    let dns_observer = Arc::new(DnsObserver::new(datapath.resolved_addresses()?));
    let dns = skep_dns::Server::start(
        (RESOLVER, DNS_PORT).into(),
        sinks.dns.subscribe(),
        sinks.name_servers.subscribe(),
        Some(dns_observer.clone()),
    )?;
    let probes = start_probes(&config, &desired, &datapath, &sinks)?;
    let tunnel = start_tunnel(&config, &namespace, &desired, &sinks, &probes.probe);
    let (report, connectivity) = watch::channel(Arc::default());
    let tests = tester::run(tester::Setup {
        self_index: config.self_index,
        is_new: config.is_new,
        address,
        data_path_port: config.data_path_port,
        desired: desired.clone(),
        probe_faults: probes.probe.path_faults.clone(),
        tunnel: tunnel.state.clone(),
        mtu: sinks.mtu.subscribe(),
        namespace: namespace.clone(),
        report,
    });
    let (status_sender, firewall_status) = watch::channel(watcher::FirewallStatus::default());
    let (apply, apply_requests) = mpsc::channel(REQUEST_QUEUE_SIZE);
    let (request_sender, request_receiver) = mpsc::channel(REQUEST_QUEUE_SIZE);
    let sources = Sources {
        desired: desired.clone(),
        alive: probes.probe.alive.clone(),
        silent: probes.probe.silent.clone(),
        withdrawn: probes.probe.withdrawn.clone(),
        floating_ip_problems: probes.provider_problems,
        tunnel: tunnel.state.clone(),
        locals: driver.connected_endpoints(),
        link_changes: Links::watch()?,
        firewall_status,
        apply_requests,
        requests: request_receiver,
    };
    let engine = config.engine.clone();
    let run_dir = config.run_dir.clone();
    let (counters_sender, gateway_counters) = watch::channel(GatewayStats::default());
    let gateway = socket::run(config.gateway.clone(), sinks.gateway.subscribe(), counters_sender);
    let bridges = bridge_classifier::run(engine.clone(), driver.clone(), sinks.bridges.subscribe());
    let keys = KeyFile::new(&config.state_dir);
    let zones = zone_server::ZoneServer::new(config.identity.clone());
    let resolvers = Resolvers::new(dns.handle());
    let resolver_statuses = resolvers.statuses();
    let reconciler = NetworkReconciler {
        namespace: namespace.clone(),
        config,
        driver: driver.clone(),
        datapath,
        flows: flows.clone(),
        flow_pressure: watch::Sender::default(),
        routes,
        routes_problem: watch::Sender::default(),
        alive: Arc::default(),
        links,
        sources,
        sinks,
        port_guards: PortGuards::default(),
        deny_list: DenyListWriter::default(),
        egress_ipv6: EgressIpv6::default(),
        ingress_ipv6: IngressIpv6::new(&driver.connected_endpoints().borrow()),
        zones,
        resolvers,
        firewall: String::new(),
        underlay: Ok(()),
        has_synced: false,
        full_check_due: false,
    };
    let reconciler = tokio::spawn(reconciler.run());
    driver.set_data_plane(Some(DataPlaneHandle {
        desired: desired.clone(),
        apply,
        resolvers: resolver_statuses,
        mtu: reports.mtu.clone(),
        tunnel: tunnel.state.clone(),
    }));
    let mut helpers = probes.helpers;
    helpers.extend([
        spawn_helper(watcher::run(status_sender)),
        spawn_helper(tests),
        spawn_helper(gateway),
        spawn_helper(bridges),
        tunnel.task,
    ]);
    Ok(Network {
        driver,
        engine,
        desired,
        reports,
        reconciler_requests: request_sender,
        flows,
        dns_counts: dns.counts(),
        dns_observer,
        dns: Mutex::new(Some(dns)),
        probe: probes.probe,
        address_reconciler: Mutex::new(Some(probes.address_reconciler)),
        provider: probes.provider,
        spoof_test: probes.spoof_test,
        connectivity,
        gateway_counters,
        tunnel: tunnel.state,
        key_rotations: tunnel.key_rotations,
        namespace,
        run_dir,
        keys,
        reconciler,
        helpers: Mutex::new(helpers),
        flow_subscribers: Mutex::default(),
        local_network_lock: Mutex::new(()),
        is_leaving: AtomicBool::new(false),
    })
}

/// Spawns a task that is aborted when its handle is dropped.
fn spawn_helper(task: impl Future<Output = ()> + Send + 'static) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(task))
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

/// The liveness probes, and the tasks that react to their results.
struct ProbeTasks {
    probe: Probe,
    address_reconciler: AddressReconciler,
    provider: Option<watch::Receiver<provider::Statuses>>,
    provider_problems: watch::Receiver<Vec<String>>,
    spoof_test: watch::Receiver<DsrStatus>,
    helpers: Vec<AbortOnDropHandle<()>>,
}

fn start_probes(
    config: &NetworkConfig,
    desired: &watch::Receiver<DesiredNetworkState>,
    datapath: &Datapath,
    sinks: &Sinks,
) -> Result<ProbeTasks, NetworkError> {
    let probe_config = ProbeConfig {
        bind: SocketAddr::new(config.data_path_address, skep_failover::DEFAULT_PORT),
        self_index: config.self_index,
    };
    let (error_sender, errors) = mpsc::channel(REQUEST_QUEUE_SIZE);
    let (routers_sender, routers) = watch::channel(Arc::default());
    let sink = NodeSink {
        liveness: datapath.liveness()?,
        socket: RawSocket::sender()?,
        local_ingress: sinks.local_ingress.subscribe(),
        routers,
        errors: error_sender,
        announced: BTreeMap::new(),
        leases: watch::Sender::default(),
        dead: BTreeSet::new(),
    };
    let leases = sink.leases.subscribe();
    let probe = skep_failover::start(probe_config, sinks.probe_input.subscribe(), Box::new(sink))?;
    let (dsr_sender, dsr_status) = watch::channel(DsrStatus::default());
    let dsr_task = dsr_check::run(dsr_check::Setup {
        self_index: config.self_index,
        desired: desired.clone(),
        alive: probe.alive.clone(),
        rtt: probe.rtt.clone(),
        status: dsr_sender,
        received: datapath.foreign_packets()?,
    });
    let router = router_check::run(sinks.local_ingress.subscribe(), routers_sender);
    let address_sources = address_reconciler::Sources {
        local_ingress: sinks.local_ingress.subscribe(),
        lease_statuses: probe.lease_statuses.clone(),
        alive: probe.alive.clone(),
        rtt: probe.rtt.clone(),
        errors,
    };
    let mut helpers = vec![spawn_helper(dsr_task), spawn_helper(router)];
    let outputs = provider::Outputs::default();
    let provider_problems = outputs.problems.subscribe();
    let mut statuses = None;
    if let Some(path) = &config.ingress_hook {
        statuses = Some(outputs.statuses.subscribe());
        let reconcile = provider::run(Arc::new(Hook(path.clone())), leases, outputs);
        helpers.push(spawn_helper(reconcile));
    }
    Ok(ProbeTasks {
        address_reconciler: AddressReconciler::start(
            config.self_index,
            address_sources,
            datapath.liveness()?,
        )?,
        provider: statuses,
        provider_problems,
        probe,
        spoof_test: dsr_status,
        helpers,
    })
}

/// The task that manages the WireGuard devices, with its channels.
struct TunnelTask {
    state: watch::Receiver<tunnel::State>,
    key_rotations: mpsc::Sender<tunnel::RotationRequest>,
    task: AbortOnDropHandle<()>,
}

fn start_tunnel(
    config: &NetworkConfig,
    namespace: &Arc<Namespace>,
    desired: &watch::Receiver<DesiredNetworkState>,
    sinks: &Sinks,
    probe: &Probe,
) -> TunnelTask {
    let (sender, state) = watch::channel(tunnel::State::default());
    let (key_rotations, rotation_requests) = mpsc::channel(1);
    let work = tunnel::run(tunnel::Setup {
        self_index: config.self_index,
        context: devices::DeviceContext {
            namespace: namespace.clone(),
            run_dir: config.run_dir.clone(),
            address: config.data_path_address,
        },
        keys: KeyFile::new(&config.state_dir),
        desired: desired.clone(),
        mtu: sinks.mtu.subscribe(),
        alive: probe.alive.clone(),
        state: sender,
        key_rotations: rotation_requests,
    });
    TunnelTask {
        state,
        key_rotations,
        task: spawn_helper(work),
    }
}
