//! A container is on an isolated network, and its default route leads through a bridge network. It connects
//! to published ports.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use skep_tests::network::CLIENT_ADDRESS;
use skep_tests::until;

use super::host_ports::CONFINED_PREFIX;
use super::scene::{HOST_PORT, MESH_PORT, NETWORK, SERVER, Scene, docker};
use crate::DEFAULT_TIMEOUT;
use crate::fixture::Fixture;

/// Docker takes the default route from the network whose name comes first.
const BRIDGE: &str = "a_bridge";
const ISOLATED: &str = "isolated_elsewhere";
/// A container on the bridge and on overlay networks.
const BOTH: &str = "on_both";
/// A container that is only on the bridge.
const NEIGHBOUR: &str = "on_bridge";

pub fn run(fixture: &Fixture) -> Result<()> {
    Scene::run(fixture, "", |scene| {
        let subnets = "--subnet 10.166.0.0/24 --subnet fd00:68::/64";
        docker(fixture, &format!("network create --ipv6 {subnets} {BRIDGE}"))?;
        let result = start_containers(fixture).and_then(|()| check(scene));
        let removed = docker(fixture, &format!("rm --force {BOTH} {NEIGHBOUR}"))
            .and_then(|_| docker(fixture, &format!("network rm {BRIDGE}")));
        result.and(removed.map(drop))
    })
}

fn start_containers(fixture: &Fixture) -> Result<()> {
    for name in [BOTH, NEIGHBOUR] {
        docker(
            fixture,
            &format!("run --detach --name {name} --network {BRIDGE} skep-test"),
        )?;
    }
    docker(fixture, &format!("network connect {NETWORK} {BOTH}"))?;
    let pid = fixture.docker(&["inspect", "--format", "{{.State.Pid}}", BOTH])?;
    let has_route = format!("nsenter --net --target {pid} ip route show default | grep 'via 10.166.0.1 '");
    fixture.node(1).exec(&["sh", "-ec", &has_route])?.ok()?;
    Ok(())
}

fn check(scene: &Scene<'_>) -> Result<()> {
    let node = scene.fixture.node(1);
    let ipv4_targets = Vec::from_iter(scene.targets().into_iter().filter(SocketAddr::is_ipv4));
    let assert_seen = |container: &str, is_confined: bool| -> Result<()> {
        for target in &ipv4_targets {
            let seen = scene.wait_until_reached(container, *target)?;
            ensure!(
                seen.starts_with(CONFINED_PREFIX) == is_confined,
                "{target} sees {container} as {seen}"
            );
        }
        Ok(())
    };
    let ipv6_targets = [HOST_PORT, MESH_PORT].map(|port| SocketAddr::new(scene.addresses(1)[1], port));
    assert_seen(BOTH, false)?;
    scene.wait_until_reached(BOTH, ipv6_targets[0])?;

    node.skep(&["net", "isolate", "on", NETWORK])?;
    node.wait_until_all_applied()?;
    assert_seen(BOTH, true)?;
    assert_seen(NEIGHBOUR, false)?;
    for target in ipv6_targets {
        let reply = scene.request(BOTH, target)?;
        ensure!(!reply.error.is_empty(), "{target} is reached: {reply:?}");
    }

    // In audit mode, isolation neither protects the server nor confines the client.
    node.skep(&["net", "isolate", "on", NETWORK, "--audit"])?;
    scene.set_label(SERVER, &format!("skep.ingress.allow={CLIENT_ADDRESS}"))?;
    assert_seen(BOTH, false)?;
    node.skep(&["net", "isolate", "off", NETWORK])?;

    // The client is now confined by another network than the server's, so only the client is restricted.
    let create = "network create --driver overlay --attachable --label skep.network.isolate=true";
    docker(scene.fixture, &format!("{create} {ISOLATED}"))?;
    docker(scene.fixture, &format!("network connect {ISOLATED} {BOTH}"))?;
    let result = ipv4_targets.iter().try_for_each(|target| {
        until("the refusal", DEFAULT_TIMEOUT, || {
            scene.assert_refused(BOTH, *target).map(Some)
        })
        .map(drop)
    });
    let result = result.and_then(|()| assert_seen(NEIGHBOUR, false));
    docker(scene.fixture, &format!("network disconnect {ISOLATED} {BOTH}"))?;
    until("the network's removal", DEFAULT_TIMEOUT, || {
        docker(scene.fixture, &format!("network rm {ISOLATED}")).map(Some)
    })?;
    result
}
