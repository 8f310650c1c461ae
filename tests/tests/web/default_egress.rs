//! Tests the swarm's default egress rules, and exclusions, with a real container.

use anyhow::{Context, Result, ensure};
use skep_tests::flows::FlowStream;
use skep_tests::network::{CLIENT_ADDRESS, OUTSIDE_ADDRESS};
use skep_tests::suite::{Test, slow};
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::{until, workspace};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    slow(
        "default_egress_rules_limit_a_service_without_a_label",
        default_egress_rules_limit_a_service_without_a_label,
    ),
    slow(
        "the_guides_default_egress_closes_only_metadata",
        the_guides_default_egress_closes_only_metadata,
    ),
];

const SERVICE: &str = "unlabelled";
/// The port of a server on the test's client.
const PORT: &str = "8401";

fn default_egress_rules_limit_a_service_without_a_label(fixture: &Fixture) -> Result<()> {
    fixture.create(SERVICE, 1, &[], &[])?;
    let checked = check(fixture);
    let reset = set_default(fixture, &["all"]);
    let removed = swarm::remove(&fixture.cluster, &[SERVICE]);
    checked.and(reset).and(removed)
}

fn set_default(fixture: &Fixture, arguments: &[&str]) -> Result<()> {
    let node = fixture.node(1);
    node.skep(&[&["net", "egress", "set"][..], arguments].concat())?;
    node.wait_until_all_applied()
}

/// Sends one request, and compares its error. The error is empty on success.
fn expect(fixture: &Fixture, from: &TaskContainer, host: &str, error: &str) -> Result<()> {
    let reply = fixture.request(from.node, &from.id, &format!("{host}:{PORT}"), &[])?;
    ensure!(reply.error == error, "{host}: {:?}, not {error:?}", reply.error);
    Ok(())
}

fn check(fixture: &Fixture) -> Result<()> {
    let task = swarm::containers(&fixture.cluster, SERVICE)?
        .pop()
        .context("no task")?;
    let outside = &fixture.cluster.client;
    let (public, private) = (OUTSIDE_ADDRESS.to_string(), CLIENT_ADDRESS.to_string());
    let table = format!("public.egress.test {public} private.egress.test {private}");
    let _dns = outside.start(&["names", &table, "--listen", &public])?;
    let _server = outside.start(&["serve", "--port", PORT])?;
    let allowed = |host: &str| expect(fixture, &task, host, "");
    let refused = |host: &str| expect(fixture, &task, host, "refused");
    until("the outside server", DEFAULT_TIMEOUT, || {
        allowed("private.egress.test").map(Some)
    })?;

    let flows = FlowStream::start(fixture.node(3), &[])?;
    set_default(fixture, &["--audit", "all", "!metadata", "!private"])?;
    let rule = format!("skep.network.egress of {SERVICE}");
    until("the audited connection", DEFAULT_TIMEOUT, || {
        allowed(&private)?;
        flows.find(&[("/rule", rule.as_str()), ("/dropped", "")])
    })?;

    set_default(fixture, &["all", "!metadata", "!private", "*.egress.test"])?;
    allowed("public.egress.test")?;
    refused(&private)?;
    refused("private.egress.test")?;
    let create = ["service", "create", "--detach", "--network", "host", "skep-test"];
    let error = fixture.node(2).docker(&create)?.refused()?;
    ensure!(error.contains("skep.network.egress=all"), "{error}");

    set_default(fixture, &["all", "!private", &format!("{private}:{PORT}")])?;
    allowed(&private)?;

    set_default(fixture, &["none"])?;
    refused(&public)?;
    let update = ["service", "update", "--quiet", "--detach", "--label-add"];
    fixture.docker(&[&update[..], &["skep.network.egress=all", SERVICE]].concat())?;
    fixture.node(1).wait_until_all_applied()?;
    allowed(&public)
}

/// The service is only on the ingress network.
fn the_guides_default_egress_closes_only_metadata(fixture: &Fixture) -> Result<()> {
    let guide = std::fs::read_to_string(workspace().join("docs/guides/egress.md"))?;
    let line = guide.lines().find_map(|line| line.strip_suffix("# enforce"));
    let words = line
        .context("no command in the guide")?
        .split_whitespace()
        .skip(4);
    let rules = Vec::from_iter(words.map(|word| word.trim_matches('\'')));
    fixture.node(1).skep(&["metrics", "on"])?;
    let checked = set_default(fixture, &rules).and_then(|()| check_published(fixture));
    let reset = set_default(fixture, &["all"]);
    fixture.node(1).skep(&["metrics", "off"])?;
    checked
        .and(reset)
        .and(swarm::remove(&fixture.cluster, &[SERVICE]))
}

fn check_published(fixture: &Fixture) -> Result<()> {
    let create = ["service", "create", "--quiet", "--detach", "--name", SERVICE];
    fixture.docker(&[&create[..], &["-p", "8403:80", "skep-test"]].concat())?;
    swarm::wait_for_replicas(fixture.node(1), SERVICE, "1/1", DEFAULT_TIMEOUT)?;
    let task = swarm::containers(&fixture.cluster, SERVICE)?
        .pop()
        .context("no task")?;
    let outside = &fixture.cluster.client;
    let _server = outside.start(&["serve", "--port", PORT])?;
    until("the outside server", DEFAULT_TIMEOUT, || {
        expect(fixture, &task, &OUTSIDE_ADDRESS.to_string(), "").map(Some)
    })?;
    expect(fixture, &task, "169.254.169.254", "refused")?;
    let mut urls = vec!["http://169.254.1.53:7946/targets".to_string()];
    for node in &fixture.cluster.nodes {
        outside.get(&format!("http://{}:8403/", node.address()), 1)?[0].server_info()?;
        urls.push(format!("http://{}:7946/metrics", node.address()));
    }
    for url in urls {
        let wget = ["exec", &task.id, "wget", "-qO", "/dev/null", &url];
        until(&url, DEFAULT_TIMEOUT, || {
            fixture.node(task.node).engine(&wget)?.ok().map(Some)
        })?;
    }
    set_default(fixture, &["none"])?;
    expect(fixture, &task, &OUTSIDE_ADDRESS.to_string(), "refused")
}
