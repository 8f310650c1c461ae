//! A container sends a PROXY header to a gateway whose `trusted-ips` cover all addresses.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use skep_tests::{client, until};

use super::scene::{CLIENT, Scene, docker};
use crate::DEFAULT_TIMEOUT;
use crate::fixture::Fixture;

/// The port on which a gateway task listens for HTTP.
const TASK_PORT: u16 = 8080;
const HOST_PORT: u16 = 8322;
const HEADER: [&str; 2] = ["--proxy-for", "203.0.113.7"];
/// No route matches the requests, so a request that the gateway accepts gets this status.
const ACCEPTED: u16 = 404;
const REFUSED: u16 = 400;

pub fn run(fixture: &Fixture) -> Result<()> {
    let port = format!("mode=host,published={HOST_PORT},target={TASK_PORT}");
    let add = format!(
        "--publish-add {port} --label-add skep.ingress.ipv6=true \
         --label-add skep.gateway.trusted-ips=0.0.0.0/0,::/0"
    );
    let result = update_gateway(fixture, &add, 3).and_then(|()| Scene::run(fixture, "", check));
    let remove =
        format!("--publish-rm {port} --label-rm skep.ingress.ipv6 --label-rm skep.gateway.trusted-ips");
    result.and(update_gateway(fixture, &remove, 0))
}

/// Updates the gateway, and waits until `with_port` of its tasks have the host port.
fn update_gateway(fixture: &Fixture, options: &str, with_port: usize) -> Result<()> {
    docker(
        fixture,
        &format!("service update --quiet --detach {options} skep-gateway"),
    )?;
    until("the new gateway tasks", DEFAULT_TIMEOUT * 3, || {
        let list = "service ps --filter desired-state=running --format {{.Ports}} skep-gateway";
        let ports = docker(fixture, list)?;
        let count = ports
            .lines()
            .filter(|line| line.contains(&format!(":{HOST_PORT}->")))
            .count();
        ensure!(count == with_port, "{ports}");
        Ok(Some(()))
    })?;
    fixture.wait_until_settled()
}

fn check(scene: &Scene<'_>) -> Result<()> {
    let gateways = scene.add_route()?;
    let addresses = [1, 2].into_iter().flat_map(|node| scene.addresses(node));
    let published = addresses.flat_map(|address| [80, HOST_PORT].map(|port| SocketAddr::new(address, port)));
    let published: Vec<SocketAddr> = published.collect();
    for target in &published {
        until(
            &format!("{target} to accept an outside proxy"),
            DEFAULT_TIMEOUT,
            || {
                let url = format!("http://{target}/");
                let output = scene
                    .fixture
                    .cluster
                    .client
                    .testbox(&["get", &url, HEADER[0], HEADER[1]])?;
                let reply = client::replies(&output)?.pop().context("no reply")?;
                ensure!(reply.status == ACCEPTED, "{reply:?}");
                Ok(Some(()))
            },
        )?;
        assert_header_is_refused(scene, *target)?;
    }
    for gateway in &gateways {
        for address in scene.overlay_addresses(gateway)? {
            assert_header_is_refused(scene, SocketAddr::new(address, TASK_PORT))?;
        }
    }
    // A confined container has another source address, and cannot use IPv6 at published ports.
    scene.set_label(CLIENT, "skep.network.egress=192.168.50.0/24")?;
    let mut ipv4 = published.into_iter().filter(SocketAddr::is_ipv4);
    ipv4.try_for_each(|target| assert_header_is_refused(scene, target))
}

fn assert_header_is_refused(scene: &Scene<'_>, target: SocketAddr) -> Result<()> {
    let target = target.to_string();
    for (options, status) in [(&[][..], ACCEPTED), (&HEADER[..], REFUSED)] {
        // The nodes may not know each other's new IPv6 addresses yet.
        until(&format!("{status} from {target}"), DEFAULT_TIMEOUT, || {
            let reply = scene.fixture.request(1, &scene.client, &target, options)?;
            ensure!(reply.status == status, "{reply:?}");
            Ok(Some(()))
        })?;
    }
    Ok(())
}
