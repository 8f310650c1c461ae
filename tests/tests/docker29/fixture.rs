//! Forms the swarm, with the service `web` on the network `app`. Each node has one task, and publishes it on
//! port 8080.

use anyhow::{Result, ensure};
use skep_tests::{Cluster, Engine, Node, docker_nftables, http, swarm};

pub fn build() -> Result<Cluster> {
    let cluster = Cluster::builder("docker29")
        .nodes(2)
        .engine(Engine::Docker29)
        .build()?;
    println!("{}", cluster.summary());
    for node in &cluster.nodes {
        ensure_like_docker_29(node)?;
        docker_nftables::add_rules(node)?;
    }
    swarm::form_with_managers(&cluster, 1)?;
    let create = ["network", "create", "--driver", "overlay", "--attachable", "app"];
    cluster.node(1).docker_ok(&create)?;
    let options = ["--mode", "global", "--network", "app", "--publish", "8080:80"];
    swarm::create(&cluster, "web", &options, "2/2")?;
    Ok(cluster)
}

/// Checks that the settings took effect, because dockerd ignores those that it does not know.
fn ensure_like_docker_29(node: &Node) -> Result<()> {
    let cli = node.docker_ok(&["version", "--format", "{{.Client.Version}}"])?;
    ensure!(cli.starts_with("29."), "the CLI is {cli}");
    let old = http::request_at(
        &node.engine_host(),
        "GET",
        "/v1.43/info",
        None,
        super::DEFAULT_TIMEOUT,
    )?;
    ensure!(old.status == 400, "the Engine accepts API 1.43");
    let rules = node.exec(&["iptables-save"])?.ok()?;
    ensure!(!rules.contains("DOCKER"), "the Engine uses iptables: {rules}");
    Ok(())
}
