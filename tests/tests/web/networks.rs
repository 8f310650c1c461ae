//! Tests that the running gateway joins the network of each routed service, even if that network is encrypted. The gateway must not
//! prevent the removal of these networks.

use anyhow::{Result, ensure};
use skep_tests::suite::Test;
use skep_tests::swarm;

use super::PATIENCE;
use super::stage::Stage;

pub const TESTS: &[Test<Stage>] = &[(
    "it_joins_networks_and_leaves_them",
    it_joins_networks_and_leaves_them,
)];

fn it_joins_networks_and_leaves_them(stage: &Stage) -> Result<()> {
    let gateways = swarm::containers(&stage.cluster, "skep-gateway")?;
    stage.docker(&[
        "network",
        "create",
        "--driver",
        "overlay",
        "--opt",
        "encrypted",
        "secret",
    ])?;
    let create = [
        "service",
        "create",
        "--quiet",
        "--detach",
        "--name",
        "vault",
        "--network",
        "secret",
    ];
    let labels = [
        "--label",
        "skep.http.port=80",
        "--label",
        "skep.http.routers.vault.rule=Host(`vault.example.com`)",
    ];
    stage.docker(&[&create[..], &labels, &["skep-test"]].concat())?;
    stage.wait_for("http://vault.example.com/", 200)?;
    ensure!(
        swarm::containers(&stage.cluster, "skep-gateway")? == gateways,
        "the gateways were replaced"
    );
    // As `docker stack rm` does it: the network goes right after the service.
    stage.remove(&["vault"])?;
    stage.docker(&["network", "rm", "secret"])?;
    swarm::wait_for_removal(&stage.cluster, "vault", PATIENCE)?;
    stage.wait_for("http://vault.example.com/", 404)?;
    Ok(())
}
