//! Tests global services and jobs. Also checks the state and error that `docker service ps` shows for ended
//! tasks.

use anyhow::{Context, Result, ensure};
use skep_tests::suite::{Test, gate, slow};
use skep_tests::{swarm, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    gate(
        "a_global_service_is_on_every_node",
        a_global_service_is_on_every_node,
    ),
    slow(
        "a_global_service_is_updated_on_every_node",
        a_global_service_is_updated_on_every_node,
    ),
    gate("jobs_run_to_completion", jobs_run_to_completion),
    slow("jobs_retry_up_to_max_attempts", jobs_retry_up_to_max_attempts),
    slow("task_exit_messages_match_swarm", task_exit_messages_match_swarm),
];

/// A service by name, its options, its program, and how its task ends: desired state, state, error.
type Run<'a> = (&'a str, &'a [&'a str], &'a [&'a str], [&'a str; 3]);

/// Returns the rows of `docker service ps`, newest first within a slot: name, desired state, first word of
/// the state, and error.
fn tasks(fixture: &Fixture, service: &str) -> Result<Vec<[String; 4]>> {
    let format = "{{.Name}}|{{.DesiredState}}|{{.CurrentState}}|{{.Error}}";
    let text = fixture.docker(&["service", "ps", "--no-trunc", "--format", format, service])?;
    let row = |line: &str| {
        let mut fields = line.split('|').map(ToString::to_string);
        let mut row = [(); 4].map(|()| fields.next().unwrap_or_default());
        row[2] = row[2].split(' ').next().unwrap_or_default().to_string();
        row[3] = row[3].trim_matches('"').to_string();
        row
    };
    Ok(text.lines().map(row).collect())
}

/// Waits until one of the service's tasks has this desired state, state and error.
fn wait_for_task(fixture: &Fixture, service: &str, wanted: [&str; 3]) -> Result<()> {
    until(
        &format!("a task of {service} as {wanted:?}"),
        DEFAULT_TIMEOUT,
        || {
            let tasks = tasks(fixture, service)?;
            let reads = |t: &[String; 4]| t[1] == wanted[0] && t[2] == wanted[1] && t[3] == wanted[2];
            ensure!(tasks.iter().any(reads), "{tasks:?}");
            Ok(Some(()))
        },
    )?;
    Ok(())
}

fn wait(fixture: &Fixture, service: &str, replicas: &str) -> Result<()> {
    swarm::wait_for_replicas(fixture.node(1), service, replicas, DEFAULT_TIMEOUT)?;
    Ok(())
}

fn availability(fixture: &Fixture, node: usize, wanted: &str) -> Result<()> {
    let name = fixture.node(node).name();
    fixture.docker(&["node", "update", "--availability", wanted, name])?;
    Ok(())
}

/// Waits until the containers of the service are on these nodes, one on each.
fn wait_for_nodes(fixture: &Fixture, service: &str, wanted: &[usize]) -> Result<()> {
    until(&format!("{service} on nodes {wanted:?}"), DEFAULT_TIMEOUT, || {
        let found = swarm::containers(&fixture.cluster, service)?;
        let mut nodes: Vec<usize> = found.iter().map(|c| c.node).collect();
        nodes.sort_unstable();
        ensure!(nodes == wanted, "{found:?}");
        Ok(Some(()))
    })?;
    Ok(())
}

fn a_global_service_is_on_every_node(fixture: &Fixture) -> Result<()> {
    fixture.docker(&["network", "create", "--driver", "overlay", "every"])?;
    let options = ["--mode", "global", "--network", "every", "--publish", "8093:80"];
    let options = [&options[..], &["--restart-delay", "0s"]].concat();
    let containers = fixture.create("all", &options, "3/3")?;
    wait_for_nodes(fixture, "all", &[1, 2, 3])?;
    for container in &containers {
        let node = fixture.node(container.node);
        let id = node.docker_ok(&["info", "--format", "{{.Swarm.NodeID}}"])?;
        ensure!(
            container.short_name() == format!("all.{id}"),
            "{container:?} on {id}"
        );
    }
    let inside = containers.first().context("no container")?;
    let node = fixture.node(inside.node);
    let vip = swarm::virtual_ip(node, "all", "every")?;
    let all = swarm::resolve(node, &inside.id, "all")?;
    ensure!(all.iter().eq([&vip]), "{all:?} is not {vip}");
    let each = swarm::resolve(node, &inside.id, "tasks.all")?;
    ensure!(each.len() == 3, "{each:?}");
    for url in [
        "http://all/".to_string(),
        format!("http://{}:8093/", fixture.node(2).address()),
    ] {
        let responders = swarm::responding_hosts(node, &inside.id, &url, 60)?;
        ensure!(responders.len() == 3, "{url}: {responders:?}");
    }
    let label = "--label-add=skep.network.prefer-local=true";
    node.docker_ok(&["service", "update", "--detach", label, "all"])?;
    node.wait_until_all_applied()?;
    let responders = swarm::responding_hosts(node, &inside.id, "http://all/", 6)?;
    ensure!(responders.len() == 1, "with {label}: {responders:?}");
    // A paused node keeps its task, and gets no other.
    availability(fixture, 3, "pause")?;
    let on_third = containers
        .iter()
        .find(|c| c.node == 3)
        .context("none on the third")?;
    fixture.node(3).docker_ok(&["kill", &on_third.id])?;
    wait(fixture, "all", "2/2")?;
    availability(fixture, 3, "active")?;
    wait(fixture, "all", "3/3")?;
    // A drained node loses its task, which is not replaced.
    availability(fixture, 2, "drain")?;
    wait(fixture, "all", "2/2")?;
    wait_for_nodes(fixture, "all", &[1, 3])?;
    availability(fixture, 2, "active")?;
    wait(fixture, "all", "3/3")?;
    fixture.remove(&["all"])?;
    fixture.docker(&["network", "rm", "every"])?;
    Ok(())
}

fn a_global_service_is_updated_on_every_node(fixture: &Fixture) -> Result<()> {
    let before = fixture.create("all", &["--mode", "global"], "3/3")?;
    fixture.docker(&[
        "service",
        "update",
        "--quiet",
        "--detach=false",
        "--update-monitor",
        "1s",
        "--env-add",
        "A=1",
        "all",
    ])?;
    wait(fixture, "all", "3/3")?;
    let after = swarm::containers(&fixture.cluster, "all")?;
    ensure!(after.iter().all(|c| !before.contains(c)), "{before:?} {after:?}");
    super::updates::wait_for_status(fixture, "all", "completed")?;
    // Nodes that meet a new constraint keep their task; others lose it.
    let only = format!("node.hostname=={}", fixture.node(2).name());
    fixture.docker(&[
        "service",
        "update",
        "--quiet",
        "--detach",
        "--constraint-add",
        &only,
        "all",
    ])?;
    wait(fixture, "all", "1/1")?;
    wait_for_nodes(fixture, "all", &[2])?;
    let left = swarm::containers(&fixture.cluster, "all")?;
    ensure!(left.iter().all(|c| after.contains(c)), "{left:?}");
    fixture.docker(&[
        "service",
        "update",
        "--quiet",
        "--detach",
        "--constraint-rm",
        &only,
        "all",
    ])?;
    wait(fixture, "all", "3/3")?;
    fixture.remove(&["all"])
}

fn jobs_run_to_completion(fixture: &Fixture) -> Result<()> {
    let create = ["service", "create", "--quiet", "--detach=false", "--name"];
    let job = [
        "work",
        "--mode",
        "replicated-job",
        "--replicas",
        "3",
        "--max-concurrent",
        "2",
    ];
    fixture.docker(&[&create[..], &job, &["busybox", "true"]].concat())?;
    wait(fixture, "work", "0/2 (3/3 completed)")?;
    let done = tasks(fixture, "work")?;
    let completed = |t: &[String; 4]| t[1] == "Complete" && t[2] == "Complete" && t[3].is_empty();
    ensure!(done.len() == 3 && done.iter().all(completed), "{done:?}");
    // Every update runs it again.
    fixture.docker(&[
        "service",
        "update",
        "--quiet",
        "--detach=false",
        "--force",
        "work",
    ])?;
    wait(fixture, "work", "0/2 (3/3 completed)")?;
    let iteration = "{{.JobStatus.JobIteration.Index}} {{.Spec.Mode.ReplicatedJob.TotalCompletions}}";
    let shown = fixture.docker(&["service", "inspect", "--format", iteration, "work"])?;
    ensure!(shown == "1 3", "{shown}");
    ensure!(tasks(fixture, "work")?.len() == 6);
    fixture.docker(&["service", "scale", "--detach", "work=4"])?;
    wait(fixture, "work", "0/2 (4/4 completed)")?;
    // A global job runs on every node. A paused node runs it once it is active again.
    availability(fixture, 2, "pause")?;
    fixture.docker(&[
        "service",
        "create",
        "--quiet",
        "--detach",
        "--name",
        "each",
        "--mode",
        "global-job",
        "busybox",
        "true",
    ])?;
    wait(fixture, "each", "0/0 (2/2 completed)")?;
    availability(fixture, 2, "active")?;
    wait(fixture, "each", "0/0 (3/3 completed)")?;
    // One that runs shows as running until it is removed.
    let long = ["long", "--mode", "replicated-job", "--replicas", "1"];
    let detached = ["service", "create", "--quiet", "--detach", "--name"];
    fixture.docker(&[&detached[..], &long, &["skep-test"]].concat())?;
    wait(fixture, "long", "1/1 (0/1 completed)")?;
    fixture.remove(&["work", "each", "long"])
}

fn jobs_retry_up_to_max_attempts(fixture: &Fixture) -> Result<()> {
    let create = [
        "service",
        "create",
        "--quiet",
        "--detach",
        "--restart-delay",
        "0s",
        "--name",
    ];
    let fail = ["busybox", "sh", "-c", "exit 3"];
    let options = ["tries", "--mode", "replicated-job", "--restart-max-attempts", "2"];
    fixture.docker(&[&create[..], &options, &fail].concat())?;
    let options = ["once", "--mode", "global-job", "--restart-condition", "none"];
    fixture.docker(&[&create[..], &options, &fail].concat())?;
    for (service, count) in [("tries", 3), ("once", 3)] {
        until(&format!("{count} failures of {service}"), DEFAULT_TIMEOUT, || {
            let tasks = tasks(fixture, service)?;
            let failed = |t: &&[String; 4]| t[1] == "Shutdown" && t[3] == "task: non-zero exit (3)";
            ensure!(
                tasks.len() == count && tasks.iter().filter(failed).count() == count,
                "{tasks:?}"
            );
            Ok(Some(()))
        })?;
    }
    fixture.remove(&["tries", "once"])
}

fn task_exit_messages_match_swarm(fixture: &Fixture) -> Result<()> {
    let containers = fixture.create("web", &["--restart-delay", "0s"], "1/1")?;
    let web = containers.first().context("no container")?;
    let node = fixture.node(web.node);
    // A container that is paused still runs.
    node.docker_ok(&["pause", &web.id])?;
    wait_for_task(fixture, "web", ["Running", "Running", ""])?;
    node.docker_ok(&["unpause", &web.id])?;
    ensure!(tasks(fixture, "web")?.len() == 1, "pausing made a task");
    node.docker_ok(&["kill", &web.id])?;
    wait_for_task(
        fixture,
        "web",
        ["Shutdown", "Failed", "task: non-zero exit (137)"],
    )?;
    wait(fixture, "web", "1/1")?;
    let create = [
        "service",
        "create",
        "--quiet",
        "--detach",
        "--restart-condition",
        "on-failure",
        "--name",
    ];
    let attempts = ["--restart-max-attempts", "1", "--restart-delay", "0s"];
    let memory = ["--limit-memory", "16M"];
    let runs: [Run; 3] = [
        ("done", &[], &["true"], ["Shutdown", "Complete", ""]),
        (
            "eats",
            &memory,
            &["tail", "/dev/zero"],
            [
                "Shutdown",
                "Failed",
                "task: non-zero exit (137): killed, probably at its memory limit of 16 MiB",
            ],
        ),
        (
            "ends",
            &[],
            &["sh", "-c", "exit 7"],
            ["Shutdown", "Failed", "task: non-zero exit (7)"],
        ),
    ];
    for (name, options, command, _) in runs {
        fixture.docker(&[&create[..], &[name], &attempts, options, &["busybox"], command].concat())?;
    }
    for (name, _, _, wanted) in runs {
        wait_for_task(fixture, name, wanted)?;
    }
    // A successful task is not restarted. A failed one is retried once.
    let twice = |name: &str| {
        until("a second attempt", DEFAULT_TIMEOUT, || {
            Ok((tasks(fixture, name)?.len() == 2).then_some(()))
        })
    };
    twice("eats")?;
    twice("ends")?;
    ensure!(tasks(fixture, "done")?.len() == 1, "it was run again");
    fixture.remove(&["web", "done", "eats", "ends"])
}
