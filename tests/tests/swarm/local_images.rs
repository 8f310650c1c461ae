//! Tests images that were built on one manager and are in no registry: they reach the other nodes, a rebuilt
//! tag rolls out and back, and a failed transfer stops no task.

use std::fs;

use anyhow::{Context, Result, ensure};
use skep_tests::suite::{Test, slow};
use skep_tests::swarm::TaskContainer;
use skep_tests::{Node, command, http, swarm, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    slow(
        "a_local_image_rolls_out_and_back",
        a_local_image_rolls_out_and_back,
    ),
    slow(
        "a_failed_transfer_of_a_local_image_stops_no_task",
        a_failed_transfer_of_a_local_image_stops_no_task,
    ),
];

const SERVICE: &str = "local_web";
const STACK: &str = r#"
version: "3.8"
services:
  web:
    image: local-web
    stop_grace_period: 0s
    deploy:
      mode: global
      restart_policy: {delay: 1s}
      update_config: {parallelism: 0, monitor: 1s}
      rollback_config: {parallelism: 0, monitor: 1s}
"#;
/// Where the classic store and the containerd store write an archive that they load.
const LOAD_DIRECTORIES: &str =
    "/var/lib/docker/tmp /var/lib/docker/containerd/daemon/io.containerd.content.v1.content/ingest";

/// Builds `local-web` on the first node.
fn build(fixture: &Fixture, base: &str, version: &str) -> Result<()> {
    build_tag(fixture, "local-web", base, version)
}

/// Builds an image with the label `local=web` on the first node. Its file `/version` holds `version`.
pub fn build_tag(fixture: &Fixture, tag: &str, base: &str, version: &str) -> Result<()> {
    let directory = fixture.cluster.logs().join("local-web");
    fs::create_dir_all(&directory)?;
    let dockerfile = format!("FROM {base}\nCOPY version /\nLABEL local=web\nCMD [\"sleep\", \"1000\"]\n");
    fs::write(directory.join("Dockerfile"), dockerfile)?;
    fs::write(directory.join("version"), version)?;
    let arguments = ["build", "--quiet", "--tag", tag, &directory.to_string_lossy()];
    let mut build = fixture.node(1).docker_command(&arguments);
    command::run(build.env("DOCKER_BUILDKIT", "0"), DEFAULT_TIMEOUT)?
        .ok()
        .map(drop)
}

fn deploy(fixture: &Fixture, node: &Node) -> Result<skep_tests::Output> {
    let file = fixture.cluster.logs().join("local.yml");
    fs::write(&file, STACK)?;
    node.docker(&["stack", "deploy", "-c", &file.to_string_lossy(), "local"])
}

/// Waits until every node runs this version.
fn wait_for_version(fixture: &Fixture, version: &str) -> Result<Vec<TaskContainer>> {
    let (containers, _) = until(
        &format!("version {version} on all nodes"),
        DEFAULT_TIMEOUT,
        || {
            let containers = swarm::containers(&fixture.cluster, SERVICE)?;
            ensure!(containers.len() == 3, "{}", task_errors(fixture)?);
            for container in &containers {
                let exec = ["exec", &container.id, "cat", "/version"];
                ensure!(fixture.node(container.node).docker_ok(&exec)? == version);
            }
            Ok(Some(containers))
        },
    )?;
    Ok(containers)
}

fn task_errors(fixture: &Fixture) -> Result<String> {
    fixture.docker(&["service", "ps", "--no-trunc", "--format", "{{.Error}}", SERVICE])
}

fn references(node: &Node) -> Result<Vec<String>> {
    let listed = node.docker_ok(&[
        "images",
        "--format",
        "{{.Repository}}:{{.Tag}}",
        "skep.local/local-web",
    ])?;
    Ok(listed.lines().map(String::from).collect())
}

fn is_changed(node: &Node) -> Result<bool> {
    let response = http::request(node, "GET", "/skep/services/local_web/image", None)?;
    let status: serde_json::Value = serde_json::from_slice(&response.body)?;
    status["Changed"].as_bool().with_context(|| status.to_string())
}

fn clean_up(fixture: &Fixture) -> Result<()> {
    fixture.remove(&[SERVICE])?;
    until("the removal of the network", DEFAULT_TIMEOUT, || {
        fixture.docker(&["network", "rm", "local_default"]).map(Some)
    })?;
    for node in &fixture.cluster.nodes {
        node.engine(&[
            "image",
            "prune",
            "--all",
            "--force",
            "--filter",
            "label=local=web",
        ])?
        .ok()?;
    }
    Ok(())
}

fn a_local_image_rolls_out_and_back(fixture: &Fixture) -> Result<()> {
    let first = fixture.node(1);
    let error = fixture.refused(&["service", "create", "--label=skep.image.local=true", "local-web"])?;
    ensure!(error.contains("this manager has no image local-web"), "{error}");

    // A service without tasks gets one further copy. An image that was loaded gets none.
    build(fixture, "busybox", "1")?;
    for (name, image) in [("idle", "local-web"), ("loaded", "busybox")] {
        fixture.docker(&[
            "service",
            "create",
            "--detach",
            "--replicas=0",
            "--name",
            name,
            image,
        ])?;
    }
    let loaded = first.docker_ok(&["images", "--quiet", "skep.local/busybox"])?;
    ensure!(loaded.is_empty(), "{loaded}");
    let one = references(first)?;
    let copies = [references(fixture.node(2))?, references(fixture.node(3))?].concat();
    ensure!(one.len() == 1 && copies == one, "{one:?} {copies:?}");
    fixture.docker(&["service", "rm", "idle", "loaded"])?;

    deploy(fixture, first)?.ok()?;
    let old = wait_for_version(fixture, "1")?;
    ensure!(!is_changed(first)?);
    deploy(fixture, first)?.ok()?;

    // Neither another manager nor an unrelated change deploys the new build.
    build(fixture, "busybox", "2")?;
    ensure!(is_changed(first)? && !is_changed(fixture.node(2))?);
    deploy(fixture, fixture.node(2))?.ok()?;
    let output = first.docker(&["service", "update", "--quiet", "--label-add=a=b", SERVICE])?;
    ensure!(
        output.success() && output.stderr.contains("was built again"),
        "{output}"
    );
    ensure!(wait_for_version(fixture, "1")? == old);
    fixture.docker(&["service", "update", "--quiet", "--image=local-web", SERVICE])?;
    wait_for_version(fixture, "2")?;

    // The previous image survives a prune, and a node that has lost it fetches it again.
    for node in &fixture.cluster.nodes {
        node.docker_ok(&["container", "prune", "--force", "--filter", "label=local=web"])?;
        node.docker_ok(&[
            "image",
            "prune",
            "--all",
            "--force",
            "--filter",
            "label=local=web",
        ])?;
        ensure!(references(node)?.len() == 2, "{}", node.name());
    }
    first.docker_ok(&["rmi", &one[0]])?;
    fixture.docker(&["service", "rollback", "--quiet", SERVICE])?;
    wait_for_version(fixture, "1")?;
    clean_up(fixture)
}

fn a_failed_transfer_of_a_local_image_stops_no_task(fixture: &Fixture) -> Result<()> {
    let first = fixture.node(1);
    let third = fixture.node(3);
    build(fixture, "busybox", "1")?;
    with_full_disk(third, || {
        deploy(fixture, first)?.ok()?;
        until("the task's error", DEFAULT_TIMEOUT, || {
            let errors = task_errors(fixture)?;
            let is_clear =
                errors.contains("cannot fetch the local image") && errors.contains("no space left");
            ensure!(is_clear, "{errors}");
            Ok(Some(()))
        })
    })?;
    let old = wait_for_version(fixture, "1")?;

    build(fixture, "skep-test", "2")?;
    let error = with_full_disk(third, || deploy(fixture, first)?.refused())?;
    ensure!(
        error.contains("to node3") && error.contains("no space left"),
        "{error}"
    );

    let error = deploy_until_cut(fixture, third)?;
    ensure!(error.contains("to node3: the connection broke"), "{error}");
    swarm::wait_for_nodes(first, 3, DEFAULT_TIMEOUT)?;
    let now = wait_for_version(fixture, "1")?;
    ensure!(now[..2] == old[..2], "{old:?} became {now:?}");

    // The node may still be without a session.
    until("a repeated deployment", DEFAULT_TIMEOUT, || {
        deploy(fixture, first)?.ok().map(Some)
    })?;
    wait_for_version(fixture, "2")?;
    clean_up(fixture)
}

fn with_full_disk<T>(node: &Node, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let for_each = |command: &str| {
        let script = format!("for path in {LOAD_DIRECTORIES}; do {command}; done");
        node.exec(&["sh", "-ec", &script])?.ok()
    };
    for_each("mkdir -p $path; mount -t tmpfs -o size=4k tmpfs $path; echo >$path/fill")?;
    let result = work();
    for_each("umount --lazy $path")?;
    result
}

/// Deploys over a slow link, and cuts `node` off while it receives the image. Returns the error.
fn deploy_until_cut(fixture: &Fixture, node: &Node) -> Result<String> {
    let tc = |action: &str, rest: &[&str]| {
        let mut tc = fixture.cluster.switch().command("tc");
        tc.args(["qdisc", action, "dev", node.name(), "root"]).args(rest);
        command::run(&mut tc, DEFAULT_TIMEOUT)?.ok()
    };
    let id = fixture.docker(&["node", "inspect", "--format", "{{.ID}}", node.name()])?;
    let copies = || -> Result<usize> {
        let log = fs::read_to_string(fixture.node(1).log("agent"))?;
        let is_copy = |line: &&str| line.contains("copying an image") && line.contains(&id);
        Ok(log.lines().filter(is_copy).count())
    };
    let before = copies()?;
    tc(
        "add",
        &["tbf", "rate", "2mbit", "burst", "64kb", "latency", "50ms"],
    )?;
    let (cut, deployed) = std::thread::scope(|scope| {
        let deploying = scope.spawn(|| deploy(fixture, fixture.node(1)));
        let started = until("the transfer", DEFAULT_TIMEOUT, || {
            Ok((copies()? > before).then_some(()))
        });
        let cut = started.and_then(|_| node.cut());
        (
            cut,
            deploying
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        )
    });
    node.heal()?;
    tc("del", &[])?;
    cut.and(deployed)?.refused()
}
