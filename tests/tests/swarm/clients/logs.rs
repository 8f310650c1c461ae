//! Tests that `docker service logs` shows the output from all nodes, and that `--follow` survives crashes and
//! updates. Also covers terminals, unreachable nodes, ended tasks, and the number of containers that a crash
//! loop leaves behind.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;
use skep_tests::suite::{Test, gate, slow};
use skep_tests::{Node, http, swarm, until};

use crate::DEFAULT_TIMEOUT;
use crate::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    gate("logs_come_from_every_node_to_every_manager", logs_of_all_nodes),
    slow("logs_are_followed_into_new_tasks", logs_are_followed),
    slow(
        "logs_are_followed_through_crashes_and_updates",
        logs_are_followed_through_crashes_and_updates,
    ),
    slow("logs_of_a_terminal_are_raw", logs_of_a_terminal),
    slow("logs_report_unavailable_node", logs_report_unavailable_node),
    slow("logs_stay_while_the_task_is_in_the_history", logs_of_ended_tasks),
    slow("containers_of_a_crash_loop_stay_at_the_limit", crash_loop),
];

/// `sleep` ignores SIGTERM when it is a container's first process. Without this option, stopping its task
/// takes 10 s.
const NO_GRACE: &str = "--stop-grace-period=0s";

/// Creates a service that runs a shell script, unlike the fixture's services, which run test servers.
fn start_service(fixture: &Fixture, name: &str, options: &[&str], script: &str) -> Result<()> {
    let start = ["service", "create", "--quiet", "--detach", "--name", name];
    let image = ["busybox", "sh", "-c", script];
    fixture.docker(&[&start[..], options, &image].concat())?;
    Ok(())
}

fn create(fixture: &Fixture, name: &str, options: &[&str], script: &str, wanted: &str) -> Result<()> {
    start_service(fixture, name, options, script)?;
    swarm::wait_for_replicas(fixture.node(1), name, wanted, DEFAULT_TIMEOUT)?;
    Ok(())
}

fn logs(node: &Node, arguments: &[&str]) -> Result<(Vec<String>, Vec<String>)> {
    let output = node.docker(&[&["service", "logs"], arguments].concat())?;
    output.ok()?;
    let lines = |text: &str| text.lines().map(str::to_string).collect();
    Ok((lines(&output.stdout), lines(&output.stderr)))
}

fn logs_of_all_nodes(fixture: &Fixture) -> Result<()> {
    let script = "echo first; sleep 0.3; echo out; sleep 0.3; echo wrong >&2; exec sleep 1000";
    let options = ["--replicas", "3", "--replicas-max-per-node", "1", NO_GRACE];
    create(fixture, "talker", &options, script, "3/3 (max 1 per node)")?;
    for node in &fixture.cluster.nodes {
        until("all lines", DEFAULT_TIMEOUT, || {
            let (out, err) = logs(node, &["talker"])?;
            ensure!(out.len() == 6 && err.len() == 3, "{out:?} {err:?}");
            for other in &fixture.cluster.nodes {
                let from = format!("@{} ", other.name());
                ensure!(
                    out.iter().filter(|line| line.contains(&from)).count() == 2,
                    "{out:?}"
                );
            }
            ensure!(err.iter().all(|line| line.ends_with("| wrong")), "{err:?}");
            Ok(Some(()))
        })?;
    }
    let node = fixture.node(2);
    let (out, _) = logs(node, &["--tail", "2", "--raw", "talker"])?;
    ensure!(
        !out.iter().any(|line| line == "first") && out.len() == 3,
        "{out:?}"
    );
    let (out, _) = logs(node, &["--timestamps", "--raw", "talker"])?;
    ensure!(
        out.iter()
            .all(|line| line.split(' ').next().is_some_and(|time| time.ends_with('Z'))),
        "{out:?}"
    );
    let (out, err) = logs(node, &["--since", "2999-01-01T00:00:00", "talker"])?;
    ensure!(out.is_empty() && err.is_empty(), "{out:?} {err:?}");
    let tasks = fixture.docker(&["service", "ps", "--quiet", "--no-trunc", "talker"])?;
    for task in tasks.lines() {
        let (out, _) = logs(node, &["--raw", task])?;
        ensure!(out == ["first", "out"], "{task}: {out:?}");
    }
    only_one_stream(node)?;
    many_at_once(fixture)?;
    fixture.remove(&["talker"])
}

/// Sends more requests for one node than its queue holds, and opens more connections than a manager allows
/// one address at a time.
fn many_at_once(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(2);
    let tasks = swarm::containers(&fixture.cluster, "talker")?;
    let elsewhere = tasks.iter().find(|task| task.node != node.number());
    let inspect = format!("/containers/{}/json", elsewhere.context("no task elsewhere")?.id);
    let client = || {
        let log = http::request(node, "GET", "/services/talker/logs?stderr=1", None)?;
        let text = String::from_utf8_lossy(&log.body);
        ensure!(text.matches("wrong").count() == 3, "{text:?}");
        let container = http::request(node, "GET", &inspect, None)?;
        ensure!(container.status == 200, "{container:?}");
        Ok(())
    };
    std::thread::scope(|scope| {
        let clients: Vec<_> = (0..100).map(|_| scope.spawn(client)).collect();
        let mut ended = clients.into_iter().map(|client| client.join());
        ended.try_for_each(|ended| ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

fn only_one_stream(node: &Node) -> Result<()> {
    let response = http::request(node, "GET", "/v1.41/services/talker/logs?stderr=1&tail=all", None)?;
    ensure!(
        response.header("Content-Type") == "application/vnd.docker.raw-stream",
        "{response:?}"
    );
    let text = String::from_utf8_lossy(&response.body);
    ensure!(
        text.matches("wrong").count() == 3 && !text.contains("first"),
        "{text:?}"
    );
    for (query, message) in [
        ("", "must specify at least one of 'stdout' or 'stderr'"),
        ("stdout=1&tail=-1", "negative tail values not supported"),
        (
            "stdout=1&tail=x",
            "tail value must be a positive integer or \"all\"",
        ),
    ] {
        let response = http::request(node, "GET", &format!("/services/talker/logs?{query}"), None)?;
        ensure!(
            response.status == 400 && response.message()? == message,
            "{response:?}"
        );
    }
    Ok(())
}

/// A `docker service logs --follow`, ended when this is dropped.
struct Follow {
    child: Child,
    lines: Receiver<String>,
}

impl Follow {
    fn start(node: &Node, service: &str) -> Result<Follow> {
        let mut command: Command = node.docker_command(&["service", "logs", "--follow", "--raw", service]);
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .context("start docker service logs")?;
        let output = child.stdout.take().context("no output")?;
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Ok(Follow { child, lines })
    }

    fn next(&self) -> Result<String> {
        self.lines.recv_timeout(DEFAULT_TIMEOUT).context("no line")
    }

    /// Waits for the end of what is followed.
    fn end(&mut self) -> Result<()> {
        until("the end of the log", DEFAULT_TIMEOUT, || {
            Ok(self.child.try_wait()?)
        })
        .map(|_| ())
    }
}

impl Drop for Follow {
    fn drop(&mut self) {
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            eprintln!("end of docker service logs: {error}");
        }
    }
}

fn logs_are_followed(fixture: &Fixture) -> Result<()> {
    let options = ["--replicas-max-per-node", "1", "--env", "TASK={{.Task.Slot}}"];
    let script = "trap 'exit 0' TERM; echo task $TASK; while :; do sleep 0.1; done";
    create(fixture, "followed", &options, script, "1/1 (max 1 per node)")?;
    let mut followers = Vec::new();
    for node in &fixture.cluster.nodes {
        followers.push(Follow::start(node, "followed")?);
    }
    for follower in &followers {
        ensure!(follower.next()? == "task 1");
    }
    fixture.docker(&["service", "scale", "--detach", "followed=3"])?;
    for follower in &followers {
        let mut seen = [follower.next()?, follower.next()?];
        seen.sort();
        ensure!(seen == ["task 2", "task 3"], "{seen:?}");
    }
    fixture.remove(&["followed"])?;
    followers.iter_mut().try_for_each(Follow::end)
}

/// Makes the service's only task print a line.
fn print_line(fixture: &Fixture, service: &str, line: &str) -> Result<()> {
    let tasks = swarm::containers(&fixture.cluster, service)?;
    let [task] = &tasks[..] else { bail!("{tasks:?}") };
    let script = format!("echo {line} >/proc/1/fd/1");
    let node = fixture.node(task.node);
    node.docker_ok(&["exec", &task.name, "sh", "-c", &script])?;
    Ok(())
}

/// None of the lines is missing, and none comes twice.
fn logs_are_followed_through_crashes_and_updates(fixture: &Fixture) -> Result<()> {
    // A replacement that waits for the restart delay has a container, but no log yet.
    let options = ["--restart-delay=2s", "--constraint=node.hostname!=node1"];
    let script = "echo begin; trap 'exit 0' TERM; while :; do sleep 0.1; done";
    create(fixture, "lasting", &options, script, "1/1")?;
    let followers = [1, 2].map(|number| Follow::start(fixture.node(number), "lasting"));
    let followers = followers.into_iter().collect::<Result<Vec<_>>>()?;
    let expect_line = |followers: &[Follow], line: &str| {
        followers.iter().try_for_each(|follower| {
            let next = follower.next()?;
            ensure!(next == line, "{next} instead of {line}");
            Ok(())
        })
    };
    expect_line(&followers, "begin")?;
    let crashed = swarm::containers(&fixture.cluster, "lasting")?;
    let crashed = crashed.first().context("no task")?;
    fixture.node(crashed.node).docker_ok(&["kill", &crashed.name])?;
    expect_line(&followers, "begin")?;
    fixture.docker(&["service", "update", "--quiet", "--detach", "--force", "lasting"])?;
    expect_line(&followers, "begin")?;
    swarm::wait_for_replicas(fixture.node(1), "lasting", "1/1", DEFAULT_TIMEOUT)?;
    // One of them has the task, and one may lead.
    for number in [3, 2] {
        fixture.node(number).stop_agent(Signal::SIGKILL)?;
        fixture.node(number).start_agent()?;
        let line = format!("after{number}");
        print_line(fixture, "lasting", &line)?;
        expect_line(&followers[..1], &line)?;
    }
    swarm::wait_for_nodes(fixture.node(1), 3, DEFAULT_TIMEOUT)?;
    fixture.remove(&["lasting"])
}

fn logs_of_a_terminal(fixture: &Fixture) -> Result<()> {
    create(
        fixture,
        "terminal",
        &["--tty", "--constraint", "node.hostname==node2", NO_GRACE],
        "echo out; echo wrong >&2; exec sleep 1000",
        "1/1",
    )?;
    until("both lines", DEFAULT_TIMEOUT, || {
        let target = "/services/terminal/logs?stdout=1&stderr=1";
        let response = http::request(fixture.node(1), "GET", target, None)?;
        ensure!(
            response.header("Content-Type") == "application/vnd.docker.raw-stream",
            "{response:?}"
        );
        let text = String::from_utf8_lossy(&response.body).into_owned();
        ensure!(text == "out\r\nwrong\r\n", "{text:?}");
        Ok(Some(()))
    })?;
    let refused = fixture.refused(&["service", "logs", "terminal"])?;
    ensure!(
        refused.contains("tty service logs only supported with --raw"),
        "{refused}"
    );
    fixture.remove(&["terminal"])
}

fn logs_report_unavailable_node(fixture: &Fixture) -> Result<()> {
    let options = ["--replicas", "3", "--replicas-max-per-node", "1", NO_GRACE];
    create(
        fixture,
        "partly",
        &options,
        "echo here; exec sleep 1000",
        "3/3 (max 1 per node)",
    )?;
    let rows = swarm::nodes(fixture.node(1))?;
    let follows = |node: &&Node| {
        rows.iter()
            .any(|[name, _, role]| name == node.name() && role != "Leader")
    };
    let away = fixture.cluster.nodes[1..]
        .iter()
        .find(follows)
        .context("no follower")?;
    let id = fixture.docker(&["node", "inspect", "--format", "{{.ID}}", away.name()])?;
    away.stop_agent(Signal::SIGKILL)?;
    let output = fixture.node(1).docker(&["service", "logs", "partly"]);
    away.start_agent()?;
    let output = output?;
    let expected = format!(
        "warning: incomplete log stream. some logs could not be retrieved for the following reasons: node {id} is not available"
    );
    ensure!(output.code != 0 && output.stderr.contains(&expected), "{output}");
    ensure!(output.stdout.lines().count() == 2, "{output}");
    if output.took > Duration::from_secs(30) {
        bail!("it hung: {output}");
    }
    swarm::wait_for_nodes(fixture.node(1), 3, DEFAULT_TIMEOUT)?;
    fixture.remove(&["partly"])
}

fn logs_of_ended_tasks(fixture: &Fixture) -> Result<()> {
    let options = [
        "--restart-delay=100ms",
        "--restart-max-attempts=2",
        "--constraint=node.hostname==node2",
    ];
    start_service(fixture, "fails", &options, "echo went wrong >&2; exit 3")?;
    let all_are_there = || {
        until("the last words of all three tasks", DEFAULT_TIMEOUT, || {
            let (_, err) = logs(fixture.node(1), &["--raw", "fails"])?;
            ensure!(err == ["went wrong"; 3], "{err:?}");
            Ok(Some(()))
        })
    };
    all_are_there()?;
    let tasks = fixture.docker(&["service", "ps", "--quiet", "--no-trunc", "fails"])?;
    for task in tasks.lines() {
        let (_, err) = logs(fixture.node(3), &["--raw", task])?;
        ensure!(err == ["went wrong"], "{task}: {err:?}");
    }
    let node = fixture.node(2);
    node.stop_agent(Signal::SIGKILL)?;
    node.start_agent()?;
    all_are_there()?;
    // Tasks that the managers delete while the node is down are removed on the node when it returns.
    node.stop_agent(Signal::SIGKILL)?;
    fixture.docker(&["service", "rm", "fails"])?;
    let left = node.engine(&["ps", "--all", "--quiet", "--filter", "name=^/fails"])?;
    ensure!(left.ok()?.lines().count() == 3);
    node.start_agent()?;
    swarm::wait_for_removal(&fixture.cluster, "fails", DEFAULT_TIMEOUT)?;
    swarm::wait_for_nodes(fixture.node(1), 3, DEFAULT_TIMEOUT)?;
    Ok(())
}

/// A slot keeps five tasks, including the running one.
fn crash_loop(fixture: &Fixture) -> Result<()> {
    let options = ["--restart-delay=0s", "--constraint=node.hostname==node2"];
    start_service(fixture, "loops", &options, "exit 1")?;
    let tasks = || fixture.docker(&["service", "ps", "--quiet", "--no-trunc", "loops"]);
    let (first, _) = until("a first task", DEFAULT_TIMEOUT, || {
        Ok(tasks()?.lines().next().map(str::to_string))
    })?;
    until("the first task out of the history", DEFAULT_TIMEOUT, || {
        Ok((!tasks()?.contains(&first)).then_some(()))
    })?;
    until("no more containers than tasks", DEFAULT_TIMEOUT, || {
        let count = swarm::containers_and_history(fixture.node(2), "loops")?;
        ensure!((2..=5).contains(&count), "{count} containers");
        Ok(Some(()))
    })?;
    fixture.remove(&["loops"])
}
