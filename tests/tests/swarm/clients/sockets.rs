//! Tests `docker build`, `cp`, `run --interactive` and `exec -it` through Skep, and the use of the Docker
//! socket inside a task.

use std::io::Write;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use skep_tests::Node;
use skep_tests::suite::{Test, gate, slow};

use crate::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    gate("mounted_docker_socket_serves_the_swarm_api", mounted_socket),
    slow("builds_copies_and_attached_streams_pass_through", streams),
];

/// `docker ARGUMENTS` with an input.
fn docker_with_input(node: &Node, arguments: &[&str], input: &[u8]) -> Result<String> {
    let mut child = node
        .docker_command(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    child.stdin.take().context("no input")?.write_all(input)?;
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "{arguments:?}: {output:?}");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn mounted_socket(fixture: &Fixture) -> Result<()> {
    let mount = "type=bind,source=/var/run/docker.sock,target=/var/run/docker.sock,readonly";
    let tasks = fixture.create(
        "tool",
        &["--mount", mount, "--constraint", "node.hostname==node2"],
        "1/1",
    )?;
    let node = fixture.node(2);
    let pid = node.docker_ok(&["inspect", "--format", "{{.State.Pid}}", &tasks[0].id])?;
    let socket = format!("unix:///proc/{pid}/root/var/run/docker.sock");
    let inside = [
        "docker",
        "--host",
        &socket,
        "service",
        "ls",
        "--format",
        "{{.Name}}",
    ];
    let services = node.exec(&inside)?.ok()?;
    ensure!(services == "tool", "{services}");
    fixture.remove(&["tool"])
}

fn streams(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(3);
    let directory = fixture.cluster.logs().join("build");
    std::fs::create_dir_all(&directory)?;
    std::fs::write(directory.join("Dockerfile"), "FROM busybox\nCOPY word /word\n")?;
    std::fs::write(directory.join("word"), "built\n")?;
    let context = directory.to_str().context("path")?;
    let build = node
        .docker_command(&["build", "--quiet", "--tag", "built", context])
        .env("DOCKER_BUILDKIT", "0")
        .output()?;
    ensure!(build.status.success(), "{build:?}");
    ensure!(node.docker_ok(&["run", "--rm", "built", "cat", "/word"])? == "built");
    // Both commands attach: one with a finite input, and one to a container's future output.
    ensure!(
        docker_with_input(node, &["run", "--rm", "--interactive", "built", "cat"], b"said\n")? == "said\n"
    );
    node.docker_ok(&[
        "create",
        "--name",
        "echo",
        "built",
        "sh",
        "-c",
        "sleep 0.5; echo said",
    ])?;
    ensure!(node.docker_ok(&["start", "--attach", "echo"])? == "said");
    node.docker_ok(&["rm", "--force", "echo"])?;
    node.docker_ok(&["run", "--detach", "--name", "target", "built", "sleep", "1000"])?;
    ensure!(
        docker_with_input(
            node,
            &["exec", "-i", "target", "tr", "a-z", "A-Z"],
            b"half closed\n"
        )? == "HALF CLOSED\n"
    );
    std::fs::write(directory.join("word"), "copied\n")?;
    let file = directory.join("word");
    let file = file.to_str().context("path")?;
    node.docker_ok(&["cp", file, "target:/word"])?;
    ensure!(node.docker_ok(&["exec", "target", "cat", "/word"])? == "copied");
    let back = directory.join("back");
    node.docker_ok(&["cp", "target:/word", back.to_str().context("path")?])?;
    ensure!(std::fs::read_to_string(&back)? == "copied\n");
    // A terminal of our own for `exec -it`.
    let typed = std::process::Command::new("script")
        .args(["--quiet", "--return", "--command"])
        .arg(format!(
            "docker --host {} exec -it target sh -c 'test -t 0 && stty size && echo on a terminal'",
            node.docker_host()
        ))
        .arg("/dev/null")
        .stdin(Stdio::null())
        .output()
        .context("script (package bsdutils)")?;
    let text = String::from_utf8_lossy(&typed.stdout);
    ensure!(
        typed.status.success() && text.contains("on a terminal"),
        "{typed:?}"
    );
    node.docker_ok(&["rm", "--force", "target"])?;
    node.docker_ok(&["rmi", "--force", "built"])?;
    Ok(())
}
