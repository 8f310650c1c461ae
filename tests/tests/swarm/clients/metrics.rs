//! Tests metrics (`skep metrics on`) with a real Prometheus. Prometheus runs in a container on an overlay
//! network, like a service. The nodes' firewalls allow only the swarm's ports, as described in
//! docs/guides/monitoring.md.

use anyhow::{Context, Result, ensure};
use skep_tests::client::Background;
use skep_tests::prometheus::{self, Sources};
use skep_tests::suite::{Test, slow};
use skep_tests::swarm::TaskContainer;
use skep_tests::{Node, until, workspace};

use crate::DEFAULT_TIMEOUT;
use crate::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[slow("prometheus_reads_all_nodes", prometheus_reads_all_nodes)];

const PROMETHEUS: &str = "http://127.0.0.1:19091";
/// The metrics for events that do not happen in this swarm.
const EMPTY: [&str; 7] = [
    "Requests through the gateway",
    "Server errors (5xx) and unanswered requests",
    "Request duration (p99)",
    "Certificates expire in",
    "Dropped packets",
    "Floating IPs",
    "Last updates",
];

/// As `ufw` with the commands of docs/reference/ports.md and docs/guides/monitoring.md.
const CLOSE_FIREWALL: &str = "iptables -N shut && iptables -A shut -i lo -j RETURN \
    && iptables -A shut -m conntrack --ctstate RELATED,ESTABLISHED -j RETURN \
    && iptables -A shut -s 192.168.50.0/24 -p tcp -m multiport --dports 2377,7946 -j RETURN \
    && iptables -A shut -s 192.168.50.0/24 -p udp -m multiport --dports 4789,7946:7948 -j RETURN \
    && iptables -A shut -j DROP && iptables -A INPUT -j shut";
const OPEN_FIREWALL: &str = "iptables -D INPUT -j shut; iptables -F shut; iptables -X shut";

fn prometheus_reads_all_nodes(fixture: &Fixture) -> Result<()> {
    let off = fixture.node(2).skep(&["metrics", "status"])?;
    ensure!(off.contains("no node serves metrics"), "{off}");
    fixture.docker(&["network", "create", "--driver", "overlay", "watching"])?;
    fixture.create("watched", &["--replicas", "3", "--network", "watching"], "3/3")?;
    let home = fixture.create("prometheus", &["--network", "watching"], "1/1")?;
    let home = home.first().context("no task")?;
    let on = fixture.node(1).skep(&["metrics", "on"])?;
    ensure!(!on.contains("wrong:"), "{on}");
    for node in &fixture.cluster.nodes {
        node.exec(&["sh", "-c", CLOSE_FIREWALL])?.ok()?;
    }
    let read = read(fixture, home);
    for node in &fixture.cluster.nodes {
        node.exec(&["sh", "-c", OPEN_FIREWALL])?.ok()?;
    }
    read?;
    fixture.node(1).skep(&["metrics", "off"])?;
    fixture.remove(&["watched", "prometheus"])?;
    until("removal of the network", DEFAULT_TIMEOUT, || {
        fixture.docker(&["network", "rm", "watching"]).map(Some)
    })?;
    Ok(())
}

fn read(fixture: &Fixture, home: &TaskContainer) -> Result<()> {
    let node = fixture.node(home.node);
    let pid = node.docker_ok(&["inspect", "--format", "{{.State.Pid}}", &home.name])?;
    let inside = |command: &[&str]| -> Vec<String> {
        let enter = ["nsenter", "--target", &pid, "--net", "--"];
        enter.iter().chain(command).map(ToString::to_string).collect()
    };
    until("metrics that promtool likes", DEFAULT_TIMEOUT, || {
        check_texts(node).map(Some)
    })?;
    let _prometheus = start(fixture, node, &inside)?;
    let script = workspace()
        .join("tests/tests/clients/queries.py")
        .display()
        .to_string();
    let boards =
        ["services", "nodes"].map(|name| workspace().join(format!("packaging/grafana/skep-{name}.json")));
    let boards = boards.map(|board| board.display().to_string());
    let query = inside(&["python3", &script, PROMETHEUS, &boards[0], &boards[1]]);
    let query: Vec<&str> = query.iter().map(String::as_str).collect();
    let (_, took) = until("data for the boards", DEFAULT_TIMEOUT, || {
        let text = node.exec(&query)?.ok()?;
        let missing: Vec<&str> = text.lines().filter(|line| !EMPTY.contains(line)).collect();
        ensure!(missing.is_empty(), "no data: {missing:?}");
        Ok(Some(()))
    })?;
    println!("    the boards have data after {took:.1?}");
    Ok(())
}

/// Checks the metrics against Prometheus' conventions with promtool.
fn check_texts(node: &Node) -> Result<()> {
    for path in ["/metrics", "/metrics/swarm"] {
        let read = format!(
            "import urllib.request; print(urllib.request.urlopen('http://{}:7946{path}', timeout=10).read().decode())",
            node.address()
        );
        let check = format!("no_proxy=* python3 -c \"{read}\" | promtool check metrics");
        node.exec(&["sh", "-c", &check])?.ok().context(path)?;
    }
    let rules = workspace()
        .join("packaging/prometheus/skep.rules.yml")
        .display()
        .to_string();
    node.exec(&["promtool", "check", "rules", &rules])?.ok()?;
    Ok(())
}

fn start(fixture: &Fixture, node: &Node, inside: &dyn Fn(&[&str]) -> Vec<String>) -> Result<Background> {
    let rules = workspace().join("packaging/prometheus/skep.rules.yml");
    let sources = Sources {
        targets: "http://169.254.1.53:7946/targets",
        rules: &rules,
        ignored: "none",
    };
    let listen = PROMETHEUS.trim_start_matches("http://");
    let command = prometheus::prepare(&fixture.cluster.logs().join("metrics"), &sources, listen)?;
    let command = inside(&["sh", "-c", &command]);
    node.start_program(&command.iter().map(String::as_str).collect::<Vec<_>>())
}
