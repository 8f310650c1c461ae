//! Tests the live page on a real swarm. A browser opens a link from `skep ui` and scales a service. `tests/tests/pages/` tests the
//! contents of the pages.

use anyhow::{Result, ensure};
use rcgen::{CertificateParams, KeyPair};
use skep_tests::suite::Test;
use skep_tests::{swarm, tools, until, workspace};

use super::PATIENCE;
use super::stage::Stage;

pub const TESTS: &[Test<Stage>] = &[("a_browser_scales_a_service", a_browser_scales_a_service)];

fn a_browser_scales_a_service(stage: &Stage) -> Result<()> {
    tools::require()?;
    stage.create("shop", 2, &[], &[])?;
    let on = ["ui", "on", "--listen", "0.0.0.0:2378", "--allow-changes"];
    stage.node(1).skep(&on)?;
    let result = click(stage).and_then(|()| has_its_name(stage));
    stage.node(1).skep(&["ui", "off"])?;
    result?;
    stage.remove(&["shop"])
}

/// Uses the link of another manager than the one that enabled the dashboard.
fn click(stage: &Stage) -> Result<()> {
    let link = stage.node(2).skep(&["ui", "--allow-changes"])?;
    let link = link.split_whitespace().next().unwrap_or_default();
    ensure!(link.starts_with("https://"), "no link: {link:?}");
    let modules = format!("NODE_PATH={}", tools::node_modules().display());
    let script = workspace().join("tests/tests/pages/click.mjs");
    let script = script.display().to_string();
    let command = ["env", &modules, "node", &script, link, "shop", "3"];
    println!("    {}", stage.cluster.client.exec(&command)?.ok()?);
    swarm::wait_for_replicas(stage.node(1), "shop", "3/3", PATIENCE)?;
    Ok(())
}

/// With a certificate of the gateway, browsers open the page without a warning, and links have its name.
fn has_its_name(stage: &Stage) -> Result<()> {
    const NAME: &str = "page.example.com";
    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new([NAME.to_string()])?.self_signed(&key)?;
    let folder = tempfile::tempdir()?;
    let [cert, secret] = ["cert", "key"].map(|name| folder.path().join(name).display().to_string());
    std::fs::write(&cert, certificate.pem())?;
    std::fs::write(&secret, key.serialize_pem())?;
    let node = stage.node(2);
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
    let ask = ["curl", "-sS", "--cacert", &cert, "--resolve", &to, &url];
    let (page, _) = until("the page with its certificate", PATIENCE, || {
        stage.cluster.client.exec(&ask)?.ok().map(Some)
    })?;
    ensure!(page.contains("<title>Skep</title>"), "{page}");
    ensure!(
        !node.skep(&["ui"])?.contains(NAME),
        "nobody knows that the name leads here"
    );
    let host = format!("echo {} {NAME} >> /etc/hosts", stage.node(3).address());
    node.exec(&["sh", "-c", &host])?.ok()?;
    let link = node.skep(&["ui"])?;
    ensure!(link.starts_with(&url), "{link}");
    stage
        .node(1)
        .skep(&["gateway", "certificate", "rm", "page"])
        .map(drop)
}
