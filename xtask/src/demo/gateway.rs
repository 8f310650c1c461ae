//! The steps of `cargo xtask demo gateway`. The demo's service has Traefik labels, and every node serves it. The demo gets a
//! certificate from a local ACME server. It then updates the service under load, and kills a node during downloads and WebSocket
//! sessions.

use std::process::{Child, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::acme::{AcmeServer, Place};
use skep_tests::{Node, Reply, swarm, until};

use super::points;
use super::stage::{PATIENCE, Stage};

const ADDRESS: &str = "192.168.50.100";
const HOST: &str = "shop.example.com";
/// The number of downloads, and of WebSocket sessions, that are open when the node dies.
const SESSIONS: usize = 12;
const WATCHED: Duration = Duration::from_secs(12);
const BEFORE_KILL: Duration = Duration::from_secs(3);

/// Runs all steps.
pub fn show(stage: &Stage<'_>) -> Result<()> {
    stage.explain_skep(stage.cluster.node(1));
    stage.point("1. A swarm of three managers", || points::swarm_of_three(stage))?;
    stage.point("2. A service with the labels of its Traefik stack", || {
        deploy(stage)
    })?;
    stage.point("3. The gateway on every node", || switch_on(stage))?;
    stage.point("4. A certificate for all nodes", || order(stage))?;
    stage.point("5. An update under load", || update(stage))?;
    stage.point("6. A node dies during downloads and WebSocket sessions", || {
        kill(stage)
    })
}

fn deploy(stage: &Stage<'_>) -> Result<String> {
    let node = stage.cluster.node(1);
    stage.docker(node, &["network", "create", "--driver", "overlay", "app"])?;
    let rule = format!("traefik.http.routers.shop.rule=Host(`{HOST}`) || PathPrefix(`/sleep`)");
    let create = [
        "--quiet",
        "--no-resolve-image",
        "--name",
        "shop",
        "--network",
        "app",
    ];
    let where_to = ["--replicas", "4", "--constraint", "node.hostname!=node3"];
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
    stage.create_service(node, &[&create[..], &where_to, &labels, &["skep-test"]].concat())?;
    Ok("four tasks on two of the nodes".to_string())
}

fn switch_on(stage: &Stage<'_>) -> Result<String> {
    let node = stage.cluster.node(1);
    stage.skep(node, &["gateway", "on"])?;
    println!(
        "\n# One client stands for many here, so its connections are spread over all gateways. By default they all reach one."
    );
    let spread = ["--label-add", "skep.ingress.affinity=none", "skep-gateway"];
    stage.docker(node, &[&["service", "update", "--detach"], &spread[..]].concat())?;
    stage.skep(node, &["gateway", "ls"])?;
    stage.skep(node, &["ingress", "address", "add", &format!("{ADDRESS}/24")])?;
    for node in &stage.cluster.nodes {
        let url = format!("http://{HOST}/");
        let (answer, _) = until("a response", PATIENCE, || Ok(fetch(stage, node, &url, &[]).ok()))?;
        stage.client_line(&format!("curl {url}        # through {}", node.name()));
        println!("{}", answer.trim());
    }
    Ok("every node serves the page".to_string())
}

/// Fetches a URL through `node`, regardless of the URL's host.
fn fetch(stage: &Stage<'_>, node: &Node, url: &str, options: &[&str]) -> Result<String> {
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
    stage
        .cluster
        .client
        .exec(&[&curl[..], options, &[url]].concat())?
        .ok()
}

fn order(stage: &Stage<'_>) -> Result<String> {
    let (node, client) = (stage.cluster.node(1), &stage.cluster.client);
    println!(
        "\nThe client runs Let's Encrypt's test server. It validates the challenge through node2, as the real one would."
    );
    let place = Place {
        address: client.address(),
        names_lead_to: stage.cluster.node(2).address(),
        http: 80,
        https: 443,
    };
    let server = AcmeServer::start(place, |program| client.space().command(program))?;
    let file = stage.cluster.directory().join("company-ca.pem");
    std::fs::write(&file, server.roots()).with_context(|| format!("write {}", file.display()))?;
    stage.docker(
        node,
        &["config", "create", "company-ca", &file.display().to_string()],
    )?;
    stage.skep(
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
    let (_, took) = until("a certificate on all nodes", PATIENCE, || {
        let nodes = stage.cluster.nodes.iter();
        let shown = nodes.map(|node| fetch(stage, node, &url, &["-w", "%{certs}"]));
        let shown = shown.collect::<Result<Vec<String>>>()?;
        Ok(shown.iter().all(|page| page.contains("Pebble")).then_some(()))
    })
    .with_context(|| server.log())?;
    stage.skep(node, &["gateway", "certificate", "ls"])?;
    Ok(format!(
        "ordered, and on all three nodes after {:.1} s",
        took.as_secs_f64()
    ))
}

fn update(stage: &Stage<'_>) -> Result<String> {
    let client = &stage.cluster.client;
    let url = format!("http://{ADDRESS}/sleep/50");
    until("responses through the floating IP", PATIENCE, || {
        Ok(client_asks(stage)?.then_some(()))
    })?;
    // The load is stopped when the update is complete.
    let load = client.start_get(&url, 100_000, Duration::from_millis(10), Duration::from_secs(5))?;
    stage.docker(
        stage.cluster.node(1),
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
        failed.is_empty() || stage.is_smoke && failed.len() < replies.len(),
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

fn kill(stage: &Stage<'_>) -> Result<String> {
    let victim = stage.cluster.node(3);
    stage.skep(
        stage.cluster.node(1),
        &["ingress", "move", ADDRESS, victim.name()],
    )?;
    let downloads = (0..SESSIONS).map(|_| download(stage));
    let downloads = downloads.collect::<Result<Vec<Child>>>()?;
    let client = &stage.cluster.client;
    let websockets =
        client.start_websockets(&format!("{ADDRESS}:80"), HOST, SESSIONS, stage.observed(WATCHED))?;
    thread::sleep(stage.observed(BEFORE_KILL));
    println!(
        "\n# {SESSIONS} downloads and as many WebSockets are open through {ADDRESS}, which {} holds. It is killed now.",
        victim.name()
    );
    victim.kill_now()?;
    let sizes = downloads.into_iter().map(size).collect::<Result<Vec<u64>>>()?;
    // The downloads that the kill interrupted ran for only a quarter of the time.
    let whole = sizes.iter().max().copied().unwrap_or_default();
    let alive = sizes.iter().filter(|size| **size > whole / 2).count();
    ensure!(stage.is_smoke || whole > 0, "no download began: {sizes:?}");
    let websockets = websockets.finish()?;
    let connected = websockets.iter().filter(|session| session.error.is_empty());
    let connected = connected.count();
    ensure!(
        stage.is_smoke || alive + connected > 0,
        "no connection survived: {websockets:?}"
    );
    until("responses through the floating IP", PATIENCE, || {
        Ok(client_asks(stage)?.then_some(()))
    })?;
    swarm::nodes(stage.cluster.node(1))?;
    Ok(format!(
        "{alive} of {SESSIONS} downloads and {connected} of {SESSIONS} WebSockets survived; the others were at the gateway of the dead node"
    ))
}

fn client_asks(stage: &Stage<'_>) -> Result<bool> {
    let replies = stage
        .cluster
        .client
        .get(&format!("http://{ADDRESS}/sleep/1"), 10)?;
    Ok(replies.iter().all(|reply| reply.ok))
}

/// Waits for a download to time out, and returns the bytes received.
fn size(download: Child) -> Result<u64> {
    let output = download.wait_with_output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    text.trim()
        .parse()
        .with_context(|| format!("what curl printed: {text:?}"))
}

fn download(stage: &Stage<'_>) -> Result<Child> {
    let to = format!("::{ADDRESS}:");
    let seconds = stage.observed(WATCHED).as_secs().to_string();
    let url = format!("http://{HOST}/stream");
    let mut command = stage.cluster.client.space().command("curl");
    command.args(["-s", "-N", "-o", "/dev/null", "-w", "%{size_download}"]);
    command.args(["--max-time", &seconds, "--connect-to", &to, &url]);
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    command.spawn().context("start curl")
}
