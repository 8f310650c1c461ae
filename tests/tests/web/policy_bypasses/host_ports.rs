//! A confined container connects to published ports on its own node and on another. The server must not see
//! an address of a node or a bridge.

use anyhow::{Result, ensure};
use skep_tests::flows::FlowStream;
use skep_tests::{client, until};

use super::scene::{CLIENT, HOST_PORT, NETWORK, Scene};
use crate::DEFAULT_TIMEOUT;
use crate::fixture::Fixture;

pub const CONFINED_PREFIX: &str = "198.18.";

pub fn run(fixture: &Fixture) -> Result<()> {
    Scene::run(fixture, "", check)
}

fn check(scene: &Scene<'_>) -> Result<()> {
    for target in scene.targets() {
        let seen = scene.wait_until_reached(&scene.client, target)?;
        ensure!(
            !seen.starts_with(CONFINED_PREFIX),
            "{target} sees {seen} without rules"
        );
    }
    let node = scene.fixture.node(1);
    node.skep(&["net", "isolate", "on", NETWORK, "--audit"])?;
    assert_ipv6_is_audited(scene)?;
    node.skep(&["net", "isolate", "on", NETWORK])?;
    node.wait_until_all_applied()?;
    assert_confined(scene)?;

    let url = format!("http://{}:{HOST_PORT}/", scene.addresses(2)[0]);
    let seen = client::replies(&node.testbox(&["get", &url])?)?[0]
        .server_info()?
        .client;
    ensure!(
        seen == node.address().to_string(),
        "a process of the node appears as {seen}"
    );

    node.skep(&["net", "isolate", "off", NETWORK])?;
    scene.set_label(CLIENT, "skep.network.egress=192.168.50.0/24,2001:db8:50::/64")?;
    assert_confined(scene)
}

fn assert_ipv6_is_audited(scene: &Scene<'_>) -> Result<()> {
    let flows = FlowStream::start(scene.fixture.node(1), &["--verdict", "audited"])?;
    for target in scene.targets().into_iter().filter(|target| target.is_ipv6()) {
        let (address, port) = (target.ip().to_string(), target.port().to_string());
        until(&format!("the audit of {target}"), DEFAULT_TIMEOUT, || {
            scene.request(&scene.client, target)?.server_info()?;
            flows.find(&[("/to/address", address.as_str()), ("/to/port", port.as_str())])
        })?;
    }
    Ok(())
}

fn assert_confined(scene: &Scene<'_>) -> Result<()> {
    for target in scene.targets() {
        if target.is_ipv4() {
            let seen = scene.wait_until_reached(&scene.client, target)?;
            ensure!(seen.starts_with(CONFINED_PREFIX), "{target} sees {seen}");
        } else {
            // The nodes may not know each other's new IPv6 addresses yet.
            until("the refusal of IPv6", DEFAULT_TIMEOUT, || {
                scene.assert_refused(&scene.client, target).map(Some)
            })?;
        }
    }
    Ok(())
}
