//! Tests that labels create a route on every node, that tasks learn who the client is, and that only labelled
//! services become public.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_tests::suite::{Test, gate, slow};
use skep_tests::until;

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    gate("every_node_serves_a_route", every_node_serves_a_route),
    gate("a_task_sees_the_client", a_task_sees_the_client),
    slow("each_node_counts_requests", each_node_counts_requests),
    slow(
        "only_labelled_services_are_exposed",
        only_labelled_services_are_exposed,
    ),
    gate("gateway_ports_are_reserved", gateway_ports_are_reserved),
];

const SHOP: &[&str] = &[
    "traefik.enable=true",
    "traefik.http.routers.shop.rule=Host(`shop.example.com`)",
    "traefik.http.routers.shop.tls=true",
    "traefik.http.services.shop.loadbalancer.server.port=80",
];

fn every_node_serves_a_route(fixture: &Fixture) -> Result<()> {
    fixture.create("shop", 2, SHOP, &[])?;
    fixture.wait_for("https://shop.example.com/", 200)?;
    for node in 1..=3 {
        let plain = fixture.fetch(node, "http://shop.example.com/cart?id=7", &[])?;
        let target = "location: https://shop.example.com/cart?id=7";
        ensure!(
            plain.status == 301 && plain.text.to_lowercase().contains(target),
            "{plain:?}"
        );
        let http2 = fixture.fetch(node, "https://shop.example.com/", &["--http2"])?;
        ensure!(http2.text.starts_with("HTTP/2 200"), "{http2:?}");
        let other = fixture.fetch(node, "https://other.example.com/", &[])?;
        ensure!(other.status == 404, "{other:?}");
    }
    let listed = fixture.node(2).skep(&["gateway", "ls"])?;
    ensure!(
        listed.contains("Host(`shop.example.com`)") && listed.contains("serves"),
        "{listed}"
    );
    let tried = fixture
        .node(3)
        .skep(&["gateway", "test", "https://shop.example.com/"])?;
    ensure!(tried.matches("task ").count() == 2, "{tried}");
    fixture.remove(&["shop"])
}

fn each_node_counts_requests(fixture: &Fixture) -> Result<()> {
    let labels = [
        "skep.http.port=80",
        "skep.http.routers.first.rule=Host(`first.example.com`)",
        "skep.http.routers.second.rule=Host(`second.example.com`)",
    ];
    fixture.create("counted", 1, &labels, &[])?;
    fixture.wait_for("http://first.example.com/", 200)?;
    for _ in 0..5 {
        fixture.fetch(2, "http://second.example.com/", &[])?;
    }
    // Each node forwards connections to the gateways of all nodes.
    until("the counters", DEFAULT_TIMEOUT, || {
        let mut requests = 0;
        for node in &fixture.cluster.nodes {
            let stats: Value = serde_json::from_str(&node.skep(&["gateway", "stats", "--format", "json"])?)?;
            let rows = stats.as_array().context("no list")?.iter();
            let rows = rows.filter(|row| row["router"] == "second" && row["service"] == "counted");
            requests += rows.filter_map(|row| row["requests"].as_u64()).sum::<u64>();
        }
        Ok((requests == 5).then_some(()))
    })?;
    fixture.remove(&["counted"])
}

fn a_task_sees_the_client(fixture: &Fixture) -> Result<()> {
    fixture.create("shop", 1, SHOP, &[])?;
    fixture.wait_for("https://shop.example.com/", 200)?;
    let client = fixture.cluster.client.address();
    let forged = [
        "-H",
        "X-Forwarded-For: 1.2.3.4",
        "-H",
        "X_Forwarded_Proto: http",
        "-H",
        "X-Real-Ip: 1.2.3.4",
    ];
    for node in 1..=3 {
        let page = fixture.fetch(node, "https://shop.example.com/request", &forged)?;
        let text = page.text.to_lowercase();
        let lines: Vec<&str> = text.lines().collect();
        for header in [
            format!("x-forwarded-for: {client}"),
            format!("x-real-ip: {client}"),
            "x-forwarded-proto: https".to_string(),
            "x-forwarded-host: shop.example.com".to_string(),
            "host: shop.example.com".to_string(),
        ] {
            ensure!(lines.contains(&header.as_str()), "{header:?} is missing: {text}");
        }
        ensure!(
            !text.contains("1.2.3.4") && !text.contains("x_forwarded"),
            "{text}"
        );
    }
    fixture.remove(&["shop"])
}

fn only_labelled_services_are_exposed(fixture: &Fixture) -> Result<()> {
    // The routes lack traefik.enable, use a missing middleware, or are on an internal entry point.
    let silent = [
        "traefik.http.routers.silent.rule=Host(`silent.example.com`)",
        "traefik.http.services.silent.loadbalancer.server.port=80",
    ];
    let open = [
        "traefik.enable=true",
        "traefik.http.routers.admin.rule=Host(`admin.example.com`)",
        "traefik.http.routers.admin.entrypoints=web",
        "traefik.http.routers.admin.middlewares=auth@file",
        "traefik.http.services.admin.loadbalancer.server.port=80",
    ];
    let inside = [
        "traefik.enable=true",
        "traefik.http.routers.inside.rule=Host(`inside.example.com`)",
        "traefik.http.routers.inside.entrypoints=internal",
        "traefik.http.services.inside.loadbalancer.server.port=80",
    ];
    fixture.create("silent", 1, &silent, &[])?;
    fixture.create("admin", 1, &open, &[])?;
    fixture.create("inside", 1, &inside, &[])?;
    fixture.wait_for("http://admin.example.com/", 503)?;
    a_router_is_enough_unless_the_gateway_is_strict(fixture)?;
    fixture.wait_for("http://inside.example.com/", 404)?;
    let listed = fixture.node(1).skep(&["gateway", "ls"])?;
    ensure!(listed.contains("auth") && listed.contains("internal"), "{listed}");
    // Once the middleware is there, it guards the route.
    let password = "basicauth.users=admin:{SHA}2jmj7l5rSw0yVb/vlWAYkK/YBwk=";
    fixture
        .node(1)
        .skep(&["gateway", "middleware", "set", "auth", password])?;
    fixture.wait_for("http://admin.example.com/", 401)?;
    let known = fixture.fetch(2, "http://admin.example.com/", &["-u", "admin:"])?;
    ensure!(known.status == 200, "{known:?}");
    fixture.node(1).skep(&["gateway", "middleware", "rm", "auth"])?;
    fixture.wait_for("http://admin.example.com/", 503)?;
    fixture.remove(&["silent", "admin", "inside"])
}

fn a_router_is_enough_unless_the_gateway_is_strict(fixture: &Fixture) -> Result<()> {
    const URL: &str = "http://silent.example.com/";
    let on = |options: &[&str]| fixture.node(1).skep(&[&["gateway", "on"], options].concat());
    fixture.wait_for(URL, 200)?;
    let preview = on(&["--dry-run"])?;
    let mentions = |start: &str| {
        let mut paragraphs = preview.split("\n\n");
        paragraphs
            .any(|remark| remark.contains(start) && remark.contains("silent") && !remark.contains("admin"))
    };
    ensure!(
        mentions("serve only HTTP") && mentions("no label traefik.enable"),
        "{preview}"
    );
    on(&["--strict"])?;
    fixture.wait_for(URL, 404)?;
    // A gateway without this label stays strict, whatever else is changed.
    fixture.docker(&[
        "service",
        "update",
        "--detach",
        "--label-rm",
        "skep.gateway.strict",
        "skep-gateway",
    ])?;
    on(&["--acme", "false", "--email", "ops@example.com"])?;
    let listed = fixture.node(1).skep(&["gateway", "ls"])?;
    ensure!(
        listed.contains("the gateway is strict") && !listed.contains("no such setting"),
        "{listed}"
    );
    fixture.wait_for(URL, 404)?;
    ensure!(
        on(&["--set", "strikt=false"]).is_err(),
        "a misspelt setting was stored"
    );
    on(&["--strict=false"])?;
    fixture.wait_for(URL, 200)?;
    fixture.docker(&[
        "service",
        "update",
        "--detach",
        "--label-add",
        "traefik.enable=false",
        "silent",
    ])?;
    fixture.wait_for(URL, 404).map(drop)
}

fn gateway_ports_are_reserved(fixture: &Fixture) -> Result<()> {
    let refused = fixture
        .node(1)
        .docker(&["service", "create", "--detach", "-p", "443:80", "skep-test"])?;
    let error = refused.refused()?;
    ensure!(
        error.contains("already in use by service 'skep-gateway'"),
        "{error}"
    );
    Ok(())
}
