//! The steps of `cargo xtask demo gateway`. The demo's service has Traefik labels, and every node serves it.
//! The demo gets a certificate from a local ACME server. It then updates the service under load, and kills a
//! node during downloads and WebSocket sessions.

use std::process::{Child, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::acme::{AcmeEndpoints, AcmeServer};
use skep_tests::{Node, Reply, swarm, until};

use super::runner::{DemoRunner, WAIT_TIMEOUT};
use super::tour;

const FLOATING_IP: &str = "192.168.50.100";
const HOST: &str = "shop.example.com";
/// The number of downloads, and of WebSocket sessions, that are open when the node dies.
const SESSIONS: usize = 12;
const TRAFFIC_DURATION: Duration = Duration::from_secs(12);
const KILL_DELAY: Duration = Duration::from_secs(3);

/// Runs all steps.
pub fn run(demo: &DemoRunner<'_>) -> Result<()> {
    demo.print_skep_legend(demo.cluster.node(1));
    demo.step("1. A swarm of three managers", || tour::form_swarm(demo))?;
    demo.step("2. A service with the labels of its Traefik stack", || {
        deploy(demo)
    })?;
    demo.step("3. The gateway on every node", || enable_gateway(demo))?;
    demo.step("4. A certificate for all nodes", || order_certificate(demo))?;
    demo.step("5. An update under load", || update(demo))?;
    demo.step("6. A node dies during downloads and WebSocket sessions", || {
        kill(demo)
    })
}

fn deploy(demo: &DemoRunner<'_>) -> Result<String> {
    let node = demo.cluster.node(1);
    demo.docker(node, &["network", "create", "--driver", "overlay", "app"])?;
    let rule = format!("traefik.http.routers.shop.rule=Host(`{HOST}`) || PathPrefix(`/sleep`)");
    let create = [
        "--quiet",
        "--no-resolve-image",
        "--name",
        "shop",
        "--network",
        "app",
    ];
    let placement = ["--replicas", "4", "--constraint", "node.hostname!=node3"];
    let labels = [
        "--label",
        "traefik.enable=true",
        "--label",
        &rule,
        "--label",
        "traefik.http.routers.shop.entrypoints=web,websecure",
        "--label",
        "traefik.http.services.shop.loadbalancer.server.port=80",
    ];
    demo.create_service(node, &[&create[..], &placement, &labels, &["skep-test"]].concat())?;
    Ok("four tasks on two of the nodes".to_string())
}

fn enable_gateway(demo: &DemoRunner<'_>) -> Result<String> {
    let node = demo.cluster.node(1);
    demo.skep(node, &["gateway", "on"])?;
    println!(
        "\n# One client stands for many here, so its connections are spread over all gateways. By default they all reach one."
    );
    let spread = ["--label-add", "skep.ingress.affinity=none", "skep-gateway"];
    demo.docker(node, &[&["service", "update", "--detach"], &spread[..]].concat())?;
    demo.skep(node, &["gateway", "ls"])?;
    demo.skep(node, &["floating-ip", "add", &format!("{FLOATING_IP}/24")])?;
    for node in &demo.cluster.nodes {
        let url = format!("http://{HOST}/");
        let (response, _) = until("a response", WAIT_TIMEOUT, || {
            Ok(fetch(demo, node, &url, &[]).ok())
        })?;
        demo.print_client_command(&format!("curl {url}        # through {}", node.name()));
        println!("{}", response.trim());
    }
    Ok("every node serves the page".to_string())
}

/// Fetches a URL through `node`, regardless of the URL's host.
fn fetch(demo: &DemoRunner<'_>, node: &Node, url: &str, options: &[&str]) -> Result<String> {
    let to = format!("::{}:", node.address());
    let curl = [
        "curl",
        "-s",
        "-k",
        "--fail",
        "--max-time",
        "5",
        "--connect-to",
        &to,
    ];
    demo.cluster
        .client
        .exec(&[&curl[..], options, &[url]].concat())?
        .ok()
}

fn order_certificate(demo: &DemoRunner<'_>) -> Result<String> {
    let node = demo.cluster.node(1);
    let client = &demo.cluster.client;
    println!(
        "\nThe client runs Let's Encrypt's test server. It validates the challenge through node2, as the real one would."
    );
    let config = AcmeEndpoints {
        address: client.address(),
        names_lead_to: demo.cluster.node(2).address(),
        http: 80,
        https: 443,
    };
    let server = AcmeServer::start(config, |program| client.space().command(program))?;
    let file = demo.cluster.directory().join("company-ca.pem");
    std::fs::write(&file, server.roots()).with_context(|| format!("write {}", file.display()))?;
    demo.docker(
        node,
        &["config", "create", "company-ca", &file.display().to_string()],
    )?;
    demo.skep(
        node,
        &[
            "gateway",
            "on",
            "--acme",
            &server.url(),
            "--set",
            "acme-ca=company-ca",
        ],
    )?;
    let url = format!("https://{HOST}/");
    let (_, took) = until("a certificate on all nodes", WAIT_TIMEOUT, || {
        let nodes = demo.cluster.nodes.iter();
        let responses = nodes.map(|node| fetch(demo, node, &url, &["-w", "%{certs}"]));
        let responses = responses.collect::<Result<Vec<String>>>()?;
        Ok(responses.iter().all(|page| page.contains("Pebble")).then_some(()))
    })
    .with_context(|| server.log())?;
    demo.skep(node, &["gateway", "certificate", "ls"])?;
    Ok(format!(
        "ordered, and on all three nodes after {:.1} s",
        took.as_secs_f64()
    ))
}

fn update(demo: &DemoRunner<'_>) -> Result<String> {
    let client = &demo.cluster.client;
    let url = format!("http://{FLOATING_IP}/sleep/50");
    until("responses through the floating IP", WAIT_TIMEOUT, || {
        Ok(is_reachable(demo)?.then_some(()))
    })?;
    // The load is stopped when the update is complete.
    let load = client.start_get(&url, 100_000, Duration::from_millis(10), Duration::from_secs(5))?;
    demo.docker(
        demo.cluster.node(1),
        &[
            "service",
            "update",
            "--quiet",
            "--update-parallelism",
            "2",
            "--env-add",
            "TASK=new",
            "shop",
        ],
    )?;
    let replies = load.stop()?;
    let failed: Vec<&Reply> = replies.iter().filter(|reply| !reply.ok).collect();
    ensure!(
        failed.is_empty() || demo.is_smoke && failed.len() < replies.len(),
        "{} requests failed: {:?}",
        failed.len(),
        failed.first()
    );
    Ok(format!(
        "{} requests meanwhile, {} failed",
        replies.len(),
        failed.len()
    ))
}

fn kill(demo: &DemoRunner<'_>) -> Result<String> {
    let victim = demo.cluster.node(3);
    demo.skep(
        demo.cluster.node(1),
        &["floating-ip", "move", FLOATING_IP, "--to", victim.name()],
    )?;
    let downloads = (0..SESSIONS).map(|_| start_download(demo));
    let downloads = downloads.collect::<Result<Vec<Child>>>()?;
    let client = &demo.cluster.client;
    let websockets = client.start_websockets(
        &format!("{FLOATING_IP}:80"),
        HOST,
        SESSIONS,
        demo.scale_duration(TRAFFIC_DURATION),
    )?;
    thread::sleep(demo.scale_duration(KILL_DELAY));
    println!(
        "\n# {SESSIONS} downloads and as many WebSockets are open through {FLOATING_IP}, which {} holds. It is killed now.",
        victim.name()
    );
    victim.kill_now()?;
    let sizes = downloads
        .into_iter()
        .map(downloaded_bytes)
        .collect::<Result<Vec<u64>>>()?;
    // The downloads that the kill interrupted ran for only a quarter of the time.
    let full_size = sizes.iter().max().copied().unwrap_or_default();
    let alive = sizes.iter().filter(|size| **size > full_size / 2).count();
    ensure!(demo.is_smoke || full_size > 0, "no download began: {sizes:?}");
    let websockets = websockets.finish()?;
    let connected = websockets.iter().filter(|session| session.error.is_empty());
    let connected = connected.count();
    ensure!(
        demo.is_smoke || alive + connected > 0,
        "no connection survived: {websockets:?}"
    );
    until("responses through the floating IP", WAIT_TIMEOUT, || {
        Ok(is_reachable(demo)?.then_some(()))
    })?;
    swarm::nodes(demo.cluster.node(1))?;
    Ok(format!(
        "{alive} of {SESSIONS} downloads and {connected} of {SESSIONS} WebSockets survived; the others were at the gateway of the dead node"
    ))
}

fn is_reachable(demo: &DemoRunner<'_>) -> Result<bool> {
    let replies = demo
        .cluster
        .client
        .get(&format!("http://{FLOATING_IP}/sleep/1"), 10)?;
    Ok(replies.iter().all(|reply| reply.ok))
}

/// Waits for a download to time out, and returns the bytes received.
fn downloaded_bytes(download: Child) -> Result<u64> {
    let output = download.wait_with_output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    text.trim()
        .parse()
        .with_context(|| format!("what curl printed: {text:?}"))
}

fn start_download(demo: &DemoRunner<'_>) -> Result<Child> {
    let to = format!("::{FLOATING_IP}:");
    let seconds = demo.scale_duration(TRAFFIC_DURATION).as_secs().to_string();
    let url = format!("http://{HOST}/stream");
    let mut command = demo.cluster.client.space().command("curl");
    command.args(["-s", "-N", "-o", "/dev/null", "-w", "%{size_download}"]);
    command.args(["--max-time", &seconds, "--connect-to", &to, &url]);
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    command.spawn().context("start curl")
}
