//! Tests what a comparison with Compose cannot see: the move of a group, the pull of an image for its volumes,
//! what `docker stack rm` leaves, and the details of a directory that is sent over SSH.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use skep_tests::registry::Registry;
use skep_tests::{swarm, target_dir, until};

use super::{DEFAULT_TIMEOUT, Fixture, Project};

/// `reader` starts first, and `sidecar` shares no volume that can move.
const FILE: &str = r#"x-task: &task {image: busybox, command: sleep 999, stop_grace_period: 0s}
services:
  reader: {<<: *task, volumes: ["data:/data:ro", "./conf:/etc/conf:ro"]}
  writer: {<<: *task, volumes: ["data:/data", "socket:/socket"], scale: 2, depends_on: [reader]}
  sidecar: {<<: *task, volumes: ["socket:/socket", /kept]}
  root: {<<: *task, privileged: true}
volumes:
  data:
  socket: {driver_opts: {type: tmpfs, device: tmpfs}}
"#;
const GROUP: [&str; 3] = ["group_reader", "group_writer", "group_sidecar"];

pub fn group_moves_as_a_whole(fixture: &Fixture) -> Result<()> {
    let project = Project::new(fixture, "group")?;
    fs::create_dir_all(project.directory.join("conf/empty"))?;
    fs::create_dir_all(project.directory.join("conf/sites"))?;
    project.write("conf/.keep", "")?;
    project.write("conf/sites/one", "listen")?;
    project.write("compose.yaml", FILE)?;
    let plan = project.deploy(&[])?.ok()?;
    for expected in [
        "group_reader, group_sidecar, group_writer run on one node",
        "group_root is privileged on node1",
        "it keeps /kept in a new volume",
    ] {
        ensure!(plan.contains(expected), "{plan}");
    }
    let script =
        "cd /etc/conf; find . | sort | xargs; cat .keep sites/one; touch new 2>/dev/null || echo ' ro'";
    let files = shell(fixture, "group_reader", script)?;
    ensure!(
        files == ". ./.keep ./empty ./sites ./sites/one\nlisten ro",
        "{files}"
    );
    shell(fixture, "group_root", "mount -t tmpfs privileged /tmp")?;

    let source = node_of_group(fixture)?;
    let target = if source == 2 { 3 } else { 2 };
    shell(fixture, "group_writer", "echo shared >/data/file")?;
    shell(fixture, "group_sidecar", "echo kept >/kept/file")?;
    let manager = fixture.node(1);
    manager.skep(&[
        "volume",
        "move",
        "group_data",
        "--to",
        &format!("node{target}"),
        "--yes",
    ])?;
    until("the group on the target", DEFAULT_TIMEOUT, || {
        Ok((node_of_group(fixture)? == target).then_some(()))
    })?;
    ensure!(shell(fixture, "group_reader", "cat /data/file")? == "shared");
    ensure!(shell(fixture, "group_sidecar", "cat /kept/file")? == "kept");
    let plan = project.deploy(&[])?.ok()?;
    ensure!(
        plan.starts_with("No changes") && plan.contains(&format!("run on node{target}")),
        "{plan}"
    );

    project.write(
        "compose.yaml",
        &FILE.replace("privileged: true", "privileged: true, volumes: [\"data:/d\"]"),
    )?;
    let error = project.deploy(&[])?.refused()?;
    ensure!(
        error.contains(&format!("group_data has data on node{target}")),
        "{error}"
    );
    remove(fixture, target)
}

pub fn pulls_an_image_for_its_volumes(fixture: &Fixture) -> Result<()> {
    // Base64 of `shop:correct-horse`.
    const LOGIN: &str = "c2hvcDpjb3JyZWN0LWhvcnNl";
    let registry = Registry::start(&fixture.cluster, LOGIN, &["1"])?;
    let project = Project::new(fixture, "pulled")?;
    let config = project.directory.join("docker");
    fs::create_dir(&config)?;
    symlink(
        target_dir().join("compose/cli-plugins"),
        config.join("cli-plugins"),
    )?;
    let logins = json!({"auths": {registry.name(): {"auth": LOGIN}}});
    project.write("docker/config.json", &logins.to_string())?;
    let write = |image: &str| {
        let web = json!({
            "image": image, "command": "sleep 999", "stop_grace_period": "0s",
            "deploy": {"placement": {"constraints": ["node.hostname==node2"]}},
        });
        project.write("compose.yaml", &json!({"services": {"web": web}}).to_string())
    };

    let only_on_worker = format!("{}/absent:1", registry.name());
    let worker = fixture.node(2);
    worker.engine(&["tag", "busybox", &only_on_worker])?.ok()?;
    write(&only_on_worker)?;
    let output = project.deploy_with_config(&config, &[])?;
    ensure!(
        output.success() && output.stderr.contains("warning: node1 cannot pull"),
        "{output}"
    );
    worker.engine(&["image", "rm", &only_on_worker])?.ok()?;

    write(&format!("{}/pulled:1", registry.name()))?;
    for (option, expected) in [("--dry-run", "may miss volumes"), ("--prune", "Pulling")] {
        let output = project.deploy_with_config(&config, &["--with-registry-auth", option])?;
        ensure!(output.success() && output.stderr.contains(expected), "{output}");
    }
    let format = "{{.Spec.TaskTemplate.ContainerSpec.Image}}";
    let image = fixture.docker(&["service", "inspect", "--format", format, "pulled_web"])?;
    ensure!(image.contains("@sha256:"), "{image}");
    fixture.docker(&["stack", "rm", "pulled"])?;
    swarm::wait_for_removal(&fixture.cluster, "pulled_web", DEFAULT_TIMEOUT)?;
    for number in [1, 2] {
        fixture.node(number).engine(&["image", "rm", &image])?.ok()?;
    }
    Ok(())
}

pub fn warns_about_files_that_a_volume_may_not_get(fixture: &Fixture) -> Result<()> {
    const FILE: &str = r#"services:
  init: {image: busybox, volumes: ["site:/out"]}
  web: {image: busybox, volumes: ["site:/var/www:ro"], depends_on: [init]}
  backup: {image: busybox, volumes: ["site:/absent:ro"], depends_on: [init]}
volumes:
  site:
"#;
    let project = Project::new(fixture, "late")?;
    project.write("compose.yaml", FILE)?;
    let output = project.deploy(&["--dry-run"])?;
    let warnings = output.stderr.lines().filter(|line| line.contains("new volume"));
    let warnings = Vec::from_iter(warnings);
    ensure!(output.success() && warnings.len() == 1, "{output}");
    ensure!(
        warnings[0].contains("/var/www in the image of late_web") && warnings[0].ends_with("that mount"),
        "{output}"
    );
    Ok(())
}

/// Runs a script in one of the service's containers.
fn shell(fixture: &Fixture, service: &str, script: &str) -> Result<String> {
    let tasks = swarm::containers(&fixture.cluster, service)?;
    let task = tasks.first().with_context(|| format!("{service} does not run"))?;
    fixture
        .node(task.node)
        .docker_ok(&["exec", &task.name, "sh", "-c", script])
}

/// Returns the number of the node that runs all four tasks of the group.
fn node_of_group(fixture: &Fixture) -> Result<usize> {
    let mut nodes = Vec::new();
    for service in GROUP {
        nodes.extend(
            swarm::containers(&fixture.cluster, service)?
                .iter()
                .map(|task| task.node),
        );
    }
    ensure!(
        nodes.len() == 4 && BTreeSet::from_iter(&nodes).len() == 1,
        "the tasks are on {nodes:?}"
    );
    Ok(nodes[0])
}

fn remove(fixture: &Fixture, node_with_data: usize) -> Result<()> {
    fixture.docker(&["stack", "rm", "group"])?;
    for service in GROUP.into_iter().chain(["group_root"]) {
        swarm::wait_for_removal(&fixture.cluster, service, DEFAULT_TIMEOUT)?;
    }
    for node in &fixture.cluster.nodes {
        let volumes = node.docker_ok(&["volume", "ls", "--quiet", "--filter", "name=group_"])?;
        ensure!(
            node.number() != node_with_data || volumes.contains("group_sidecar_kept-"),
            "{volumes}"
        );
        for volume in volumes.lines() {
            until("the removal of a volume", DEFAULT_TIMEOUT, || {
                fixture
                    .node(1)
                    .skep(&["volume", "rm", "--node", node.name(), volume])
                    .map(Some)
            })?;
        }
    }
    Ok(())
}

/// An empty `VOLUME` below a named volume outlasts its service. One with files is a kept volume, as in Compose.
pub fn keeps_a_nested_volume(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(1);
    let script = "mkdir -p /app/data /app/modules; touch /app/modules/shipped";
    node.engine(&[
        "run",
        "--name=nested",
        "--network=none",
        "busybox",
        "sh",
        "-c",
        script,
    ])?
    .ok()?;
    node.engine(&[
        "commit",
        "--change=VOLUME /app/data /app/modules",
        "nested",
        "nested",
    ])?
    .ok()?;
    node.engine(&["rm", "nested"])?.ok()?;
    let project = Project::new(fixture, "nested")?;
    for (name, starts) in [("old", "1"), ("renamed", "2")] {
        let service = json!({
            "image": "nested", "volumes": ["app:/app"], "stop_grace_period": "0s",
            "command": "sh -c 'echo >>/app/data/log; touch /ready; exec sleep 999'",
            "deploy": {"placement": {"constraints": ["node.hostname==node1"]}},
        });
        let file = json!({"services": {name: service}, "volumes": {"app": {}}});
        project.write("compose.yaml", &file.to_string())?;
        let plan = project.deploy(&["--prune"])?.ok()?;
        ensure!(
            plan.contains("keeps /app/modules") && !plan.contains("keeps /app/data"),
            "{plan}"
        );
        let task = swarm::containers(&fixture.cluster, &format!("nested_{name}"))?.remove(0);
        let count = [
            "exec",
            &task.id,
            "sh",
            "-c",
            "test -e /ready && wc -l </app/data/log",
        ];
        let (seen, _) = until("the task's write", DEFAULT_TIMEOUT, || {
            node.engine(&count)?.ok().map(Some)
        })?;
        ensure!(seen.trim() == starts, "{name} has seen {seen} starts");
    }
    fixture.docker(&["stack", "rm", "nested"])?;
    swarm::wait_for_removal(&fixture.cluster, "nested_renamed", DEFAULT_TIMEOUT)?;
    node.engine(&["image", "rm", "nested"])?.ok().map(drop)
}
