//! Tests images from a password-protected registry (`--with-registry-auth`). The credentials must reach the
//! nodes that pull the image, and must not appear in any API response or log.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use skep_tests::registry::Registry;
use skep_tests::suite::{Test, slow};
use skep_tests::{Output, command, http, swarm, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[slow(
    "credentials_reach_pulling_nodes",
    credentials_reach_pulling_nodes,
)];

/// Base64 of `shop:correct???horse`. The question marks give another result in base64url, wherever they stand.
const RIGHT: &str = "c2hvcDpjb3JyZWN0Pz8/aG9yc2U=";
const PASSWORD: &str = "correct???horse";
/// How the `X-Registry-Auth` of that user begins: base64 of `{"username":"shop"`.
const HEADER: &str = "eyJ1c2VybmFtZSI6InNob3Ai";

/// A command of the first node's CLI by somebody who is logged in at the registry.
fn docker(fixture: &Fixture, registry: &Registry, arguments: &[&str]) -> Result<Output> {
    let command = fixture.node(1).docker_command(arguments);
    let mut command: Command = registry.logged_in(command, RIGHT)?;
    command::run(&mut command, DEFAULT_TIMEOUT)
}

fn credentials_reach_pulling_nodes(fixture: &Fixture) -> Result<()> {
    let mut registry = Registry::start(&fixture.cluster, RIGHT, &["1", "2"])?;
    let host = registry.name();
    let one = format!("{host}/shop:1");
    let two = format!("{host}/shop:2");
    let other = format!("{host}/other:1");
    let create = ["service", "create", "--quiet", "--detach", "--name"];
    let run = ["sleep", "1000"];
    let global = [
        "shop",
        "--mode",
        "global",
        "--stop-grace-period",
        "0s",
        "--update-parallelism",
        "0",
        "--update-monitor",
        "1s",
        "--with-registry-auth",
        &one,
    ];
    docker(fixture, &registry, &[&create[..], &global, &run].concat())?.ok()?;
    swarm::wait_for_replicas(fixture.node(1), "shop", "3/3", DEFAULT_TIMEOUT)?;
    let image = [
        "service",
        "inspect",
        "--format",
        "{{.Spec.TaskTemplate.ContainerSpec.Image}}",
        "shop",
    ];
    let pinned = fixture.docker(&image)?;
    ensure!(pinned.starts_with(&format!("{one}@sha256:")), "{pinned}");

    // Without credentials, the user sees the registry's error.
    let poor = [
        "poor",
        "--no-resolve-image",
        "--restart-condition",
        "none",
        &other,
    ];
    fixture.docker(&[&create[..], &poor, &run].concat())?;
    until("the registry's refusal", DEFAULT_TIMEOUT, || {
        let errors = fixture.docker(&["service", "ps", "--no-trunc", "--format", "{{.Error}}", "poor"])?;
        let reported = errors.contains("No such image") && errors.contains("no basic auth credentials");
        ensure!(reported, "{errors}");
        Ok(Some(()))
    })?;

    // An update without credentials keeps those of the service. The image is new to all nodes.
    let update = [
        "service",
        "update",
        "--quiet",
        "--no-resolve-image",
        "--image",
        &two,
        "shop",
    ];
    fixture.docker(&update)?;
    let before = swarm::containers(&fixture.cluster, "shop")?;
    // New credentials alone replace no task.
    docker(
        fixture,
        &registry,
        &["service", "update", "--quiet", "--with-registry-auth", "shop"],
    )?
    .ok()?;
    ensure!(swarm::containers(&fixture.cluster, "shop")? == before);

    ensure_not_leaked(fixture)?;

    // Without its registry a task starts from what the node has.
    registry.stop();
    fixture.docker(&["service", "update", "--quiet", "--force", "shop"])?;
    swarm::wait_for_replicas(fixture.node(1), "shop", "3/3", DEFAULT_TIMEOUT)?;
    ensure!(swarm::containers(&fixture.cluster, "shop")? != before);
    fixture.remove(&["shop", "poor"])?;
    Ok(())
}

/// Checks that no response and no log contains the password or the header that carried it.
fn ensure_not_leaked(fixture: &Fixture) -> Result<()> {
    let secret = |text: &str| {
        [RIGHT, PASSWORD, HEADER]
            .into_iter()
            .find(|part| text.contains(part))
    };
    for path in [
        "/services",
        "/services/shop",
        "/services/shop?insertDefaults=true",
        "/tasks",
        "/info",
    ] {
        let response = http::request(fixture.node(1), "GET", path, None)?;
        let found = secret(&String::from_utf8_lossy(&response.body));
        ensure!(
            response.status == 200 && found.is_none(),
            "{path} leaks {found:?}"
        );
    }
    for node in &fixture.cluster.nodes {
        let found = secret(&fs::read_to_string(node.log("agent"))?);
        ensure!(found.is_none(), "the log of {} leaks {found:?}", node.name());
    }
    Ok(())
}
