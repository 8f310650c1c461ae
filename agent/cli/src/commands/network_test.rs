//! `skep test network`: starts a container on every node, and tests all kinds of connections between them
//! within a time limit. It then prints the failures and cleans up. The containers run `network_test/peer.rs`,
//! and `network_test/report.rs` formats the results.

pub mod peer;
mod report;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Subcommand;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use skep_client::docker_api::{Node, Task, demultiplex_log};
use skep_client::json_accessors::{list, text};
use skep_client::{get, get_filtered};
use skep_docker::engine::builtin_images;
use skep_host::{say, say_error};
use skep_model::{Availability, NodeId, NodeState, ingress_ipv6};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep};

use self::peer::{ENCRYPTED, PLAIN, PeerOptions, PeerReport, SourceAddress};
use self::report::{ClientAddress, PortResult, Results, format_results};
use super::direct_paths;

/// How long to wait for the results of all containers.
const RESULTS_TIMEOUT: Duration = Duration::from_secs(40);
/// How long to wait for the hosts to diagnose a failure. Each host tests its connectivity to its neighbouring
/// nodes four times a minute.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the removal of the test's services and networks may take.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The max number of open connections to published ports. A process may usually open 1024 files.
const MAX_CONNECTIONS: usize = 512;

#[derive(Debug, Subcommand)]
pub enum TestCommand {
    /// Test the network between all nodes, and report what does not work: overlay networks, encrypted ones,
    /// names, virtual IPs, published ports, client addresses and egress. Takes up to a minute, on a manager
    Network {
        /// Also connect from every node's container to this TCP server, such as example.com:443
        #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
        egress: Option<String>,
        /// Test direct paths even while they are off. This sends packets with foreign source addresses
        #[arg(long)]
        direct_paths: bool,
    },
    /// Run as a container of the test
    #[command(hide = true)]
    Peer(PeerOptions),
}

/// # Errors
/// A check fails, or the test cannot be run.
pub async fn run(command: TestCommand) -> anyhow::Result<()> {
    match command {
        TestCommand::Peer(peer) => peer::run(peer).await,
        TestCommand::Network { egress, direct_paths } => network(egress, direct_paths).await,
    }
}

fn host_and_port(text: &str) -> Result<String, &'static str> {
    match text.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(text.to_string()),
        _ => Err("expected HOST:PORT"),
    }
}

async fn network(egress: Option<String>, force_direct_paths: bool) -> anyhow::Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    // Remove the leftovers of an earlier test that was killed.
    clean_up().await?;
    let results = interruptible(
        run_checks(egress, force_direct_paths),
        &mut interrupt,
        &mut terminate,
    )
    .await;
    say_error!("removing the test's containers and networks");
    let removed = clean_up().await;
    let mut results = results?;
    if !results.failures().is_empty() {
        say_error!("waiting for the hosts to diagnose the failures");
        match interruptible(node_problems(), &mut interrupt, &mut terminate).await {
            Ok(problems) => results.problems = problems,
            Err(error) => results.diagnosis_error = Some(format!("{error:#}")),
        }
    }
    say!("{}", format_results(&results));
    removed?;
    match results.failures().len() {
        0 => Ok(()),
        1 => bail!("one thing does not work"),
        count => bail!("{count} things do not work"),
    }
}

/// Runs `work` until it ends or one of the signals arrives.
async fn interruptible<T>(
    work: impl Future<Output = anyhow::Result<T>>,
    interrupt: &mut Signal,
    terminate: &mut Signal,
) -> anyhow::Result<T> {
    tokio::select! {
        result = work => result,
        _ = interrupt.recv() => Err(anyhow::anyhow!("interrupted")),
        _ = terminate.recv() => Err(anyhow::anyhow!("interrupted")),
    }
}

async fn create(path: &str, body: &Value) -> anyhow::Result<()> {
    skep_client::post::<IgnoredAny>(path, body).await.map(drop)
}

async fn run_checks(egress: Option<String>, force_direct_paths: bool) -> anyhow::Result<Results> {
    let mut nodes: Vec<Node> = get("/nodes").await?;
    nodes.retain(|node| {
        node.status.state == NodeState::Ready && node.spec.availability() == Availability::Active
    });
    let name = |node: &Node| node.description.hostname.clone();
    nodes.sort_by_key(name);
    let mut results = Results {
        nodes: nodes.iter().map(name).collect(),
        has_egress_target: egress.is_some(),
        ..Results::default()
    };
    let local_ip = text(&get::<Value>("/info").await?["Swarm"]["NodeAddr"]);
    let local_ip: IpAddr = local_ip
        .parse()
        .with_context(|| format!("read this node's address {local_ip:?}"))?;
    say_error!("starting containers on {} nodes", nodes.len());
    start(PLAIN, json!({}), local_ip.is_ipv6(), nodes.len(), &[]).await?;
    let service: Value = get(&format!("/services/{PLAIN}")).await?;
    let port = service["Endpoint"]["Ports"][0]["PublishedPort"].as_u64();
    let port = port
        .and_then(|port| u16::try_from(port).ok())
        .context("the test has no published port")?;
    let entries = nodes.iter().filter_map(|node| {
        let address: IpAddr = node.status.addr.parse().ok()?;
        Some((name(node), SocketAddr::new(address, port)))
    });
    // Let each container connect to the published port on two nodes. With two nodes, at least one is not the
    // container's own node.
    let targets = entries
        .clone()
        .take(2)
        .map(|(node, address)| format!("--entry={node}={address}"));
    let targets: Vec<String> = targets
        .chain(egress.map(|target| format!("--egress={target}")))
        .collect();
    start(
        ENCRYPTED,
        json!({"encrypted": ""}),
        local_ip.is_ipv6(),
        nodes.len(),
        &targets,
    )
    .await?;
    let started_at = Instant::now();
    let mut done = 0;
    loop {
        results.reports = read_reports().await?;
        if results.reports.len() != done {
            done = results.reports.len();
            say_error!("{done} of {} tests are done", 2 * nodes.len());
        }
        if done == 2 * nodes.len() || started_at.elapsed() > RESULTS_TIMEOUT {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    read_tasks(&mut results, &nodes).await?;
    let checks = entries.map(|(node, address)| check_published_port(node, address, local_ip, nodes.len()));
    results.entries = stream::iter(checks).buffered(MAX_CONNECTIONS).collect().await;
    if nodes.len() > 1 {
        results.paths = Some(direct_paths::test(force_direct_paths).await);
    }
    Ok(results)
}

/// Creates a network and a service, both called `name`. Set `ipv6` if the nodes have IPv6 addresses, because
/// the containers then need IPv6 too.
async fn start(
    name: &str,
    options: Value,
    ipv6: bool,
    count: usize,
    arguments: &[String],
) -> anyhow::Result<()> {
    let network = json!({"Name": name, "Driver": "overlay", "Options": options, "EnableIPv6": ipv6});
    create("/networks/create", &network).await?;
    let mut service = service_spec(name, count, arguments);
    if ipv6 && name == PLAIN {
        service["Labels"][ingress_ipv6::LABEL] = "true".into();
    }
    create("/services/create", &service).await
}

/// Waits until any node reports a problem, and returns the nodes' status messages.
async fn node_problems() -> anyhow::Result<BTreeMap<String, String>> {
    let started_at = Instant::now();
    loop {
        let nodes: Vec<Node> = get("/nodes").await?;
        let notes = nodes
            .into_iter()
            .map(|node| (node.description.hostname, node.status.message));
        let notes: BTreeMap<String, String> = notes.filter(|(_, note)| !note.is_empty()).collect();
        if !notes.is_empty() || started_at.elapsed() > DIAGNOSIS_TIMEOUT {
            return Ok(notes);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Connects to a published port often enough to reach most containers.
async fn check_published_port(
    node: String,
    address: SocketAddr,
    local_ip: IpAddr,
    count: usize,
) -> PortResult {
    let results = probe_in_batches(count, || peer::probe(address)).await;
    let verdicts = results
        .iter()
        .flatten()
        .map(|source| ClientAddress::classify(*source, local_ip, address.ip()));
    let client = verdicts.max().unwrap_or(ClientAddress::Untested);
    let errors = results.into_iter().map(peer::error_text);
    PortResult {
        node,
        address: address.to_string(),
        client,
        errors: errors.collect(),
    }
}

/// Calls `probe` `2 * count` times, in batches of concurrent calls. `count` is the number of nodes. The
/// caller runs this function for all nodes at once, so each batch is limited to [`MAX_CONNECTIONS`] / `count`
/// calls. Stops after a batch with a failure, because each failure takes seconds.
async fn probe_in_batches<F: Future<Output = io::Result<SourceAddress>>>(
    count: usize,
    probe: impl Fn() -> F,
) -> Vec<io::Result<SourceAddress>> {
    let total = 2 * count;
    let mut results = Vec::<io::Result<SourceAddress>>::new();
    while results.len() < total && results.iter().all(Result::is_ok) {
        let size = (MAX_CONNECTIONS / count).clamp(1, total - results.len());
        results.extend(join_all((0..size).map(|_| probe())).await);
    }
    results
}

fn service_spec(name: &str, count: usize, arguments: &[String]) -> Value {
    let count = count.to_string();
    let command = [
        builtin_images::PROGRAM,
        "test",
        "peer",
        "--service",
        name,
        "--count",
        &count,
    ];
    let env = format!("{}={{{{.Node.Hostname}}}}", peer::NODE_ENV);
    let ports = if name == PLAIN {
        json!([{"Protocol": "tcp", "TargetPort": peer::PORT, "PublishMode": "ingress"}])
    } else {
        json!([])
    };
    json!({
        "Name": name,
        "Labels": {"skep.drain": "0s"},
        "Mode": {"Global": {}},
        "EndpointSpec": {"Ports": ports},
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": builtin_images::TEST_IMAGE,
                "Command": command,
                "Args": arguments,
                "Env": [env],
                "StopGracePeriod": 1_000_000_000,
            },
            "RestartPolicy": {"Condition": "none"},
            "Networks": [{"Target": name}],
        },
    })
}

/// The reports that the containers have printed so far.
async fn read_reports() -> anyhow::Result<Vec<PeerReport>> {
    let mut reports = Vec::new();
    for service in [PLAIN, ENCRYPTED] {
        let log = skep_client::get_bytes(&format!("/services/{service}/logs?stdout=1")).await?;
        let text = demultiplex_log(&log);
        let lines = text.split(|byte| *byte == b'\n');
        reports.extend(lines.filter_map(|line| serde_json::from_slice::<PeerReport>(line).ok()));
    }
    Ok(reports)
}

/// Records which container has which address, and the reason for each container that has not started.
async fn read_tasks(results: &mut Results, nodes: &[Node]) -> anyhow::Result<()> {
    let names: BTreeMap<NodeId, String> = nodes
        .iter()
        .map(|node| (node.id.clone(), node.description.hostname.clone()))
        .collect();
    for service in [PLAIN, ENCRYPTED] {
        let tasks: Vec<Task> = get_filtered("/tasks", json!({"service": [service]})).await?;
        for task in tasks {
            let Some(node) = names.get(&task.node_id) else {
                continue;
            };
            let error = task.status.err;
            if !error.is_empty() {
                results.unstarted.insert(node.clone(), error);
            }
            for address in task
                .networks_attachments
                .iter()
                .flat_map(|network| &network.addresses)
            {
                let bare = address.split('/').next().unwrap_or(address);
                results.addresses.insert(bare.to_string(), node.clone());
            }
        }
    }
    Ok(())
}

/// Removes everything that a test created. A network can be removed only when no container is attached.
async fn clean_up() -> anyhow::Result<()> {
    let started_at = Instant::now();
    loop {
        let mut remaining = Vec::new();
        for (kind, path) in [("service", "services"), ("network", "networks")] {
            let existing: Value = get(&format!("/{path}")).await?;
            let named = |name: &str| {
                let mut names = list(&existing).iter();
                names.any(|object| object["Name"] == name || object["Spec"]["Name"] == name)
            };
            for name in [PLAIN, ENCRYPTED].into_iter().filter(|name| named(name)) {
                if let Err(error) = skep_client::delete::<IgnoredAny>(&format!("/{path}/{name}")).await {
                    remaining.push(format!("{kind} {name}: {error:#}"));
                }
            }
        }
        if remaining.is_empty() {
            return Ok(());
        }
        if started_at.elapsed() > CLEANUP_TIMEOUT {
            bail!("this is left of the test: {}", remaining.join("; "));
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn probes_stay_within_the_connection_limit() {
        const NODES: usize = 30;
        let ip = IpAddr::from([192, 0, 2, 1]);
        let open = &Cell::new(0_usize);
        let probe = move || async move {
            open.set(open.get() + 1);
            assert!(open.get() <= MAX_CONNECTIONS);
            sleep(POLL_INTERVAL).await;
            open.set(open.get() - 1);
            io::Result::Ok(SourceAddress { sent: ip, seen: ip })
        };
        let ports = join_all((0..NODES).map(|_| probe_in_batches(NODES, probe))).await;
        assert!(ports.iter().all(|results| results.len() == 2 * NODES));
    }

    #[tokio::test]
    async fn probes_stop_after_a_failed_batch() {
        let results =
            probe_in_batches(100, || std::future::ready(Err(io::Error::other("no response")))).await;
        assert_eq!(results.len(), MAX_CONNECTIONS / 100);
    }
}
