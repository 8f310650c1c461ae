//! Tests that the running gateway joins the network of each routed service, even if that network is
//! encrypted. The gateway must not prevent the removal of these networks.

use anyhow::{Context, Result, ensure};
use skep_tests::suite::{Test, gate};
use skep_tests::{swarm, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[gate(
    "gateway_joins_and_leaves_networks",
    gateway_joins_and_leaves_networks,
)];

fn gateway_joins_and_leaves_networks(fixture: &Fixture) -> Result<()> {
    let gateways = swarm::containers(&fixture.cluster, "skep-gateway")?;
    // Docker would move this route to the new network, whose name sorts first.
    let default_route = || {
        let node = fixture.node(gateways[0].node);
        let pid = node.docker_ok(&["inspect", "--format={{.State.Pid}}", &gateways[0].id])?;
        let routes = format!("/proc/{pid}/net/route");
        node.exec(&["grep", "-P", r"^\w+\t00000000\t", &routes])?.ok()
    };
    let route = default_route()?;
    fixture.docker(&[
        "network",
        "create",
        "--driver",
        "overlay",
        "--opt",
        "encrypted",
        "a-secret",
    ])?;
    let create = [
        "service",
        "create",
        "--quiet",
        "--detach",
        "--name",
        "vault",
        "--network",
        "a-secret",
    ];
    let labels = [
        "--label",
        "skep.http.port=80",
        "--label",
        "skep.http.routers.vault.rule=Host(`vault.example.com`) || Host(`skep-gateway`)",
    ];
    fixture.docker(&[&create[..], &labels, &["skep-test"]].concat())?;
    fixture.wait_for("http://vault.example.com/", 200)?;
    ensure!(
        swarm::containers(&fixture.cluster, "skep-gateway")? == gateways,
        "the gateways were replaced"
    );
    ensure!(
        default_route()? == route,
        "the default route has moved from {route}"
    );
    containers_reach_the_gateway_by_name(fixture)?;
    // As `docker stack rm` does it: the network goes right after the service.
    fixture.remove(&["vault"])?;
    fixture.docker(&["network", "rm", "a-secret"])?;
    swarm::wait_for_removal(&fixture.cluster, "vault", DEFAULT_TIMEOUT)?;
    fixture.wait_for("http://vault.example.com/", 404)?;
    Ok(())
}

/// A tunnel such as cloudflared needs a name for its origin.
fn containers_reach_the_gateway_by_name(fixture: &Fixture) -> Result<()> {
    let tasks = swarm::containers(&fixture.cluster, "vault")?;
    let task = tasks.first().context("vault has no task")?;
    let node = fixture.node(task.node);
    until("responses of skep-gateway", DEFAULT_TIMEOUT, || {
        let addresses = swarm::resolve(node, task.hostname(), "skep-gateway")?;
        ensure!(addresses.len() == 3, "{addresses:?}");
        let hosts = swarm::responding_hosts(node, task.hostname(), "http://skep-gateway:8080/", 10)?;
        ensure!(hosts == [task.hostname().to_string()].into(), "{hosts:?}");
        Ok(Some(()))
    })?;
    Ok(())
}
