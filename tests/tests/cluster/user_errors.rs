//! Tests the error messages for users' mistakes in the docker CLI. The cases include a name or port in use,
//! an unknown image, and an impossible constraint. Others are overlapping subnets, a wrong join token and a
//! missing capability. A refused command must change nothing.

use std::io::{ErrorKind, Read};
use std::os::unix::net::{UnixDatagram, UnixListener, UnixStream};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use skep_tests::runs::Process;
use skep_tests::suite::{Test, gate, slow};
use skep_tests::{Cluster, Node, swarm, until};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<Cluster>] = &[
    gate("a_name_in_use_is_refused", a_name_in_use_is_refused),
    gate(
        "a_port_of_another_service_is_refused",
        a_port_of_another_service_is_refused,
    ),
    slow(
        "port_bound_by_host_process_is_reported_and_not_taken",
        port_bound_by_host_process_is_reported_and_not_taken,
    ),
    slow("unknown_image_fails_the_task", unknown_image_fails_the_task),
    slow(
        "unsatisfiable_constraint_leaves_task_pending",
        unsatisfiable_constraint_leaves_task_pending,
    ),
    slow(
        "an_overlapping_subnet_is_refused",
        an_overlapping_subnet_is_refused,
    ),
    slow("invalid_joins_are_refused", invalid_joins_are_refused),
    slow(
        "unimplemented_features_are_refused",
        unimplemented_features_are_refused,
    ),
    gate(
        "agent_refuses_to_start_on_failed_preconditions",
        agent_refuses_to_start_on_failed_preconditions,
    ),
    gate(
        "agent_is_ready_before_the_engine_responds",
        agent_is_ready_before_the_engine_responds,
    ),
];

/// The command must fail, say one of `words` and leave the lists of objects as they were.
fn refused(node: &Node, arguments: &[&str], words: &[&str]) -> Result<()> {
    let before = objects(node)?;
    let error = node.docker(arguments)?.refused()?;
    ensure!(
        words.iter().any(|word| error.contains(word)),
        "{arguments:?} said: {error}"
    );
    let after = objects(node)?;
    ensure!(
        before == after,
        "{arguments:?} changed something:\n{before}\n{after}"
    );
    Ok(())
}

fn objects(node: &Node) -> Result<String> {
    let mut text = String::new();
    for kind in ["service", "network", "node"] {
        text += &node.docker_ok(&[kind, "ls", "-q"])?;
        text += "\n";
    }
    Ok(text)
}

/// Waits until the tasks of `service` show all of `words` in state or error.
fn wait_for_task_error(node: &Node, service: &str, words: &[&str]) -> Result<()> {
    until(&format!("{service}: {words:?}"), DEFAULT_TIMEOUT, || {
        let format = "{{.CurrentState}} {{.Error}}";
        let text = node.docker_ok(&["service", "ps", "--no-trunc", "--format", format, service])?;
        if words.iter().all(|word| text.contains(word)) {
            Ok(Some(()))
        } else {
            bail!("{text}")
        }
    })?;
    Ok(())
}

fn remove_service(node: &Node, service: &str) -> Result<()> {
    node.docker_ok(&["service", "rm", service]).map(|_| ())
}

fn a_name_in_use_is_refused(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(2);
    let words = ["name conflicts with an existing object"];
    refused(
        node,
        &["service", "create", "-d", "--name", "web", "skep-test"],
        &words,
    )?;
    refused(
        node,
        &["network", "create", "-d", "overlay", "app"],
        &["already exists"],
    )
}

fn a_port_of_another_service_is_refused(cluster: &Cluster) -> Result<()> {
    let arguments = [
        "service",
        "create",
        "-d",
        "--name",
        "second",
        "-p",
        "8080:80",
        "skep-test",
    ];
    refused(
        cluster.node(3),
        &arguments,
        &["port '8080' is already in use by service 'web'"],
    )
}

fn port_bound_by_host_process_is_reported_and_not_taken(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    let testbox = skep_tests::testbox::build()?;
    let mut command = node.space()?.command(&testbox);
    let mut listener = command
        .args(["serve", "--port", "8085"])
        .stdout(std::process::Stdio::null())
        .spawn()?;
    let result = held_port(cluster, node);
    let program = Process::child_of(listener.id())?;
    kill(Pid::from_raw(program.pid), Signal::SIGKILL)?;
    listener.wait()?;
    result
}

fn held_port(cluster: &Cluster, node: &Node) -> Result<()> {
    let url = format!("http://{}:8085/", node.address());
    until("the listener responds", DEFAULT_TIMEOUT, || {
        Ok(cluster.client.get(&url, 1)?[0].ok.then_some(()))
    })?;
    node.docker_ok(&[
        "service",
        "create",
        "-d",
        "--name",
        "late",
        "--replicas",
        "3",
        "-p",
        "8085:80",
        "skep-test",
    ])?;
    swarm::wait_for_replicas(node, "late", "3/3", DEFAULT_TIMEOUT)
        .or_else(|_| wait_for_task_error(node, "late", &["8085"]).map(|()| Duration::ZERO))?;
    // The process keeps its port, the other nodes serve the service.
    ensure!(
        cluster.client.get(&url, 1)?[0].server_info()?.hostname == node.name(),
        "the service took the port silently"
    );
    let other = format!("http://{}:8085/", cluster.node(2).address());
    until("the other nodes serve", DEFAULT_TIMEOUT, || {
        Ok(cluster.client.get(&other, 1)?[0].ok.then_some(()))
    })?;
    let output = until("the port conflict is reported", DEFAULT_TIMEOUT, || {
        let mut text = node.docker_ok(&["service", "ps", "--no-trunc", "--format", "{{.Error}}", "late"])?;
        text += &node.docker_ok(&["node", "inspect", "--format", "{{.Status.Message}}", "node1"])?;
        if text.contains("8085") {
            Ok(Some(()))
        } else {
            bail!("{text}")
        }
    });
    remove_service(node, "late")?;
    output.map(|_| ())
}

fn unknown_image_fails_the_task(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    node.docker_ok(&["service", "create", "-d", "--name", "ghost", "no-such-image:1"])?;
    wait_for_task_error(node, "ghost", &["Rejected", "No such image: no-such-image:1"])?;
    remove_service(node, "ghost")
}

fn unsatisfiable_constraint_leaves_task_pending(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    let constraint = "node.labels.disk==none-has-it";
    node.docker_ok(&[
        "service",
        "create",
        "-d",
        "--name",
        "picky",
        "--constraint",
        constraint,
        "skep-test",
    ])?;
    wait_for_task_error(
        node,
        "picky",
        &[
            "Pending",
            "no suitable node (scheduling constraints not satisfied on 3 nodes)",
        ],
    )?;
    remove_service(node, "picky")?;
    refused(
        node,
        &[
            "service",
            "create",
            "-d",
            "--constraint",
            "node.role",
            "skep-test",
        ],
        &["onstraint"],
    )
}

fn an_overlapping_subnet_is_refused(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    let subnet = node.docker_ok(&[
        "network",
        "inspect",
        "--format",
        "{{(index .IPAM.Config 0).Subnet}}",
        "app",
    ])?;
    refused(
        node,
        &["network", "create", "-d", "overlay", "--subnet", &subnet, "twice"],
        &["verlap"],
    )?;
    refused(
        node,
        &[
            "network",
            "create",
            "-d",
            "overlay",
            "--subnet",
            "10.300.0.0/24",
            "wrong",
        ],
        &["10.300.0.0/24"],
    )
}

/// Uses a fourth node, which is not a member.
fn invalid_joins_are_refused(cluster: &Cluster) -> Result<()> {
    let foreign = Cluster::builder("strange").build()?;
    let node = foreign.node(1);
    let join = |token: &str, address: &str| {
        node.docker(&["swarm", "join", "--token", token, address])?
            .refused()
    };
    let error = join("SWMTKN-1-garbage", "127.0.0.1:2377")?;
    ensure!(error.contains("invalid join token"), "{error}");
    // Well formed, but nobody listens there.
    let token = cluster
        .node(1)
        .docker_ok(&["swarm", "join-token", "-q", "worker"])?;
    let start = Instant::now();
    let error = join(&token, "127.0.0.1:2999")?;
    ensure!(
        start.elapsed() < Duration::from_secs(30),
        "reported only after {:?}",
        start.elapsed()
    );
    ensure!(
        error.contains("127.0.0.1:2999") || error.contains("refused"),
        "{error}"
    );
    let state = node.docker_ok(&["info", "--format", "{{.Swarm.LocalNodeState}}"])?;
    ensure!(state == "inactive", "{state}");
    let error = node.docker(&["service", "ls"])?.refused()?;
    ensure!(error.contains("This node is not a swarm manager"), "{error}");
    // A token of another swarm: the digest of the CA does not fit, and the secret is not sent.
    node.docker_ok(&["swarm", "init", "--advertise-addr", "127.0.0.1"])?;
    let error = node
        .docker(&["swarm", "join", "--token", &token, "127.0.0.1:2377"])?
        .refused()?;
    ensure!(error.contains("already part of a swarm"), "{error}");
    Ok(())
}

fn unimplemented_features_are_refused(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(2);
    let volume = ["--mount", "type=cluster,source=v,target=/v", "busybox"];
    refused(node, &[&["service", "create"], &volume[..]].concat(), &["CSI"])?;
    let isolation = ["--isolation", "hyperv", "busybox"];
    refused(
        node,
        &[&["service", "create"], &isolation[..]].concat(),
        &["isolation"],
    )
}

/// A second agent is started beside the running one, in an environment where it cannot work.
fn agent_refuses_to_start_on_failed_preconditions(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    let binary = skep_tests::cluster::agent_binary()?.display().to_string();
    let agent = [
        &binary,
        "agent",
        "--state-dir",
        "/tmp/skep-second",
        "--socket",
        "/run/second.sock",
    ];
    let without_bpf = [
        &[
            "setpriv",
            "--bounding-set",
            "-bpf,-sys_admin",
            "--inh-caps",
            "-bpf,-sys_admin",
        ][..],
        &agent,
    ]
    .concat();
    let error = node.exec(&without_bpf)?.refused()?;
    ensure!(error.contains("CAP_BPF"), "{error}");
    Ok(())
}

/// At boot, systemd holds the Engine's socket and starts the Engine only after the agent is ready. So nothing
/// that the agent does before may wait for the Engine.
fn agent_is_ready_before_the_engine_responds(cluster: &Cluster) -> Result<()> {
    // The node has a /run of its own, but the machine's /tmp.
    let directory = tempfile::tempdir()?;
    let directory = directory.path();
    let engine = UnixListener::bind(directory.join("engine.sock"))?;
    let systemd = UnixDatagram::bind(directory.join("notify.sock"))?;
    systemd.set_read_timeout(Some(DEFAULT_TIMEOUT))?;
    let mut command = cluster
        .node(1)
        .space()?
        .command(&skep_tests::cluster::agent_binary()?);
    command
        .arg("agent")
        .env("NOTIFY_SOCKET", directory.join("notify.sock"));
    for (option, name) in [
        ("--state-dir", "state"),
        ("--run-dir", "run"),
        ("--plugin-dir", "plugins"),
        ("--pin-dir", "pins"),
        ("--socket", "docker.sock"),
        ("--docker-socket", "engine.sock"),
    ] {
        command.arg(option).arg(directory.join(name));
    }
    let log = std::fs::File::create(directory.join("log"))?;
    let mut child = command.stdout(log.try_clone()?).stderr(log).spawn()?;
    let result = check_ready_without_response(&systemd, &engine);
    let agent = Process::child_of(child.id())?;
    kill(Pid::from_raw(agent.pid), Signal::SIGTERM)?;
    child.wait()?;
    result.with_context(|| log_of(directory))
}

fn log_of(directory: &Path) -> String {
    std::fs::read_to_string(directory.join("log")).unwrap_or_default()
}

/// Fails if the agent gave up on a request to the Engine before it was ready.
fn check_ready_without_response(systemd: &UnixDatagram, engine: &UnixListener) -> Result<()> {
    let mut message = [0; 4096];
    loop {
        let length = systemd
            .recv(&mut message)
            .context("the agent does not say that it is ready")?;
        if message[..length].starts_with(b"READY=1") {
            break;
        }
    }
    engine.set_nonblocking(true)?;
    while let Ok((question, _)) = engine.accept() {
        ensure!(
            !hung_up(question)?,
            "the agent waited for the Engine until it gave up"
        );
    }
    Ok(())
}

fn hung_up(mut request: UnixStream) -> Result<bool> {
    request.set_nonblocking(true)?;
    let mut text = [0; 4096];
    loop {
        match request.read(&mut text) {
            Ok(0) => return Ok(true),
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error.into()),
        }
    }
}
