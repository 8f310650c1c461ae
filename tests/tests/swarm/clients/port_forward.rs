//! Tests `skep forward`, which forwards a node's port to a task on the same or another node. Covers many
//! connections at once, a client that half-closes its connection, and the error when nothing responds.

use anyhow::{Context, Result, ensure};
use skep_tests::Node;
use skep_tests::client::{Background, count_by_host, replies};
use skep_tests::suite::{Test, slow};

use crate::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[slow("port_forward_reaches_any_task", ports)];

/// A server that responds only after the client has half-closed its connection.
const CAPITALS: &str = "nc -ll -p 7000 -e tr a-z A-Z";

fn ports(fixture: &Fixture) -> Result<()> {
    let tasks = fixture.create("web", &["--constraint", "node.hostname==node2"], "1/1")?;
    let task = tasks.first().context("no task")?;
    let there = fixture.node(task.node);
    there.docker_ok(&["exec", "--detach", &task.id, "sh", "-c", CAPITALS])?;
    for node in &fixture.cluster.nodes {
        let mut forward = node.start_skep(&["forward", "web", "18080:80", "17000:7000"])?;
        for wanted in ["127.0.0.1:18080 leads to port 80 of web.1.", "127.0.0.1:17000"] {
            let line = forward.line()?;
            ensure!(
                line.starts_with(wanted) && line.trim_end().ends_with("on node node2"),
                "{}: {line}",
                node.name()
            );
        }
        uses(node, &forward, task.hostname())?;
    }
    let refused = fixture
        .node(1)
        .skep_output(&["forward", "web.1", "0:9"])?
        .refused()?;
    ensure!(
        refused.contains("on node node2: nothing listens on its port 9"),
        "{refused}"
    );
    let unknown = fixture
        .node(1)
        .skep_output(&["forward", "shop", "0:80"])?
        .refused()?;
    ensure!(unknown.contains("no service or task shop"), "{unknown}");
    fixture.remove(&["web"])
}

fn uses(node: &Node, _open: &Background, hostname: &str) -> Result<()> {
    let many = ["--count", "100", "--interval-ms", "1", "--timeout-ms", "20000"];
    let output = node.testbox(&[&["get", "http://127.0.0.1:18080/"], &many[..]].concat())?;
    let hosts = count_by_host(&replies(&output)?)?;
    ensure!(hosts.get(hostname) == Some(&100), "{}: {hosts:?}", node.name());
    let script = "echo half closed | busybox nc 127.0.0.1 17000";
    let stdout = node.exec(&["sh", "-c", script])?.ok()?;
    ensure!(stdout.trim() == "HALF CLOSED", "{}: {stdout}", node.name());
    Ok(())
}
