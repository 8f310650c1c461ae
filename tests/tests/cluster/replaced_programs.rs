//! Replaces the programs of a running agent, as a package does before it restarts the agent. The agent must
//! keep using the files that it opened at its start. An agent that starts beside programs of another version
//! must run without them, and say so.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use skep_process::installed::Program;
use skep_tests::cluster::agent_binary;
use skep_tests::{Cluster, Node, suite, swarm, until};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[suite::Test<()>] = &[suite::slow(
    "an_agent_keeps_its_programs_through_an_upgrade",
    |()| run(),
)];

/// The rule matches every host, because the requests use an IP address as their host.
const CREATE_WEB: &str = "service create --quiet --detach --name web --network public --mount src=data,dst=/data \
    --label skep.http.port=80 --label skep.http.routers.web.rule=PathPrefix(`/`) skep-test";

fn run() -> Result<()> {
    let skep = agent_binary()?;
    let built = skep.parent().context("the agent has no directory")?;
    // Hard links need the same file system.
    let dir = tempfile::tempdir_in(built)?;
    fs::hard_link(&skep, dir.path().join("skep"))?;
    let install_built = || install(dir.path(), |name, to| fs::hard_link(built.join(name), to));
    install_built()?;
    let cluster = Cluster::builder("programs")
        .nodes(1)
        .agent(dir.path().join("skep"))
        .build()?;
    deploy(&cluster)?;

    // The new programs fail, whatever they are asked to do.
    install(dir.path(), |_, to| fs::copy("/bin/false", to).map(drop))?;
    the_open_programs_still_work(&cluster).context("before the agent's restart")?;
    let node = cluster.node(1);
    node.restart_agent()?;
    swarm::wait_for_nodes(node, 1, DEFAULT_TIMEOUT)?;
    other_versions_are_refused(&cluster).context("after the agent's restart")?;

    // The rest of the package arrives, and the agent needs no further restart.
    install_built()?;
    node.skep(&["volume", "backup", "create", "data"])?;
    let findings = node.skep_output(&["doctor"])?.stdout;
    ensure!(!findings.contains("warning programs"), "{findings}");
    Ok(())
}

/// Installs each program by rename. `create` gets the program's name, and the path of the new file.
fn install(dir: &Path, create: impl Fn(&str, &Path) -> std::io::Result<()>) -> Result<()> {
    let new = dir.join("new");
    for name in Program::ALL.map(Program::name) {
        create(name, &new).with_context(|| format!("install {name}"))?;
        fs::rename(&new, dir.join(name))?;
    }
    Ok(())
}

fn docker(node: &Node, line: &str) -> Result<String> {
    node.docker_ok(&Vec::from_iter(line.split_whitespace()))
}

/// Starts a service with a route and a volume, and sets a repository for backups.
fn deploy(cluster: &Cluster) -> Result<()> {
    swarm::form_with_managers(cluster, 1)?;
    let node = cluster.node(1);
    docker(node, "network create --driver overlay public")?;
    docker(node, CREATE_WEB)?;
    swarm::wait_for_replicas(node, "web", "1/1", DEFAULT_TIMEOUT)?;
    node.exec(&["sh", "-c", "echo saved >/var/lib/docker/volumes/data/_data/file"])?
        .ok()?;
    let shared = PathBuf::from("/var/lib")
        .join(cluster.directory().strip_prefix("/run")?)
        .join("shared");
    fs::create_dir_all(&shared)?;
    fs::write(shared.join("password"), "password")?;
    let shared = shared.display();
    let set =
        format!("volume backup on {shared}/repository --password-file {shared}/password --schedule off");
    node.skep(&Vec::from_iter(set.split(' ')))?;
    node.skep(&["gateway", "on"])?;
    wait_for_status(cluster, "200")
}

/// Waits until the gateway responds with this HTTP status.
fn wait_for_status(cluster: &Cluster, expected: &str) -> Result<()> {
    let url = format!("http://{}/", cluster.node(1).address());
    let curl = [
        "curl",
        "-s",
        "-m",
        "10",
        "-o",
        "/dev/null",
        "-w",
        "%{http_code}",
        &url,
    ];
    until("a response from the gateway", DEFAULT_TIMEOUT, || {
        let status = cluster.client.exec(&curl)?.ok()?;
        ensure!(status == expected, "status {status}, not {expected}");
        Ok(Some(()))
    })?;
    Ok(())
}

fn the_open_programs_still_work(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    node.skep(&["volume", "backup", "create", "data"])?;
    let backups = node.skep(&["volume", "backup", "ls"])?;
    ensure!(backups.contains("data"), "{backups}");
    let before = swarm::containers(cluster, "skep-gateway")?;
    // Without the installed copy, the new container can only get its program from the open file.
    node.exec(&["rm", "/var/lib/skep/gateway/skep-gateway"])?.ok()?;
    docker(node, "service update --quiet --force skep-gateway")?;
    until("a new gateway alone", 2 * DEFAULT_TIMEOUT, || {
        let after = swarm::containers(cluster, "skep-gateway")?;
        Ok((after.len() == 1 && after != before).then_some(()))
    })?;
    wait_for_status(cluster, "200")
}

fn other_versions_are_refused(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    let refusal = |program: Program| format!("{} does not belong to this version", program.name());
    let findings = node.skep_output(&["doctor"])?.stdout;
    for program in Program::ALL {
        ensure!(findings.contains(&refusal(program)), "{findings}");
    }
    let output = node.skep_output(&["migrate", "status"])?.refused()?;
    ensure!(output.contains(&refusal(Program::Migrate)), "{output}");
    let output = node
        .skep_output(&["volume", "backup", "create", "data"])?
        .refused()?;
    ensure!(output.contains(&refusal(Program::VolumeWorker)), "{output}");
    // The running gateway keeps its program, and still gets changes.
    wait_for_status(cluster, "200")?;
    docker(
        node,
        "service update --quiet --detach --label-add skep.http.routers.web.rule=Path(`/other`) web",
    )?;
    wait_for_status(cluster, "404")?;
    docker(node, "service update --quiet --detach --force skep-gateway")?;
    until("the error of the new gateway", DEFAULT_TIMEOUT, || {
        let tasks = docker(node, "service ps --no-trunc skep-gateway")?;
        ensure!(tasks.contains(&refusal(Program::Gateway)), "{tasks}");
        Ok(Some(()))
    })?;
    Ok(())
}
