//! Tests a move of two machines under requests to a port in Docker's routing mesh. The test first measures
//! how many requests a drain of the worker loses in Docker Swarm alone. The move must not lose more.
//! The test then undoes the move. All the time, tasks use a virtual IP on an encrypted network
//! (`migrate_routing_mesh/encryption.rs`).
//!
//! Docker needs IPVS and ESP in the kernel for that. `cargo xtask vm --target machines` runs this test on a
//! kernel that has both.

mod encryption;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::process::{ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::client::{Reply, unix_ms};
use skep_tests::machines::{Machine, Machines};
use skep_tests::suite::{self, Test, slow};
use skep_tests::wait::every;

use crate::migrate_multi_host::{allow_ssh, with_diagnostics};
use crate::{DEFAULT_TIMEOUT, boot_bare, install, package};

const TESTS: &[Test<Machines>] = &[slow(
    "mesh_and_encrypted_network_migrate_and_roll_back",
    |machines| with_diagnostics(machines, || migrate_and_undo(machines)),
)];

const PORT: u16 = 8080;
/// Each task of `peer` sends datagrams to the virtual IP of `app` from its start on, and logs the replies.
const STACK: &str = r#"version: "3.8"
services:
  app: {image: skep-test, ports: ["8080:80"], deploy: {replicas: 2}}
  peer:
    image: skep-test
    init: true
    command: sh -c "until skep-testbox udp web_app:80 --count 1000000 --interval-ms 500; do sleep 1; done"
    deploy: {mode: global}
networks: {default: {driver_opts: {encrypted: ""}}}"#;
/// Lists a machine's containers of the service `app`.
const APP_CONTAINERS: &str = "docker ps --quiet --filter label=com.docker.swarm.service.name=web_app";
/// Runs a command in the machine's cgroup, which has Skep's socket programs. The harness's commands are
/// outside of that cgroup.
const INSIDE: &str = "systemd-run --quiet --wait --pipe";
/// The time between two requests to one host.
const INTERVAL: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(10);
/// A request that takes this many milliseconds has probably lost its first packet.
const SLOW_MS: f64 = 1000.0;
/// Requests go on for this time after each change, so that late effects count.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// Two equal drains do not lose the same number of requests, because a request can be under way when its task
/// stops. So the move may lose one more request for each host. A host that does not respond for one second
/// loses four.
const LOSS_TOLERANCE: usize = 2;

/// How a request reached its task. The client address that the task saw distinguishes the paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RequestPath {
    /// The task saw an address of Docker's network `ingress`.
    DockersMesh,
    /// The task saw the address of the host that got the request.
    PassedToSkep,
    /// The task saw the client.
    SkepsMesh,
    Failed,
}

/// A request, and the number of the machine that got the request.
struct Request {
    machine: usize,
    way: RequestPath,
    reply: Reply,
}

/// The kernel must have the modules of `xtask/src/vm/mesh.rs` loaded.
pub fn run() -> ExitCode {
    suite::run(make, TESTS)
}

/// Makes a Docker swarm of a manager and a worker, with Skep installed.
fn make() -> Result<Machines> {
    let package = package("SKEP_PACKAGE")?;
    let machines = boot_bare(&[0; 2])?;
    println!("two machines in {:.1?}", machines.built_in);
    allow_ssh(&machines)?;
    let first = machines.machine(1);
    let token = first.sh("docker swarm init >/dev/null; docker swarm join-token --quiet worker")?;
    let join = format!("docker swarm join --token {token} {}", first.address());
    machines.machine(2).sh(&join)?;
    first.sh(&format!(
        "echo '{STACK}' | docker stack deploy --resolve-image never --compose-file - web"
    ))?;
    // On a host that is in no swarm yet, the package would take Docker's socket.
    machines.on_all(|machine| {
        machine.put(&package, "/root/skep.deb")?;
        install(machine, "/root/skep.deb")
    })?;
    Ok(machines)
}

fn migrate_and_undo(machines: &Machines) -> Result<()> {
    let first = machines.machine(1);
    wait_for_tasks(machines, [1, 1])?;
    encryption::check_capture(machines)?;
    encryption::wait_for_traffic(machines)?;
    let entries = encryption::HostEntries::plant(machines)?;
    let drain = drain_in_docker(machines)?;

    let capture = encryption::Capture::start(machines)?;
    let worker = measure(machines, "machine2 moves", || {
        let output = migrate(first, "run machine2")?;
        let warning = "web_app: forwarded ports are not encrypted";
        ensure!(output.contains(warning), "the plan lacks {warning:?}");
        Ok(())
    })?;
    entries.check_in_docker(first)?;
    entries.check_in_skep(machines.machine(2))?;
    let rest = measure(machines, "the stack and machine1 move", || {
        migrate(first, "run").map(drop)
    })?;
    encryption::wait_for_traffic(machines)?;
    machines.on_all(|machine| entries.check_in_skep(machine))?;
    check_paths(machines, &rest)?;
    // The undo's capture starts before the move's capture ends, so that no frame is missed.
    let undo_capture = encryption::Capture::start(machines)?;
    capture.finish("the move")?;

    println!("  both machines go back");
    migrate(first, "undo")?;
    encryption::wait_for_traffic(machines)?;
    wait_for_mesh(machines)?;
    machines.on_all(|machine| entries.check_after_undo(machine))?;
    undo_capture.finish("the undo")?;

    let by_drain = lost(&drain);
    let by_move = lost(&worker) + lost(&rest);
    ensure!(
        by_move <= by_drain + LOSS_TOLERANCE,
        "the move lost {by_move} requests, and Docker's own drain lost {by_drain}"
    );
    Ok(())
}

/// Measures a drain of the worker, and then gives the worker a task again.
fn drain_in_docker(machines: &Machines) -> Result<Vec<Request>> {
    let first = machines.machine(1);
    let drain = measure(machines, "Docker Swarm drains machine2", || {
        first.sh("docker node update --availability drain machine2")?;
        wait_for_tasks(machines, [2, 0])
    })?;
    first.sh("docker node update --availability active machine2; docker service scale --detach web_app=1")?;
    wait_for_tasks(machines, [1, 0])?;
    first.sh("docker service scale --detach web_app=2")?;
    wait_for_tasks(machines, [1, 1])?;
    Ok(drain)
}

/// Checks the paths of the requests during the last steps of the move, and those of local requests afterwards.
fn check_paths(machines: &Machines, rest: &[Request]) -> Result<()> {
    let has = |machine, way| rest.iter().any(|one| (one.machine, one.way) == (machine, way));
    ensure!(
        has(2, RequestPath::DockersMesh),
        "the host in Skep passed nothing into Docker's mesh"
    );
    ensure!(
        has(1, RequestPath::PassedToSkep),
        "the host in Docker Swarm passed nothing to Skep"
    );
    for machine in &machines.all {
        let last = rest.iter().rfind(|one| one.machine == machine.number());
        let way = last.map(|one| one.way);
        ensure!(way == Some(RequestPath::SkepsMesh), "{}: {way:?}", machine.name());
        // Requests from the host itself would follow rules that Docker has left in its chain DOCKER-INGRESS.
        for address in [Ipv4Addr::LOCALHOST, machine.address()] {
            machine.sh(&format!(
                "{INSIDE} curl -fsS --max-time 10 http://{address}:{PORT}/"
            ))?;
        }
    }
    Ok(())
}

fn lost(requests: &[Request]) -> usize {
    requests
        .iter()
        .filter(|one| one.way == RequestPath::Failed)
        .count()
}

fn url(machine: &Machine) -> String {
    format!("http://{}:{PORT}/", machine.address())
}

/// Waits until the machines have these numbers of tasks, and each machine reaches all tasks.
fn wait_for_tasks(machines: &Machines, counts: [usize; 2]) -> Result<()> {
    let total: usize = counts.iter().sum();
    let probe = || {
        let running = machines.on_all(|machine| Ok(machine.sh(APP_CONTAINERS)?.lines().count()))?;
        ensure!(running == counts, "tasks on each machine: {running:?}");
        reach_tasks(machines, total).map(Some)
    };
    every(Duration::from_millis(500), "the tasks", DEFAULT_TIMEOUT, probe).map(drop)
}

/// Waits until each machine reaches both tasks, wherever they run.
fn wait_for_mesh(machines: &Machines) -> Result<()> {
    let probe = || reach_tasks(machines, 2).map(Some);
    every(Duration::from_millis(500), "the mesh", DEFAULT_TIMEOUT, probe).map(drop)
}

fn reach_tasks(machines: &Machines, total: usize) -> Result<()> {
    for machine in &machines.all {
        let replies = machines.client.get(&url(machine), 2 * total)?;
        let by_host = skep_tests::client::count_by_host(&replies)?;
        ensure!(by_host.len() == total, "{} reaches {by_host:?}", machine.name());
    }
    Ok(())
}

/// Runs `skep migrate`. Shows and returns what it prints.
fn migrate(manager: &Machine, arguments: &str) -> Result<String> {
    let script = format!("exec timeout 900 skep migrate {arguments} --yes 2>&1");
    let mut command = manager.command(&["sh", "-c", &script])?;
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let mut output = String::new();
    for line in BufReader::new(child.stdout.take().context("no pipe")?).lines() {
        let line = line? + "\n";
        print!("    {} {line}", clock(unix_ms()));
        output += &line;
    }
    let status = child.wait()?;
    ensure!(status.success(), "skep migrate {arguments}: {status}");
    Ok(output)
}

/// Minutes, seconds and tenths of a Unix time in milliseconds, for comparison with the machines' journals.
fn clock(ms: u128) -> String {
    format!("{:02}:{:02}.{}", ms / 60_000 % 60, ms / 1000 % 60, ms / 100 % 10)
}

/// Polls every host while `work` runs, and prints the results.
fn measure(machines: &Machines, title: &str, work: impl FnOnce() -> Result<()>) -> Result<Vec<Request>> {
    println!("  {} {title}", clock(unix_ms()));
    let is_done = AtomicBool::new(false);
    let (result, requests) = std::thread::scope(|scope| {
        let clients = scope.spawn(|| machines.on_all(|machine| send_requests(machines, machine, &is_done)));
        let result = work();
        std::thread::sleep(SETTLE_TIME);
        is_done.store(true, Ordering::Relaxed);
        (result, clients.join())
    });
    let requests = requests.ok().context("a client has panicked")??;
    let requests: Vec<Request> = requests.into_iter().flatten().collect();
    report(&requests);
    result.map(|()| requests)
}

/// Sends requests at a constant rate, even while earlier requests hang. Returns them in the order in which
/// they were sent.
fn send_requests(machines: &Machines, machine: &Machine, is_done: &AtomicBool) -> Result<Vec<Request>> {
    let client = &machines.client;
    let mut load = client.start_get(&url(machine), 1_000_000, INTERVAL, TIMEOUT)?;
    let mut replies: Vec<Reply> = Vec::new();
    while !is_done.load(Ordering::Relaxed) {
        replies.push(serde_json::from_str(&load.line()?)?);
    }
    replies.extend(load.stop()?);
    replies.sort_by_key(|reply| reply.n);
    let classify = |reply: Reply| {
        let seen = reply.ok.then(|| reply.server_info()).transpose()?;
        let way = match seen.map(|seen| seen.client) {
            None => RequestPath::Failed,
            Some(seen) if seen == client.address().to_string() => RequestPath::SkepsMesh,
            Some(seen) if seen == machine.address().to_string() => RequestPath::PassedToSkep,
            Some(seen) => {
                ensure!(seen.starts_with("10.0.0."), "a task saw the client {seen}");
                RequestPath::DockersMesh
            }
        };
        let machine = machine.number();
        Ok(Request { machine, way, reply })
    };
    replies.into_iter().map(classify).collect()
}

/// Prints one line for each series of requests that took the same way.
fn report(requests: &[Request]) {
    println!("    {} of {} requests failed", lost(requests), requests.len());
    for series in requests.chunk_by(|a, b| (a.machine, a.way) == (b.machine, b.way)) {
        let replies = || series.iter().map(|one| &one.reply);
        let mut errors = BTreeMap::new();
        for reply in replies().filter(|reply| !reply.ok) {
            *errors.entry(&reply.error).or_insert(0) += 1;
        }
        let errors = String::from_iter(errors.iter().map(|(error, count)| format!(", {count} {error}")));
        println!(
            "    {} machine{}: {} {:?}, {} slow, at most {:.0} ms{errors}",
            clock(series[0].reply.unix_ms),
            series[0].machine,
            series.len(),
            series[0].way,
            replies().filter(|reply| reply.ms >= SLOW_MS).count(),
            replies().map(|reply| reply.ms).fold(0.0, f64::max),
        );
    }
}
