//! A service's name server is a node's address, and the service itself publishes port 53 there.

use std::net::SocketAddr;

use anyhow::Result;
use skep_tests::until;

use super::scene::{CLIENT, MESH_PORT, Scene};
use crate::DEFAULT_TIMEOUT;
use crate::fixture::Fixture;

const NAME: &str = "own.policy.test";

pub fn run(fixture: &Fixture) -> Result<()> {
    let server = fixture.node(2).address().to_string();
    Scene::run(fixture, &format!("--dns {server} -p 53:53/udp"), |scene| {
        check(scene, &server)
    })
}

fn check(scene: &Scene<'_>, server: &str) -> Result<()> {
    let (fixture, client) = (scene.fixture, scene.client.as_str());
    let target = SocketAddr::new(scene.addresses(3)[0], MESH_PORT);
    scene.wait_until_reached(client, target)?;
    scene.set_label(CLIENT, &format!("skep.network.egress={NAME}"))?;
    let record = format!("{NAME} {}", target.ip());
    fixture.docker(&["exec", "--detach", client, "skep-testbox", "names", &record])?;
    until("the service's response to its node", DEFAULT_TIMEOUT, || {
        fixture
            .node(1)
            .testbox(&["resolve", NAME, "--server", server])?
            .ok()
            .map(Some)
    })?;
    let resolve = ["exec", client, "skep-testbox", "resolve", NAME];
    fixture.node(1).docker(&resolve)?.refused()?;
    scene.assert_refused(client, target)
}
