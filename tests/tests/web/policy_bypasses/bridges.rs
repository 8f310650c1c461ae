//! A container on a bridge network connects to the restricted ports of a service with ingress rules.

use std::net::SocketAddr;

use anyhow::Result;
use skep_tests::network::CLIENT_ADDRESS;
use skep_tests::{client, until};

use super::scene::{HOST_PORT, SERVER, Scene, docker};
use crate::DEFAULT_TIMEOUT;
use crate::fixture::Fixture;

/// The name of the bridge network, and of its container.
const BRIDGED: &str = "bridged";

pub fn run(fixture: &Fixture) -> Result<()> {
    Scene::run(fixture, "", |scene| {
        docker(
            fixture,
            &format!("network create --ipv6 --subnet fd00:67::/64 {BRIDGED}"),
        )?;
        let start = format!("run --detach --name {BRIDGED} --network {BRIDGED} skep-test");
        let result = docker(fixture, &start).and_then(|_| check(scene));
        let removed = docker(fixture, &format!("rm --force {BRIDGED}"))
            .and_then(|_| docker(fixture, &format!("network rm {BRIDGED}")));
        result.and(removed.map(drop))
    })
}

fn check(scene: &Scene<'_>) -> Result<()> {
    let targets = scene.targets();
    let ipv4_targets = Vec::from_iter(targets.iter().copied().filter(SocketAddr::is_ipv4));
    // An allow list alone does not apply to containers.
    scene.set_label(SERVER, &format!("skep.ingress.allow={CLIENT_ADDRESS}"))?;
    for target in &ipv4_targets {
        scene.wait_until_reached(BRIDGED, *target)?;
    }
    // Older Engines do not masquerade IPv6. Without the rule, IPv6 to another node then times out.
    scene.wait_until_reached(BRIDGED, SocketAddr::new(scene.addresses(1)[1], HOST_PORT))?;

    scene.set_label(SERVER, "skep.network.from=none")?;
    for target in targets {
        // The nodes may not know each other's new IPv6 addresses yet.
        until("the refusal", DEFAULT_TIMEOUT, || {
            scene.assert_refused(BRIDGED, target).map(Some)
        })?;
    }
    // The node's processes and the clients on the list still connect.
    for target in ipv4_targets {
        let url = format!("http://{target}/");
        client::replies(&scene.fixture.node(1).testbox(&["get", &url])?)?[0].server_info()?;
        scene.fixture.cluster.client.get(&url, 1)?[0].server_info()?;
    }
    Ok(())
}
