//! Tests how constraints, resources and host ports decide which node gets a task. Also covers
//! `skep.placement.strategy=binpack`, `skep.rebalance` and `skep.volume.affinity`, and the errors in
//! `docker service ps` when no node fits.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_tests::suite::{Test, gate, slow};
use skep_tests::{swarm, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    gate("constraints_and_their_errors", constraints_and_their_errors),
    slow(
        "a_node_is_described_as_swarm_does",
        a_node_is_described_as_swarm_does,
    ),
    slow("generic_resources_and_limits", generic_resources_and_limits),
    slow(
        "host_ports_and_reservations_run_out",
        host_ports_and_reservations_run_out,
    ),
    slow(
        "tasks_leave_a_node_that_no_longer_fits",
        tasks_leave_a_node_that_no_longer_fits,
    ),
    slow("binpack_fills_a_node_up", binpack_fills_a_node_up),
    slow(
        "drain_waits_until_the_tasks_have_moved",
        drain_waits_until_the_tasks_have_moved,
    ),
    slow("service_is_rebalanced", service_is_rebalanced),
    slow(
        "task_stays_with_its_data_or_reports_why",
        task_stays_with_its_data_or_reports_why,
    ),
];

/// Waits until a task of the service shows the error, as `docker service ps` has it.
fn wait_for_error(fixture: &Fixture, service: &str, wanted: &str) -> Result<()> {
    until(&format!("{service}: {wanted}"), DEFAULT_TIMEOUT, || {
        let errors = fixture.docker(&["service", "ps", "--no-trunc", "--format", "{{.Error}}", service])?;
        ensure!(errors.lines().any(|e| e.trim_matches('"') == wanted), "{errors}");
        Ok(Some(()))
    })?;
    Ok(())
}

fn create(fixture: &Fixture, name: &str, options: &[&str]) -> Result<()> {
    let head = ["service", "create", "--quiet", "--detach", "--name", name];
    fixture.docker(&[&head[..], options, &["skep-test"]].concat())?;
    Ok(())
}

fn on_node(fixture: &Fixture, number: usize) -> String {
    format!("node.hostname=={}", fixture.node(number).name())
}

/// Numbers of the nodes that run the service's tasks, one for each task.
fn nodes_of(fixture: &Fixture, service: &str) -> Result<Vec<usize>> {
    let containers = swarm::containers(&fixture.cluster, service)?;
    let mut nodes: Vec<usize> = containers.iter().map(|c| c.node).collect();
    nodes.sort_unstable();
    Ok(nodes)
}

fn constraints_and_their_errors(fixture: &Fixture) -> Result<()> {
    for (bad, text) in [
        (
            "node.labels.zone=a",
            "constraint expected one operator from ==, !=",
        ),
        ("no de==a", "key 'no de' is invalid"),
        ("node.id==", "value '' is invalid"),
    ] {
        let error = fixture.refused(&[
            "service",
            "create",
            "--name",
            "bad",
            "--constraint",
            bad,
            "skep-test",
        ])?;
        ensure!(error.contains(text), "{bad}: {error}");
    }
    create(fixture, "engine", &["--constraint", "engine.labels.disk==ssd"])?;
    create(
        fixture,
        "ip",
        &["--constraint", &format!("node.ip=={}", fixture.node(2).address())],
    )?;
    create(fixture, "none", &["--constraint", "node.labels.zone==nowhere"])?;
    swarm::wait_for_replicas(fixture.node(1), "engine", "1/1", DEFAULT_TIMEOUT)?;
    swarm::wait_for_replicas(fixture.node(1), "ip", "1/1", DEFAULT_TIMEOUT)?;
    ensure!(nodes_of(fixture, "ip")? == [2]);
    wait_for_error(
        fixture,
        "none",
        "no suitable node (scheduling constraints not satisfied on 3 nodes)",
    )?;
    fixture.remove(&["engine", "ip", "none"])
}

fn a_node_is_described_as_swarm_does(fixture: &Fixture) -> Result<()> {
    let text = fixture.docker(&["node", "inspect", fixture.node(2).name()])?;
    let nodes: Vec<Value> = serde_json::from_str(&text)?;
    let description = &nodes.first().context("a node")?["Description"];
    let resources = &description["Resources"]["GenericResources"];
    let kinds: Vec<&str> = resources
        .as_array()
        .context("generic resources")?
        .iter()
        .filter_map(|r| {
            r["NamedResourceSpec"]["Value"]
                .as_str()
                .or(r["DiscreteResourceSpec"]["Kind"].as_str())
        })
        .collect();
    let kinds: BTreeSet<&str> = kinds.into_iter().collect();
    ensure!(
        kinds == BTreeSet::from(["SSD", "UUID-1", "UUID-2"]),
        "{resources}"
    );
    ensure!(description["Engine"]["Labels"]["disk"] == "ssd", "{description}");
    let plugins = description["Engine"]["Plugins"].as_array().context("plugins")?;
    let overlay = |p: &Value| p["Type"] == "Network" && p["Name"] == "overlay";
    ensure!(plugins.iter().any(overlay), "{plugins:?}");
    let error = fixture.refused(&["node", "rm", "--force", fixture.node(2).name()])?;
    ensure!(
        error.contains("is a cluster manager and is a member of the raft cluster. It must be demoted to worker before removal"),
        "{error}"
    );
    Ok(())
}

fn generic_resources_and_limits(fixture: &Fixture) -> Result<()> {
    let node = on_node(fixture, 2);
    let options = [
        "--generic-resource",
        "GPU=2",
        "--generic-resource",
        "SSD=1",
        "--constraint",
        &node,
        "--limit-memory",
        "128M",
        "--limit-cpu",
        "0.5",
        "--limit-pids",
        "50",
        "--reserve-memory",
        "64M",
    ];
    let containers = fixture.create("gpu", &options, "1/1")?;
    let container = containers.first().context("a task")?;
    let env = fixture.node(2).engine(&["exec", &container.id, "env"])?.ok()?;
    for wanted in ["DOCKER_RESOURCE_GPU=UUID-1,UUID-2", "DOCKER_RESOURCE_SSD=1"] {
        ensure!(env.lines().any(|l| l == wanted), "{wanted}: {env}");
    }
    let format = "{{.HostConfig.Memory}} {{.HostConfig.MemoryReservation}} {{.HostConfig.NanoCpus}} {{.HostConfig.PidsLimit}}";
    let limits = fixture
        .node(2)
        .engine(&["inspect", "--format", format, &container.id])?
        .ok()?;
    // A reservation is the scheduler's alone.
    ensure!(limits.trim() == "134217728 0 500000000 50", "{limits}");
    let task = fixture.docker(&["service", "ps", "--quiet", "--no-trunc", "gpu"])?;
    let given = fixture.docker(&["inspect", "--format", "{{json .GenericResources}}", task.trim()])?;
    ensure!(given.contains("UUID-2"), "{given}");
    create(
        fixture,
        "late",
        &["--generic-resource", "GPU=1", "--constraint", &node],
    )?;
    wait_for_error(
        fixture,
        "late",
        "no suitable node (scheduling constraints not satisfied on 2 nodes; insufficient resources on 1 node)",
    )?;
    // The second service gets the resources that the first releases.
    fixture.remove(&["gpu"])?;
    swarm::wait_for_replicas(fixture.node(1), "late", "1/1", DEFAULT_TIMEOUT)?;
    fixture.remove(&["late"])
}

fn host_ports_and_reservations_run_out(fixture: &Fixture) -> Result<()> {
    let port = "mode=host,published=8097,target=80";
    create(fixture, "ports", &["--replicas", "4", "--publish", port])?;
    create(fixture, "huge", &["--reserve-memory", "4T"])?;
    create(
        fixture,
        "most",
        &["--replicas", "4", "--replicas-max-per-node", "1"],
    )?;
    swarm::wait_for_replicas(fixture.node(1), "ports", "3/4", DEFAULT_TIMEOUT)?;
    wait_for_error(
        fixture,
        "ports",
        "no suitable node (host-mode port already in use on 3 nodes)",
    )?;
    wait_for_error(
        fixture,
        "huge",
        "no suitable node (insufficient resources on 3 nodes)",
    )?;
    wait_for_error(
        fixture,
        "most",
        "no suitable node (max replicas per node limit exceed)",
    )?;
    fixture.remove(&["ports", "huge", "most"])
}

fn tasks_leave_a_node_that_no_longer_fits(fixture: &Fixture) -> Result<()> {
    let label = |number: usize, change: &str, label: &str| {
        fixture.docker(&["node", "update", change, label, fixture.node(number).name()])
    };
    label(2, "--label-add", "zone=a")?;
    let options = ["--constraint", "node.labels.zone==a", "--restart-delay", "0s"];
    fixture.create("zoned", &options, "1/1")?;
    ensure!(nodes_of(fixture, "zoned")? == [2]);
    label(3, "--label-add", "zone=a")?;
    label(2, "--label-rm", "zone")?;
    wait_for_error(fixture, "zoned", "assigned node no longer meets constraints")?;
    until("the task on the other node", DEFAULT_TIMEOUT, || {
        let nodes = nodes_of(fixture, "zoned")?;
        ensure!(nodes == [3], "{nodes:?}");
        Ok(Some(()))
    })?;
    let states = fixture.docker(&["service", "ps", "--format", "{{.CurrentState}}", "zoned"])?;
    ensure!(states.contains("Rejected"), "{states}");
    label(3, "--label-rm", "zone")?;
    fixture.remove(&["zoned"])
}

fn binpack_fills_a_node_up(fixture: &Fixture) -> Result<()> {
    let label = "skep.placement.strategy=binpack";
    let options = ["--replicas", "3", "--reserve-memory", "16M", "--label", label];
    fixture.create("packed", &options, "3/3")?;
    let nodes: BTreeSet<usize> = nodes_of(fixture, "packed")?.into_iter().collect();
    ensure!(nodes.len() == 1, "{nodes:?}");
    let error = fixture.refused(&[
        "service",
        "update",
        "--label-add",
        "skep.placement.strategy=tight",
        "packed",
    ])?;
    ensure!(error.contains("expected spread or binpack"), "{error}");
    fixture.remove(&["packed"])
}

fn drain_waits_until_the_tasks_have_moved(fixture: &Fixture) -> Result<()> {
    let (name, node) = (fixture.node(3).name(), on_node(fixture, 3));
    let slow_start = ["--health-cmd=true", "--health-interval=3s", "--replicas=3"];
    fixture.create("moving", &slow_start, "3/3")?;
    fixture.create("tied", &["--constraint", &node], "1/1")?;
    fixture.create(
        "each",
        &["--replicas=3", "--replicas-max-per-node=1"],
        "3/3 (max 1 per node)",
    )?;
    let drain = |timeout| {
        fixture
            .node(1)
            .skep_output(&["drain", name, "--timeout", timeout])
    };
    let result = (|| {
        let early = drain("1s")?;
        ensure!(
            early.code == 1 && early.stderr.contains("have not moved in time"),
            "{early}"
        );
        let output = drain("5m")?.ok()?;
        let replicas = swarm::replicas(fixture.node(1), "moving")?;
        let left = fixture
            .node(3)
            .docker_ok(&["ps", "--quiet", "--filter=label=com.docker.swarm.task"])?;
        ensure!(replicas == "3/3" && left.is_empty(), "{replicas}, {left}");
        ensure!(
            output.contains("tied.1 waits until") && output.contains("each."),
            "{output}"
        );
        Ok(())
    })();
    fixture.docker(&["node", "update", "--availability=active", name])?;
    result.and(fixture.remove(&["moving", "tied", "each"]))
}

/// A drained node stands in for a node that has not joined yet.
fn service_is_rebalanced(fixture: &Fixture) -> Result<()> {
    let availability =
        |word: &str| fixture.docker(&["node", "update", "--availability", word, fixture.node(3).name()]);
    availability("drain")?;
    fixture.create(
        "even",
        &["--replicas", "6", "--label", "skep.rebalance=true"],
        "6/6",
    )?;
    ensure!(nodes_of(fixture, "even")? == [1, 1, 1, 2, 2, 2]);
    availability("active")?;
    until("two tasks on each node", DEFAULT_TIMEOUT, || {
        let replicas = swarm::replicas(fixture.node(1), "even")?;
        let running = replicas.split('/').next().and_then(|n| n.parse::<u32>().ok());
        ensure!(running.is_some_and(|n| n >= 6), "fewer than wanted: {replicas}");
        let nodes = nodes_of(fixture, "even")?;
        Ok((nodes == [1, 1, 2, 2, 3, 3]).then_some(()))
    })?;
    fixture.remove(&["even"])
}

fn task_stays_with_its_data_or_reports_why(fixture: &Fixture) -> Result<()> {
    let availability =
        |word: &str| fixture.docker(&["node", "update", "--availability", word, fixture.node(2).name()]);
    let node = on_node(fixture, 2);
    let mount = |name: &str| format!("type=volume,source={name},target=/data");
    let kept = mount("placement-kept");
    let left = mount("placement-left");
    let options = ["--constraint", &node, "--mount"];
    let free = ["--label", "skep.volume.affinity=false"];
    fixture.create("kept", &[&options[..], &[&kept]].concat(), "1/1")?;
    fixture.create("left", &[&options[..], &[&left], &free].concat(), "1/1")?;
    // As for a volume on NFS, only the Engine knows of the options.
    let shared = [
        "volume",
        "create",
        "--opt=type=tmpfs",
        "--opt=device=tmpfs",
        "placement-shared",
    ];
    fixture.node(2).engine(&shared)?.ok()?;
    fixture.create(
        "shared",
        &[&options[..], &[&mount("placement-shared")]].concat(),
        "1/1",
    )?;
    for service in ["kept", "left", "shared"] {
        fixture.docker(&[
            "service",
            "update",
            "--detach",
            "--quiet",
            "--constraint-rm",
            &node,
            service,
        ])?;
    }
    availability("drain")?;
    wait_for_error(
        fixture,
        "kept",
        "volume placement-kept is on node2, which is drained. Choices: docker node update --availability active node2; \
         or see which data exists: skep volume choose placement-kept; or if the task must run elsewhere, \
         move the data, which replaces any volume of that name on NODE: skep volume move placement-kept --from node2 --to NODE; \
         or if you no longer need the data, start without it: docker service update --label-add skep.volume.affinity=false \
         --label-add skep.volume.affinity.keep=true kept",
    )?;
    swarm::wait_for_replicas(fixture.node(1), "left", "1/1", DEFAULT_TIMEOUT)?;
    until(
        "the task with a shared volume runs elsewhere",
        DEFAULT_TIMEOUT,
        || Ok(matches!(nodes_of(fixture, "shared")?[..], [1 | 3]).then_some(())),
    )?;
    let running = [
        "service",
        "ps",
        "--quiet",
        "--no-trunc",
        "--filter",
        "desired-state=running",
        "left",
    ];
    let task = fixture.docker(&running)?;
    let message = fixture.docker(&["inspect", "--format", "{{.Status.Message}}", task.trim()])?;
    let wanted = format!("the data of its local volumes is on {}", fixture.node(2).name());
    ensure!(message.contains(&wanted), "{message}");
    let events = "events --since 10m --until 0s --filter type=service --filter event=leave-data";
    until("the event of the move", DEFAULT_TIMEOUT, || {
        let events = fixture.docker(&Vec::from_iter(events.split(' ')))?;
        ensure!(events.contains("volumes=placement-left"), "{events}");
        Ok(Some(()))
    })?;
    availability("active")?;
    swarm::wait_for_replicas(fixture.node(1), "kept", "1/1", DEFAULT_TIMEOUT)?;
    ensure!(nodes_of(fixture, "kept")? == [2]);
    fixture.remove(&["kept", "left", "shared"])?;
    for number in 1..=3 {
        let remove = [
            "volume",
            "rm",
            "--force",
            "placement-kept",
            "placement-left",
            "placement-shared",
        ];
        fixture.node(number).engine(&remove)?.ok()?;
    }
    Ok(())
}
