//! Starts the node's network: interfaces, eBPF programs, DNS, probes, and the tasks that keep these up to date. The start fails if no
//! interface has the data path address. `member/network.rs` decides when to try again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use skep_ebpf_loader::Datapath;
use skep_failover::{Probe, ProbeConfig};
use skep_host::causes::chain;
use skep_host::io::memory;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::task::block_in_place;
use tokio_util::task::AbortOnDropHandle;

use crate::core::fixed::{NAMESPACE, RESOLVER};
use crate::core::links::{TUNNEL_NAME, overlay_mtu};
use crate::driver::Plane;
use crate::egress_ipv6::EgressIpv6;
use crate::floating_ip::io::caretaker::{self, Caretaker};
use crate::floating_ip::io::foreign::{self, Finding};
use crate::floating_ip::io::hook::Hook;
use crate::floating_ip::io::raw::RawSocket;
use crate::floating_ip::io::sink::NodeSink;
use crate::floating_ip::io::{provider, router};
use crate::gateway::core::tally::Tally;
use crate::gateway::io::socket;
use crate::ingress_ipv6::IngressIpv6;
use crate::io::guard::Guards;
use crate::io::key_file::KeyFile;
use crate::io::links::Links;
use crate::io::namespace::Namespace;
use crate::io::{resolv_conf, sysctl};
use crate::keeper::{Keeper, Sinks, Sources, datapath_config};
use crate::resolvers::Resolvers;
use crate::{
    DNS_PORT, Driver, Feed, Network, NetworkConfig, NetworkError, QUEUE, bridges, default_routes, lookout,
    reach, tunnel, zones,
};

/// Starts the data plane and keeps it in sync with `desired`. Needs a multi-threaded runtime.
///
/// # Errors
/// When this machine has no eBPF, another VXLAN device uses the port, or no interface has the address.
pub async fn start(
    config: NetworkConfig,
    driver: Driver,
    desired: watch::Receiver<Feed>,
) -> Result<Network, NetworkError> {
    let address = config.data_path_address;
    let snapshot = driver.links().snapshot().await?;
    let underlay = snapshot
        .by_address(address)
        .ok_or(NetworkError::NoSuchAddress(address))?;
    let mtu = overlay_mtu(underlay.mtu, address);
    // A failure is not fatal. Small swarms work with the default table sizes, and `skep doctor` reports when the tables fill up.
    if let Err(error) = sysctl::enlarge_neighbour_tables() {
        tracing::warn!(error = %chain(&error), "cannot enlarge the kernel's neighbour tables");
    }
    let namespace = open_namespace(&config, &driver).await?;
    let links = driver
        .links()
        .ensure_node_links(&namespace, config.data_path_port, mtu)
        .await?;
    let datapath = block_in_place(|| Datapath::open_at(datapath_config(&config, links), config.hook))?;
    memory::trim();
    let flows = Arc::new(datapath.flow_tables()?);
    let routes = watch::Sender::new(Arc::new(datapath.flow_routes()?));

    default_routes::resume(driver.locals()).await;
    let upstreams = resolv_conf::upstreams()?;
    let (sinks, told) = Sinks::new(mtu, upstreams);
    let dns = skep_dns::Server::start(
        (RESOLVER, DNS_PORT).into(),
        sinks.dns.subscribe(),
        sinks.name_servers.subscribe(),
    )?;
    let peers = watch_peers(&config, &desired, &datapath, &sinks)?;
    let tunnel = start_tunnel(&config, &namespace, &desired, &sinks, &peers.probe);
    let (report, reach) = watch::channel(Arc::default());
    let tests = reach::run(reach::Setup {
        self_index: config.self_index,
        is_new: config.is_new,
        address,
        data_path_port: config.data_path_port,
        desired: desired.clone(),
        troubles: peers.probe.troubles.clone(),
        tunnel: tunnel.state.clone(),
        mtu: sinks.mtu.subscribe(),
        namespace: namespace.clone(),
        report,
    });
    let (seen, lookout) = watch::channel(lookout::Seen::default());
    let (apply, applies) = mpsc::channel(QUEUE);
    let (questions_sender, questions) = mpsc::channel(QUEUE);
    let sources = Sources {
        desired: desired.clone(),
        alive: peers.probe.alive.clone(),
        silent: peers.probe.silent.clone(),
        withdrawn: peers.probe.withdrawn.clone(),
        ingress_problems: peers.provider_problems,
        tunnel: tunnel.state.clone(),
        locals: driver.locals(),
        link_changes: Links::watch()?,
        lookout,
        applies,
        questions,
    };
    let (engine, run_dir) = (config.engine.clone(), config.run_dir.clone());
    let (tally, requests) = watch::channel(Tally::default());
    let gateway = socket::run(config.gateway.clone(), sinks.gateway.subscribe(), tally);
    let bridges = bridges::run(engine.clone(), driver.clone(), sinks.bridges.subscribe());
    let keys = KeyFile::new(&config.state_dir);
    let zones = zones::Keeper::new(config.identity.clone());
    let resolvers = Resolvers::new(dns.handle());
    let resolver_statuses = resolvers.statuses();
    let keeper = Keeper {
        namespace: namespace.clone(),
        config,
        driver: driver.clone(),
        datapath,
        flows: flows.clone(),
        crowding: watch::Sender::default(),
        routes,
        routes_problem: watch::Sender::default(),
        alive: Arc::default(),
        links,
        sources,
        sinks,
        guards: Guards::default(),
        egress_ipv6: EgressIpv6::default(),
        ingress_ipv6: IngressIpv6::new(&driver.locals().borrow()),
        zones,
        resolvers,
        firewall: String::new(),
        underlay: Ok(()),
        has_stood: false,
        full_check_due: false,
    };
    let keeper = tokio::spawn(keeper.run());
    driver.set_plane(Some(Plane {
        desired: desired.clone(),
        apply,
        resolvers: resolver_statuses,
        mtu: told.mtu.clone(),
        tunnel: tunnel.state.clone(),
    }));
    let mut helpers = peers.helpers;
    helpers.push(AbortOnDropHandle::new(tokio::spawn(lookout::run(seen))));
    helpers.push(AbortOnDropHandle::new(tokio::spawn(tests)));
    helpers.push(AbortOnDropHandle::new(tokio::spawn(gateway)));
    helpers.push(AbortOnDropHandle::new(tokio::spawn(bridges)));
    helpers.push(tunnel.task);
    Ok(Network {
        driver,
        engine,
        desired,
        told,
        questions: questions_sender,
        flows,
        dns_counts: dns.counts(),
        dns: Mutex::new(Some(dns)),
        probe: peers.probe,
        caretaker: Mutex::new(Some(peers.caretaker)),
        provider: peers.provider,
        finding: peers.finding,
        reach,
        requests,
        tunnel: tunnel.state,
        renewals: tunnel.renewals,
        namespace,
        run_dir,
        keys,
        keeper,
        helpers: Mutex::new(helpers),
        readers: Mutex::default(),
        twin_turn: Mutex::new(()),
        leaves: AtomicBool::new(false),
    })
}

/// Opens the namespace of encrypted networks. If the namespace is new, the devices of the previous namespace are removed.
async fn open_namespace(config: &NetworkConfig, driver: &Driver) -> Result<Arc<Namespace>, NetworkError> {
    let namespace = Namespace::open(&config.run_dir.join(NAMESPACE))?;
    if namespace.is_new {
        tunnel::end_all(&config.run_dir).await?;
        driver.links().remove(TUNNEL_NAME).await?;
    }
    Ok(Arc::new(namespace))
}

/// The liveness probes, and the tasks that react to their results.
struct Peers {
    probe: Probe,
    caretaker: Caretaker,
    provider: Option<watch::Receiver<provider::Statuses>>,
    provider_problems: watch::Receiver<Vec<String>>,
    finding: watch::Receiver<Finding>,
    helpers: Vec<AbortOnDropHandle<()>>,
}

fn watch_peers(
    config: &NetworkConfig,
    desired: &watch::Receiver<Feed>,
    datapath: &Datapath,
    sinks: &Sinks,
) -> Result<Peers, NetworkError> {
    let probe_config = ProbeConfig {
        bind: SocketAddr::new(config.data_path_address, skep_failover::DEFAULT_PORT),
        self_index: config.self_index,
    };
    let (fault_sender, faults) = mpsc::channel(QUEUE);
    let (answers, routers) = watch::channel(Arc::default());
    let sink = NodeSink {
        liveness: datapath.liveness()?,
        socket: RawSocket::sender()?,
        local_ingress: sinks.local_ingress.subscribe(),
        routers,
        faults: fault_sender,
        announced: BTreeMap::new(),
        leases: watch::Sender::default(),
        dead: BTreeSet::new(),
    };
    let leases = sink.leases.subscribe();
    let probe = skep_failover::start(probe_config, sinks.watched.subscribe(), Box::new(sink))?;
    let (finding_sender, finding) = watch::channel(Finding::default());
    let foreign = foreign::run(foreign::Setup {
        self_index: config.self_index,
        desired: desired.clone(),
        alive: probe.alive.clone(),
        rtt: probe.rtt.clone(),
        finding: finding_sender,
        received: datapath.foreign_packets()?,
    });
    let router = router::run(sinks.local_ingress.subscribe(), answers);
    let care = caretaker::Sources {
        local_ingress: sinks.local_ingress.subscribe(),
        held: probe.held.clone(),
        alive: probe.alive.clone(),
        rtt: probe.rtt.clone(),
        faults,
    };
    let mut helpers = vec![
        AbortOnDropHandle::new(tokio::spawn(foreign)),
        AbortOnDropHandle::new(tokio::spawn(router)),
    ];
    let outputs = provider::Outputs::default();
    let provider_problems = outputs.problems.subscribe();
    let mut statuses = None;
    if let Some(path) = &config.ingress_hook {
        statuses = Some(outputs.statuses.subscribe());
        let reconcile = provider::run(Arc::new(Hook(path.clone())), leases, outputs);
        helpers.push(AbortOnDropHandle::new(tokio::spawn(reconcile)));
    }
    Ok(Peers {
        caretaker: Caretaker::start(config.self_index, care, datapath.liveness()?)?,
        provider: statuses,
        provider_problems,
        probe,
        finding,
        helpers,
    })
}

/// The task that manages the WireGuard devices, with its channels.
struct Tunnel {
    state: watch::Receiver<tunnel::State>,
    renewals: mpsc::Sender<oneshot::Sender<bool>>,
    task: AbortOnDropHandle<()>,
}

fn start_tunnel(
    config: &NetworkConfig,
    namespace: &Arc<Namespace>,
    desired: &watch::Receiver<Feed>,
    sinks: &Sinks,
    probe: &Probe,
) -> Tunnel {
    let (sender, state) = watch::channel(tunnel::State::default());
    let (renewals, orders) = mpsc::channel(1);
    let work = tunnel::run(tunnel::Setup {
        self_index: config.self_index,
        site: tunnel::Site {
            namespace: namespace.clone(),
            run_dir: config.run_dir.clone(),
            address: config.data_path_address,
        },
        keys: KeyFile::new(&config.state_dir),
        desired: desired.clone(),
        mtu: sinks.mtu.subscribe(),
        alive: probe.alive.clone(),
        state: sender,
        renewals: orders,
    });
    Tunnel {
        state,
        renewals,
        task: AbortOnDropHandle::new(tokio::spawn(work)),
    }
}
