//! Tests mode `dsr` on a network that drops foreign source addresses, and that nodes send test datagrams with
//! such addresses only while a service has that mode.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_tests::suite::{Test, slow};
use skep_tests::switch_rules::SwitchRules;
use skep_tests::{Node, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[slow(
    "dsr_is_tested_on_demand_and_loses_no_client",
    dsr_is_tested_on_demand_and_loses_no_client,
)];

const LABEL: &str = "skep.ingress.mode=dsr";
/// Longer than the interval between two test datagrams.
const QUIET_PERIOD: Duration = Duration::from_secs(7);

/// Whether node2, which has no source filter, sends a test datagram within [`QUIET_PERIOD`].
fn sends_datagrams(fixture: &Fixture) -> Result<bool> {
    fixture.leader()?.wait_until_all_applied()?;
    let node = fixture.node(2);
    let (name, address) = (node.name(), node.address());
    let rule = format!("iifname \"{name}\" ip saddr != {address} udp dport 7946 counter");
    let switch = SwitchRules::add(&fixture.cluster, &[rule.as_str()])?;
    std::thread::sleep(QUIET_PERIOD);
    let counts = switch.counts()?;
    Ok(counts != [0])
}

fn dsr_finding(manager: &Node) -> Result<Option<Value>> {
    let status: Value = serde_json::from_str(&manager.skep(&["status", "--format", "json"])?)?;
    let mut findings = status["findings"].as_array().into_iter().flatten();
    Ok(findings.find(|finding| finding["id"] == "dsr").cloned())
}

fn dsr_is_tested_on_demand_and_loses_no_client(fixture: &Fixture) -> Result<()> {
    fixture.node(4).filter_sources(true)?;
    let result = check_with_filter(fixture);
    fixture.node(4).filter_sources(false)?;
    result
}

fn check_with_filter(fixture: &Fixture) -> Result<()> {
    let manager = fixture.leader()?;
    ensure!(!sends_datagrams(fixture)?, "no service has mode dsr");

    let options = ["--label", LABEL, "--constraint", "node.hostname==node4"];
    fixture.create("direct", 1, 8089, &options)?;
    let entry = fixture.node(2).address().to_string();
    fixture.wait_for_response(&entry, 8089)?;
    let url = format!("http://{entry}:8089/");
    let request = || -> Result<()> { fixture.cluster.client.get(&url, 1)?[0].server_info().map(drop) };
    let mut errors = Vec::new();
    let (finding, _) = until("the finding dsr", DEFAULT_TIMEOUT, || {
        errors.extend(request().err());
        dsr_finding(manager)
    })?;
    ensure!(errors.is_empty(), "{errors:?}");
    ensure!(
        finding.to_string().contains("from node4 do not arrive"),
        "{finding}"
    );
    until("a test datagram", DEFAULT_TIMEOUT, || {
        Ok(sends_datagrams(fixture)?.then_some(()))
    })?;
    request()?;

    // The service has no published port, so it does not start the test again.
    let create = [
        "service",
        "create",
        "-d",
        "--name",
        "second",
        "--replicas",
        "0",
        "--label",
        LABEL,
        "skep-test",
    ];
    let error = manager.docker(&create)?.refused()?;
    ensure!(error.contains("dsr does not work in this swarm"), "{error}");

    let command = finding["advice"]["last_resort"]["command"]
        .as_str()
        .context("no command")?;
    let arguments = command.strip_prefix("docker ").context("not a docker command")?;
    manager.docker_ok(&Vec::from_iter(arguments.split(' ')))?;
    until("the result to be reset", DEFAULT_TIMEOUT, || {
        ensure!(dsr_finding(manager)?.is_none(), "the finding remains");
        ensure!(!sends_datagrams(fixture)?, "the test still runs");
        manager.docker_ok(&create).map(Some)
    })?;
    fixture.remove(&["direct", "second"])
}
