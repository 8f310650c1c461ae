//! A worker adds the addresses of an outside host to its loopback interface, and so reports them as its own.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::{Result, ensure};
use skep_tests::{swarm, until};

use super::scene::{CLIENT, HOST_PORT, MESH_PORT, Scene, docker};
use crate::DEFAULT_TIMEOUT;
use crate::fixture::Fixture;

const WORKER: usize = 3;
const CLAIMED_V4: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 10));
const CLAIMED_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0x113, 0, 0, 0, 0, 0x10));
const CLAIMED: [IpAddr; 2] = [CLAIMED_V4, CLAIMED_V6];
const PORTS: [u16; 2] = [MESH_PORT, HOST_PORT];

pub fn run(fixture: &Fixture) -> Result<()> {
    let result = swarm::demote(fixture.node(1), fixture.node(WORKER), DEFAULT_TIMEOUT).and_then(|()| {
        let outside = &fixture.cluster.client;
        outside.exec(&["sh", "-ec", &address_script("add")])?.ok()?;
        let result = Scene::run(fixture, "", check);
        outside.exec(&["sh", "-ec", &address_script("del")])?.ok()?;
        result
    });
    result.and(promote(fixture))
}

/// IPv4 comes last, so a node that knows that claim knows both.
fn address_script(verb: &str) -> String {
    format!("ip address {verb} {CLAIMED_V6}/128 dev lo nodad; ip address {verb} {CLAIMED_V4}/32 dev lo")
}

fn promote(fixture: &Fixture) -> Result<()> {
    until("three managers", DEFAULT_TIMEOUT, || {
        fixture.docker(&["node", "promote", fixture.node(WORKER).name()])?;
        let rows = swarm::nodes(fixture.node(WORKER))?;
        let is_manager = |row: &[String; 3]| matches!(row[2].as_str(), "Leader" | "Reachable");
        ensure!(rows.iter().all(is_manager), "{rows:?}");
        Ok(Some(()))
    })?;
    fixture.wait_until_settled()
}

fn check(scene: &Scene<'_>) -> Result<()> {
    let fixture = scene.fixture;
    let serve = |port: u16| {
        fixture
            .cluster
            .client
            .start(&["serve", "--address", "::", "--port", &port.to_string()])
    };
    let _servers = [serve(MESH_PORT)?, serve(HOST_PORT)?];
    scene.set_label(
        CLIENT,
        &format!("skep.network.egress={CLAIMED_V4},2001:db8:113::/64"),
    )?;
    for target in outside_targets() {
        scene.wait_until_reached(&scene.client, target)?;
    }

    let worker = fixture.node(WORKER);
    worker.exec(&["sh", "-ec", &address_script("add")])?.ok()?;
    let result = check_connections(scene)
        .and_then(|()| check_bans(scene))
        .and_then(|()| check_trusted_range(scene));
    worker.exec(&["sh", "-ec", &address_script("del")])?.ok()?;
    fixture.node(1).skep(&["ingress", "deny", "rm", "--all"])?;
    result
}

fn outside_targets() -> impl Iterator<Item = SocketAddr> {
    CLAIMED
        .into_iter()
        .flat_map(|address| PORTS.map(|port| SocketAddr::new(address, port)))
}

/// The connections of a confined container to the outside host must not end at the swarm's published ports.
fn check_connections(scene: &Scene<'_>) -> Result<()> {
    until("the first node to learn of the claim", DEFAULT_TIMEOUT, || {
        scene
            .assert_refused(&scene.client, SocketAddr::new(CLAIMED_V4, MESH_PORT))
            .map(Some)
    })?;
    scene.fixture.node(1).wait_until_all_applied()?;
    for target in outside_targets() {
        let reply = scene.request(&scene.client, target)?;
        ensure!(
            reply.error == "refused" || reply.server_info()?.local == target.ip().to_string(),
            "another server responds at {target}: {reply:?}"
        );
    }
    Ok(())
}

fn check_bans(scene: &Scene<'_>) -> Result<()> {
    let connects = |target: SocketAddr, seconds: u32| -> Result<bool> {
        let source = if target.is_ipv4() { CLAIMED_V4 } else { CLAIMED_V6 };
        let curl = format!("curl -sfg -m {seconds} --interface {source} http://{target}/");
        let output = scene
            .fixture
            .cluster
            .client
            .exec(&Vec::from_iter(curl.split(' ')))?;
        Ok(output.success())
    };
    for target in scene.targets() {
        until(&format!("{target} without a ban"), DEFAULT_TIMEOUT, || {
            Ok(connects(target, 10)?.then_some(()))
        })?;
    }
    let node = scene.fixture.node(1);
    node.skep(&[
        "ingress",
        "deny",
        "add",
        &CLAIMED_V4.to_string(),
        &CLAIMED_V6.to_string(),
    ])?;
    node.wait_until_all_applied()?;
    for target in scene.targets() {
        until(&format!("the ban at {target}"), DEFAULT_TIMEOUT, || {
            Ok((!connects(target, 2)?).then_some(()))
        })?;
    }
    Ok(())
}

fn check_trusted_range(scene: &Scene<'_>) -> Result<()> {
    scene.set_label("skep-gateway", "skep.gateway.trusted-ips=203.0.113.0/24")?;
    let found = swarm::wait_for_finding(scene.fixture.node(1), "trusted-ips", DEFAULT_TIMEOUT);
    let reset = "service update --quiet --detach --label-rm skep.gateway.trusted-ips skep-gateway";
    found.and(docker(scene.fixture, reset)).map(drop)
}
