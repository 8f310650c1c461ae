//! Runs the programs that Swarm's users run as services: Traefik with its Swarm provider, and Serf, with which
//! Portainer's agents find each other. `cargo xtask setup` installs both.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use skep_tests::suite::{Test, slow};
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::{Reply, client, tools, until};

use crate::DEFAULT_TIMEOUT;
use crate::fixture::Fixture;
use crate::updates::{create, wait_for_status};

pub const TESTS: &[Test<Fixture>] = &[
    slow("portainers_agents_find_each_other", portainer_agents),
    slow("traefik_serves_through_an_update_and_a_dead_node", traefik).destructive(),
];

const PORT: u16 = 18_090;

fn bind(path: &str) -> String {
    format!("--mount=type=bind,readonly,source={path},target={path}")
}

/// Replays the start of Portainer's agent (portainer/agent, cmd/agent/main.go). Its Serf listens on port 7946
/// inside the overlay, while the nodes use that port for their probes.
fn portainer_agents(fixture: &Fixture) -> Result<()> {
    fixture.docker(&["network", "create", "--driver=overlay", "agents"])?;
    let mounts = ["/usr/bin/serf", "/lib", "/lib64"].map(bind);
    let mut options = vec!["--mode=global", "--network=agents", "--publish=18091:80"];
    options.extend(mounts.iter().map(String::as_str));
    let agents = fixture.create("agent", &options, "3/3")?;
    let exec = |agent: &TaskContainer, arguments: &[&str]| {
        let exec = [&["exec", agent.id.as_str()], arguments].concat();
        fixture.node(agent.node).docker_ok(&exec)
    };
    for agent in &agents {
        let address = overlay_address(fixture, agent)?;
        let peers = swarm::resolve(fixture.node(agent.node), &agent.id, "tasks.agent")?;
        ensure!(peers.len() == 3 && peers.contains(&address.parse()?), "{peers:?}");
        let joins = peers.iter().map(|peer| format!("-retry-join={peer}"));
        let joins = Vec::from_iter(joins).join(" ");
        let serf = format!("/usr/bin/serf agent -advertise={address} -retry-interval=1s {joins}");
        exec(agent, &["sh", "-c", &format!("{serf} >/tmp/serf.log 2>&1 &")])?;
    }
    for agent in &agents {
        until("three members", DEFAULT_TIMEOUT, || {
            let members = exec(agent, &["/usr/bin/serf", "members", "-status=alive"])?;
            ensure!(members.lines().count() == 3, "{members}");
            Ok(Some(()))
        })?;
        // Joining uses TCP, and this test uses UDP.
        exec(agent, &["/usr/bin/serf", "reachability"])?;
    }
    fixture.remove(&["agent"])?;
    until("the removal of the network", DEFAULT_TIMEOUT, || {
        fixture.docker(&["network", "rm", "agents"]).map(Some)
    })
    .map(drop)
}

/// Finds the container by its host name, and returns its address on a network of the swarm but `ingress`.
fn overlay_address(fixture: &Fixture, agent: &TaskContainer) -> Result<String> {
    let inspect = |kind: &str, name: &str| -> Result<Value> {
        let shown = fixture.node(agent.node).docker_ok(&[kind, "inspect", name])?;
        Ok(serde_json::from_str::<Value>(&shown)?[0].take())
    };
    let container = inspect("container", agent.hostname())?;
    let endpoints = container["NetworkSettings"]["Networks"].as_object();
    for endpoint in endpoints.context("no networks")?.values() {
        let network = inspect("network", endpoint["NetworkID"].as_str().context("no id")?)?;
        if network["Scope"] == "swarm" && network["Ingress"] == false {
            return Ok(endpoint["IPAddress"].as_str().context("no address")?.to_string());
        }
    }
    bail!("no overlay network: {container}")
}

fn traefik(fixture: &Fixture) -> Result<()> {
    let program = tools::traefik();
    ensure!(program.exists(), "Traefik is missing: run `cargo xtask setup`");
    fixture.docker(&["network", "create", "--driver=overlay", "proxy"])?;
    let program = program.to_string_lossy();
    let options = [
        "--network=proxy",
        &format!("--publish={PORT}:80"),
        &format!("--constraint=node.hostname=={}", fixture.node(1).name()),
        &bind(&program),
        &bind("/lib"),
        &bind("/lib64"),
        &bind("/var/run/docker.sock"),
    ];
    let arguments = [
        &program,
        "--providers.swarm.exposedByDefault=false",
        "--entrypoints.web.address=:80",
        "--global.checkNewVersion=false",
    ];
    create(fixture, "traefik", &options, &arguments)?;
    let options = [
        "--network=proxy",
        "--replicas=3",
        "--update-order=start-first",
        "--update-monitor=1s",
        "--label=traefik.enable=true",
        "--label=traefik.swarm.lbswarm=true",
        "--label=traefik.http.routers.site.rule=PathPrefix(`/`)",
        "--label=traefik.http.services.site.loadbalancer.server.port=80",
    ];
    fixture.create("site", &options, "3/3")?;
    let url = format!("http://{}:{PORT}/", fixture.node(2).address());
    let client = &fixture.cluster.client;
    let is_served = |reply: &Reply| reply.ok && reply.status == 200;
    let wait_until_served = |what: &str| {
        until(what, DEFAULT_TIMEOUT, || {
            let replies = client.get(&url, 20)?;
            ensure!(replies.iter().all(is_served), "{replies:?}");
            Ok(Some(()))
        })
    };
    wait_until_served("the route")?;

    let (interval, timeout) = (Duration::from_millis(50), Duration::from_secs(10));
    let load = client.start_get(&url, 100_000, interval, timeout)?;
    fixture.docker(&["service", "update", "--detach", "--env-add=TASK=new", "site"])?;
    wait_for_status(fixture, "site", "completed")?;
    until("the end of the old tasks", DEFAULT_TIMEOUT, || {
        Ok((swarm::containers(&fixture.cluster, "site")?.len() == 3).then_some(()))
    })?;
    let replies = load.stop()?;
    let failed = Vec::from_iter(replies.iter().filter(|reply| !is_served(reply)));
    ensure!(
        failed.is_empty(),
        "{} of {}: {failed:?}",
        failed.len(),
        replies.len()
    );
    let versions = replies.iter().map(|reply| Ok(reply.server_info()?.task));
    ensure!(versions.collect::<Result<BTreeSet<String>>>()?.len() == 2);

    fixture.node(3).kill()?;
    wait_until_served("the remaining tasks")?;
    swarm::wait_for_replicas(fixture.node(1), "site", "3/3", DEFAULT_TIMEOUT)?;
    client::count_by_host(&client.get(&url, 20)?).map(drop)
}
