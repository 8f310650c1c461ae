//! Starts services without a digest on a node that has their image, while the registry is slow or has lost the
//! tag. Runs with both of Docker's image stores.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::engine::Engine;
use skep_tests::registry::Registry;
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, command, swarm};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<()>] = &[slow("a_cached_image_is_never_started_in_silence", |()| {
    let mut engines = [Engine::System, Engine::Newest].into_iter();
    engines.try_for_each(|engine| run(engine).context(engine.name()))
})];

/// Base64 of `shop:correct-horse`.
const AUTH: &str = "c2hvcDpjb3JyZWN0LWhvcnNl";
/// Longer than a restart waits for the registry.
const OUTAGE: Duration = Duration::from_secs(9);
const DROP: &str = "add table inet slow; add chain inet slow out { type filter hook output priority 0; }; \
                    add rule inet slow out tcp dport 5000 drop";

fn docker(node: &Node, registry: &Registry, line: &str) -> Result<String> {
    let command = node.docker_command(&Vec::from_iter(line.split_whitespace()));
    command::run(&mut registry.logged_in(command, AUTH)?, DEFAULT_TIMEOUT)?.ok()
}

fn create(node: &Node, registry: &Registry, name: &str, image: &str) -> Result<()> {
    let options = "--quiet --detach --no-resolve-image --with-registry-auth --init --update-monitor 1s";
    docker(
        node,
        registry,
        &format!("service create {options} --name {name} {image} sleep 10000"),
    )
    .map(drop)
}

/// Waits until the service's task runs, and returns what `docker service ps` shows as its error.
fn note(node: &Node, name: &str) -> Result<String> {
    swarm::wait_for_replicas(node, name, "1/1", DEFAULT_TIMEOUT)?;
    let options = [
        "--no-trunc",
        "--filter=desired-state=running",
        "--format={{.Error}}",
    ];
    node.docker_ok(&[&["service", "ps", name], &options[..]].concat())
}

fn run(engine: Engine) -> Result<()> {
    let cluster = Cluster::builder("cached").nodes(1).engine(engine).build()?;
    swarm::form(&cluster)?;
    let node = cluster.node(1);
    let registry = Registry::start(&cluster, AUTH, &["1"])?;
    let [pulled, loaded] = ["pulled", "loaded"].map(|name| format!("{}/{name}:1", registry.name()));
    docker(node, &registry, &format!("pull {pulled}"))?;
    docker(node, &registry, &format!("tag skep-test {loaded}"))?;

    node.exec(&["nft", DROP])?.ok()?;
    create(node, &registry, "web", &pulled)?;
    create(node, &registry, "offline", &loaded)?;
    sleep(OUTAGE);
    ensure!(
        swarm::containers(&cluster, "web")?.is_empty(),
        "the task has not waited"
    );
    ensure!(note(node, "offline")?.is_empty());
    node.exec(&["nft", "delete table inet slow"])?.ok()?;
    swarm::wait_for_replicas(node, "web", "1/1", DEFAULT_TIMEOUT)?;

    drop(registry);
    let registry = Registry::start(&cluster, AUTH, &["2"])?;
    create(node, &registry, "second", &pulled)?;
    create(node, &registry, "unpublished", &loaded)?;
    docker(node, &registry, "service update --quiet --force web")?;
    for name in ["web", "second"] {
        let note = note(node, name)?;
        ensure!(
            note.contains("uses the cached image: cannot pull"),
            "{name}: {note:?}"
        );
    }
    let note = note(node, "unpublished")?;
    ensure!(note.is_empty(), "{note}");
    Ok(())
}
