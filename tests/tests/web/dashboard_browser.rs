//! Tests the dashboard in a browser on a real swarm. The cases are in `tests/tests/pages/live_cases.mjs`. They
//! run in the client's namespaces, and ask this file to run their commands on the nodes. Their screenshots go to
//! `target/pages/`.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Stdio};

use anyhow::{Context, Result, ensure};
use rcgen::{CertificateParams, KeyPair};
use serde::Deserialize;
use serde_json::json;
use skep_tests::suite::{Test, slow};
use skep_tests::{target_dir, tools, until, workspace};

use super::fixture::Fixture;
use super::{DEFAULT_TIMEOUT, examples};

pub const TESTS: &[Test<Fixture>] = &[
    slow("the_dashboard_uses_the_gateways_certificate", |fixture| {
        with_dashboard(fixture, || check_gateway_certificate(fixture))
    }),
    slow("a_browser_changes_services", |fixture| run(fixture, "changes")),
    slow("a_browser_opens_links", |fixture| run(fixture, "links")),
    slow("a_browser_shows_routes", |fixture| run(fixture, "routes")),
    slow("a_browser_shows_crashes_and_jobs", |fixture| {
        run(fixture, "health")
    }),
    slow("a_browser_resumes_its_streams", |fixture| run(fixture, "restart")),
    slow("a_browser_shows_long_names", |fixture| run(fixture, "names")).destructive(),
    slow("a_browser_notices_a_dead_manager", |fixture| {
        run(fixture, "silence")
    })
    .destructive(),
    slow("a_browser_changes_the_examples", |fixture| {
        examples::deploy_all(fixture)?;
        run(fixture, "examples")
    })
    .destructive(),
];

/// One line of a case's output.
#[derive(Deserialize)]
struct Request {
    node: usize,
    action: Action,
    arguments: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Docker,
    Skep,
    RestartAgent,
    /// Takes the node's link down, and kills the node. No peer gets a reset.
    CutAndKill,
}

fn with_dashboard(fixture: &Fixture, test: impl FnOnce() -> Result<()>) -> Result<()> {
    let on = ["ui", "on", "--listen", "0.0.0.0:2378", "--allow-changes"];
    fixture.node(1).skep(&on)?;
    test()?;
    fixture.node(1).skep(&["ui", "off"]).map(drop)
}

fn run(fixture: &Fixture, case: &str) -> Result<()> {
    tools::require()?;
    with_dashboard(fixture, || {
        let mut node = fixture.cluster.client.space().command("node");
        node.arg(workspace().join("tests/tests/pages/live.mjs"))
            .arg(target_dir().join("pages"))
            .arg(case)
            .env("NODE_PATH", tools::node_modules());
        let mut browser = node.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let served = serve(fixture, &mut browser);
        let status = browser.wait()?;
        served?;
        ensure!(status.success(), "the case {case} failed");
        Ok(())
    })
}

/// Responds to the case's requests. Closes the case's input when it returns, which ends the case.
fn serve(fixture: &Fixture, browser: &mut Child) -> Result<()> {
    let mut responses = browser.stdin.take().context("no input")?;
    for line in BufReader::new(browser.stdout.take().context("no output")?).lines() {
        let line = line?;
        let request = serde_json::from_str(&line).with_context(|| format!("not a request: {line}"))?;
        let response = match perform(fixture, &request) {
            Ok(output) => json!({"output": output}),
            Err(error) => json!({"error": format!("{error:#}")}),
        };
        writeln!(responses, "{response}")?;
    }
    Ok(())
}

fn perform(fixture: &Fixture, request: &Request) -> Result<String> {
    let node = fixture.node(request.node);
    let arguments = Vec::from_iter(request.arguments.iter().map(String::as_str));
    match request.action {
        Action::Docker => node.docker_ok(&arguments),
        Action::Skep => node.skep(&arguments),
        Action::RestartAgent => node.restart_agent().map(|()| String::new()),
        Action::CutAndKill => node.cut().and_then(|()| node.kill()).map(|()| String::new()),
    }
}

/// With a certificate of the gateway, browsers open the page without a warning, and links have its name.
fn check_gateway_certificate(fixture: &Fixture) -> Result<()> {
    const NAME: &str = "page.example.com";
    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new([NAME.to_string()])?.self_signed(&key)?;
    let dir = tempfile::tempdir()?;
    let [cert, secret] = ["cert", "key"].map(|name| dir.path().join(name).display().to_string());
    std::fs::write(&cert, certificate.pem())?;
    std::fs::write(&secret, key.serialize_pem())?;
    let node = fixture.node(2);
    let set = [
        "gateway",
        "certificate",
        "set",
        "page",
        "--cert",
        &cert,
        "--key",
        &secret,
    ];
    node.skep(&set)?;
    let to = format!("{NAME}:2378:{}", node.address());
    let url = format!("https://{NAME}:2378/");
    let query = ["curl", "-sS", "--cacert", &cert, "--resolve", &to, &url];
    let (page, _) = until("the page with its certificate", DEFAULT_TIMEOUT, || {
        fixture.cluster.client.exec(&query)?.ok().map(Some)
    })?;
    ensure!(page.contains("<title>Skep</title>"), "{page}");
    ensure!(
        !node.skep(&["ui", "link"])?.contains(NAME),
        "nobody knows that the name leads here"
    );
    let host = format!("echo {} {NAME} >> /etc/hosts", fixture.node(3).address());
    node.exec(&["sh", "-c", &host])?.ok()?;
    let link = node.skep(&["ui", "link"])?;
    ensure!(link.starts_with(&url), "{link}");
    fixture
        .node(1)
        .skep(&["gateway", "certificate", "rm", "page"])
        .map(drop)
}
