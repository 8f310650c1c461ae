//! Tests that the swarm orders a certificate from an ACME server (`pebble`), which checks the challenge
//! through one node. Afterwards, all nodes must have the certificate. Also tests a wildcard certificate,
//! which is validated through BIND.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_tests::acme::{AcmeEndpoints, AcmeServer};
use skep_tests::health::{Repair, check_fault_among_others};
use skep_tests::suite::{Test, gate, slow};
use skep_tests::until;

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    gate("a_certificate_is_ordered", a_certificate_is_ordered),
    slow("an_order_outlives_its_leader", an_order_outlives_its_leader),
    slow(
        "a_wildcard_is_ordered_through_dns",
        a_wildcard_is_ordered_through_dns,
    ),
];

const LABELS: &[&str] = &[
    "traefik.enable=true",
    "traefik.http.routers.bank.rule=Host(`bank.example.com`)",
    "traefik.http.routers.bank.tls.certresolver=le",
    "traefik.http.services.bank.loadbalancer.server.port=80",
];

fn a_certificate_is_ordered(fixture: &Fixture) -> Result<()> {
    let server = start_acme(fixture, 2)?;
    let (_, took) = until("a certificate on all nodes", DEFAULT_TIMEOUT, || {
        has_certificate(fixture, &[1, 2, 3])
    })
    .with_context(|| server.log())?;
    println!("    ordered, and on all nodes after {took:.1?}");
    // The order has ended, and is no longer listed.
    until("the end of the order", DEFAULT_TIMEOUT, || {
        let listed = fixture
            .node(2)
            .skep(&["gateway", "certificate", "ls", "--format", "json"])?;
        let listed: Value = serde_json::from_str(&listed)?;
        let rows = listed["certificates"].as_array().context("no list")?;
        let its_own = rows.iter().filter(|row| row["title"] == "bank.example.com");
        let states: Vec<&Value> = its_own.map(|row| &row["state"]).collect();
        ensure!(states == ["valid"], "{listed}");
        Ok(Some(()))
    })?;
    end(fixture)
}

/// The next leader goes on with the order, and places no other.
fn an_order_outlives_its_leader(fixture: &Fixture) -> Result<()> {
    let leader = leader(fixture)?;
    let others: Vec<usize> = (1..=3).filter(|node| *node != leader).collect();
    let server = start_acme(fixture, others[0])?;
    let observer = fixture.node(others[1]);
    until(
        "the challenge response for the ACME server",
        DEFAULT_TIMEOUT,
        || {
            let configs = observer.docker_ok(&["config", "ls", "--format", "{{.Name}}"])?;
            Ok(configs.contains("gateway-challenge-bank").then_some(()))
        },
    )
    .with_context(|| server.log())?;
    fixture.node(leader).kill()?;
    let (_, took) = until("a certificate on both nodes", DEFAULT_TIMEOUT, || {
        has_certificate(fixture, &others)
    })
    .with_context(|| server.log())?;
    println!("    on both other nodes {took:.1?} after the death of the leader");
    let orders = server.log().matches("POST /order-plz").count();
    ensure!(orders == 1, "{orders} orders: {}", server.log());
    let dead = fixture.node(leader);
    let text = format!("node {} is down", dead.name());
    check_fault_among_others(observer, &text, Repair::By(&|| dead.revive()))?;
    until("a certificate on all nodes", DEFAULT_TIMEOUT, || {
        has_certificate(fixture, &[1, 2, 3])
    })?;
    end(fixture)?;
    fixture.wait_until_settled()
}

fn a_wildcard_is_ordered_through_dns(fixture: &Fixture) -> Result<()> {
    let client = &fixture.cluster.client;
    let endpoints = AcmeEndpoints {
        address: client.address(),
        names_lead_to: client.address(),
        http: 80,
        https: 443,
    };
    let server = AcmeServer::start_with_bind(endpoints, |program| client.space().command(program))?;
    create_config(fixture, "company-ca", server.roots())?;
    let more = [
        "traefik.http.routers.bank.tls.domains[0].main=example.com",
        "traefik.http.routers.bank.tls.domains[0].sans=*.example.com",
        "traefik.tcp.services.billing.loadbalancer.server.port=5432",
    ];
    fixture.create("bank", 1, &[LABELS, &more].concat(), &[])?;
    let node = fixture.node(1);
    let hint = "skep gateway on --wildcard '*.example.com'";
    let routes = node.skep(&["gateway", "ls"])?;
    ensure!(
        routes.contains(hint) && routes.contains(r#"ports: ["5432:5432"]"#),
        "{routes}"
    );

    let url = server.url();
    let on = [
        "gateway",
        "on",
        "--acme",
        &url,
        "--set",
        "acme-ca=company-ca",
        "--wildcard",
        "*.example.com",
    ];
    let refusal = node.skep_output(&on)?.refused()?;
    ensure!(refusal.contains("dns-challenge set example.com"), "{refusal}");
    let set = ["gateway", "dns-challenge", "set", "example.com"];
    node.skep(&[&set[..], &["--program", "/bin/false"]].concat())?;
    node.skep(&on)?;
    for listing in ["certificate", "dns-challenge"] {
        until("the error of the program", DEFAULT_TIMEOUT, || {
            let listed = node.skep(&["gateway", listing, "ls"])?;
            ensure!(listed.contains("/bin/false: present failed"), "{listed}");
            Ok(Some(()))
        })?;
    }

    let bind = client.address().to_string();
    let key = server.key_file().display().to_string();
    let provider = ["--rfc2136", &bind, "--key", &key, "--resolver", &bind];
    let use_bind = || node.skep(&[&set[..], &provider].concat()).map(drop);
    check_fault_among_others(node, "/bin/false: present failed", Repair::AdviceThen(&use_bind))?;
    until("both certificates on all nodes", DEFAULT_TIMEOUT, || {
        let listed = node.skep(&["gateway", "certificate", "ls"])?;
        ensure!(listed.matches(" valid").count() == 2, "{listed}");
        has_certificate(fixture, &[1, 2, 3])
    })
    .with_context(|| server.log() + &server.dns_log())?;
    let page = fixture.fetch(2, "https://bank.example.com/", &["-w", "%{certs}"])?;
    ensure!(
        page.status == 200 && page.text.contains("DNS:*.example.com"),
        "{page:?}"
    );
    let routes = node.skep(&["gateway", "ls"])?;
    ensure!(!routes.contains(hint), "{routes}");
    until("the removal of the records", DEFAULT_TIMEOUT, || {
        let configs = fixture.docker(&["config", "ls"])?;
        Ok((!configs.contains("gateway-record")).then_some(()))
    })?;
    let values = server.txt_values("example.com", |program| client.space().command(program))?;
    ensure!(values == [r#""foreign""#], "{values:?}");

    let filter = "label=skep.gateway.dns-challenge";
    let secret = fixture.docker(&["secret", "ls", "--format", "{{.Name}}", "--filter", filter])?;
    let mount = ["service", "update", "--detach", "--secret-add", &secret, "bank"];
    let refusal = node.docker(&mount)?.refused()?;
    ensure!(refusal.contains("no service can use it"), "{refusal}");
    let rm = ["gateway", "dns-challenge", "rm", "example.com"];
    let refusal = node.skep_output(&rm)?.refused()?;
    ensure!(refusal.contains("*.example.com needs this provider"), "{refusal}");
    node.skep(&["gateway", "on", "--set", "wildcards="])?;
    end(fixture)?;
    node.skep(&rm).map(drop)
}

/// Makes the swarm order a certificate from a server that validates the challenge through one node.
fn start_acme(fixture: &Fixture, names_lead_to: usize) -> Result<AcmeServer> {
    let client = &fixture.cluster.client;
    let endpoints = AcmeEndpoints {
        address: client.address(),
        names_lead_to: fixture.node(names_lead_to).address(),
        http: 80,
        https: 443,
    };
    let server = AcmeServer::start(endpoints, |program| client.space().command(program))?;
    create_config(fixture, "company-ca", server.roots())?;
    fixture.create("bank", 1, LABELS, &[])?;
    let issuer = issuer(fixture, 1)?;
    ensure!(!issuer.contains("Pebble"), "{issuer}");
    let url = server.url();
    let on = ["gateway", "on", "--acme", &url, "--set", "acme-ca=company-ca"];
    fixture.node(1).skep(&on)?;
    Ok(server)
}

/// Leaves nothing for the next test, and no certificate.
fn end(fixture: &Fixture) -> Result<()> {
    fixture.remove(&["bank"])?;
    fixture
        .node(1)
        .skep(&["gateway", "on", "--acme", "false", "--set", "acme-ca="])?;
    // The next server does not know the account of this one.
    for label in ["skep.gateway.certificate", "skep.gateway.account"] {
        let filter = format!("label={label}");
        let left = fixture.docker(&["secret", "ls", "--quiet", "--filter", &filter])?;
        for secret in left.split_whitespace() {
            fixture.docker(&["secret", "rm", secret])?;
        }
    }
    fixture.docker(&["config", "rm", "company-ca"]).map(drop)
}

fn leader(fixture: &Fixture) -> Result<usize> {
    let nodes = fixture.docker(&["node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}"])?;
    let name = nodes.lines().find_map(|line| line.strip_suffix(" Leader"));
    let name = name.with_context(|| format!("no leader: {nodes}"))?;
    let node = fixture.cluster.nodes.iter().find(|node| node.name() == name);
    Ok(node.with_context(|| format!("no node {name}"))?.number())
}

/// Whether these nodes show the certificate of the ACME server.
fn has_certificate(fixture: &Fixture, nodes: &[usize]) -> Result<Option<()>> {
    for node in nodes {
        if !issuer(fixture, *node)?.contains("Pebble") {
            return Ok(None);
        }
    }
    Ok(Some(()))
}

fn create_config(fixture: &Fixture, name: &str, text: &str) -> Result<()> {
    let file = fixture.cluster.directory().join(name);
    std::fs::write(&file, text).with_context(|| format!("write {}", file.display()))?;
    let file = file.display().to_string();
    fixture.docker(&["config", "create", name, &file]).map(drop)
}

/// Who signed the certificate that a node shows.
fn issuer(fixture: &Fixture, node: usize) -> Result<String> {
    let page = fixture.fetch(node, "https://bank.example.com/", &["-w", "%{certs}"])?;
    let line = page.text.lines().find(|line| line.starts_with("Issuer:"));
    Ok(line
        .with_context(|| format!("no certificate: {page:?}"))?
        .to_string())
}
