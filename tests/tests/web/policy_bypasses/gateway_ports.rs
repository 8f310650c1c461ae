//! The gateways connect to a routed port and to another port of the same tasks.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use skep_tests::swarm::{self, TaskContainer};

use super::scene::{SERVER, Scene};
use crate::fixture::Fixture;

const UNROUTED_PORT: u16 = 81;

pub fn run(fixture: &Fixture) -> Result<()> {
    Scene::run(fixture, "", check)
}

fn check(scene: &Scene<'_>) -> Result<()> {
    let gateways = scene.add_route()?;
    for gateway in &gateways {
        scene.overlay_addresses(gateway)?;
    }
    for task in swarm::containers(&scene.fixture.cluster, SERVER)? {
        let serve = format!(
            "exec --detach {} skep-testbox serve --address :: --port {UNROUTED_PORT}",
            task.id
        );
        scene
            .fixture
            .node(task.node)
            .engine(&Vec::from_iter(serve.split(' ')))?
            .ok()?;
        for address in scene.overlay_addresses(&task)? {
            // The port is open, so only policy can refuse the gateway.
            scene.wait_until_reached(&scene.client, SocketAddr::new(address, UNROUTED_PORT))?;
            for gateway in &gateways {
                expect(scene, gateway, SocketAddr::new(address, 80), "")?;
                expect(scene, gateway, SocketAddr::new(address, UNROUTED_PORT), "refused")?;
            }
        }
    }
    Ok(())
}

fn expect(scene: &Scene<'_>, gateway: &TaskContainer, target: SocketAddr, error: &str) -> Result<()> {
    let reply = scene.fixture.request_as_gateway(gateway, &target.to_string())?;
    ensure!(
        reply.error == error,
        "node {} to {target}: {reply:?}",
        gateway.node
    );
    Ok(())
}
