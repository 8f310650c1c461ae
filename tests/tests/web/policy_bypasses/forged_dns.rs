//! A container with its own name server responds to the queries for an allowed name itself.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use skep_tests::network::CLIENT_ADDRESS;
use skep_tests::{Output, until};

use super::scene::{CLIENT, MESH_PORT, Scene};
use crate::DEFAULT_TIMEOUT;
use crate::fixture::Fixture;

pub fn run(fixture: &Fixture) -> Result<()> {
    Scene::run(fixture, &format!("--dns {CLIENT_ADDRESS}"), check)
}

fn check(scene: &Scene<'_>) -> Result<()> {
    for target in scene.targets() {
        scene.wait_until_reached(&scene.client, target)?;
    }
    let server = CLIENT_ADDRESS.to_string();
    scene.set_label(CLIENT, &format!("skep.network.egress={server}:53,*.policy.test"))?;
    // The real server knows only the third node, and the container's knows only the other two.
    let real = ["names", &records(scene, 3), "--listen", &server];
    let _real = scene.fixture.cluster.client.start(&real)?;
    start_forger(scene, &server)?;

    until("the response of the real server", DEFAULT_TIMEOUT, || {
        resolve(scene, 3, &[])?.ok().map(Some)
    })?;
    scene.wait_until_reached(&scene.client, SocketAddr::new(scene.addresses(3)[0], MESH_PORT))?;
    for (node, kind) in [(1, "A"), (1, "AAAA"), (2, "A"), (2, "AAAA")] {
        until("a forged response", DEFAULT_TIMEOUT, || {
            resolve(scene, node, &["--type", kind, "--server", &server])?
                .ok()
                .map(Some)
        })?;
        let error = resolve(scene, node, &["--type", kind])?.refused()?;
        ensure!(error.contains("NXDOMAIN"), "{error}");
    }
    let mut targets = scene.targets().into_iter();
    targets.try_for_each(|target| scene.assert_refused(&scene.client, target))
}

/// The table of a name server that knows both addresses of one node.
fn records(scene: &Scene<'_>, node: u16) -> String {
    let addresses = scene.addresses(node);
    addresses
        .map(|address| format!("node{node}.policy.test {address} "))
        .concat()
}

/// Starts a name server at the real server's address inside the container. An attacker has the same effect
/// with a raw socket.
fn start_forger(scene: &Scene<'_>, server: &str) -> Result<()> {
    let fixture = scene.fixture;
    let pid = fixture.docker(&["inspect", "--format", "{{.State.Pid}}", &scene.client])?;
    let add = format!("nsenter --net --target {pid} ip address add {server}/32 dev lo");
    fixture.node(1).exec(&["sh", "-ec", &add])?.ok()?;
    let table = [1, 2].map(|node| records(scene, node)).concat();
    let names = [
        "exec",
        "--detach",
        &scene.client,
        "skep-testbox",
        "names",
        &table,
        "--listen",
        server,
    ];
    fixture.docker(&names).map(drop)
}

fn resolve(scene: &Scene<'_>, node: u16, options: &[&str]) -> Result<Output> {
    let name = format!("node{node}.policy.test");
    let resolve = ["exec", &scene.client, "skep-testbox", "resolve", &name];
    scene.fixture.node(1).docker(&[&resolve[..], options].concat())
}
