//! Measures how long it takes to create, scale, update, remove and list services, with few tasks and with
//! very many. Also measures how soon a killed container is replaced, and the cost of many waiting commands.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use skep_tests::Node;

use super::api;
use super::test_swarm::{TestSwarm, until, until_within};
use crate::bench::usage;

/// The timeout for the first tasks of the largest service.
const HUGE_SERVICE_TIMEOUT: Duration = Duration::from_secs(600);
/// The poll interval for the largest service. It is long because the responses are large.
const SLOW_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The max number of concurrent `docker run` commands on a node.
const RUNS_PER_NODE: usize = 4;

fn seconds(time: Duration) -> f64 {
    time.as_secs_f64()
}

/// Measures the baseline of [`create`].
pub fn baseline(side: &TestSwarm) -> Result<f64> {
    docker_run(side, side.size.replicas)
}

/// Measures the baseline of [`create_many`].
pub fn baseline_many(side: &TestSwarm) -> Result<f64> {
    docker_run(side, side.size.many)
}

/// Measures how long concurrent `docker run` commands take to start `count` containers, spread over the nodes.
fn docker_run(side: &TestSwarm, count: usize) -> Result<f64> {
    let nodes = &side.cluster.nodes;
    let threads = count.min(RUNS_PER_NODE * nodes.len());
    let run = |thread: usize| {
        let node = &nodes[thread % nodes.len()];
        let runs = (thread..count).step_by(threads);
        let ids = runs.map(|_| node.engine(&["run", "-d", "skep-test"])?.ok());
        Ok((node, ids.collect::<Result<Vec<String>>>()?))
    };
    let start = Instant::now();
    let started = std::thread::scope(|scope| {
        let runs = Vec::from_iter((0..threads).map(|thread| scope.spawn(move || run(thread))));
        let joined = runs
            .into_iter()
            .map(|run| run.join().map_err(|_| anyhow!("panicked"))?);
        joined.collect::<Result<Vec<(&Node, Vec<String>)>>>()
    })?;
    let took = start.elapsed();
    for (node, ids) in started {
        let ids = ids.iter().map(String::as_str);
        node.engine(&Vec::from_iter(["rm", "-f"].into_iter().chain(ids)))?
            .ok()?;
    }
    Ok(seconds(took))
}

/// Measures the time from `swarm init` until the first container on an overlay network has exited.
pub fn first_container(side: &TestSwarm) -> Result<f64> {
    let cluster = side.standalone_node()?;
    let node = cluster.node(1);
    let address = node.address().to_string();
    let start = Instant::now();
    node.docker_ok(&["swarm", "init", "--advertise-addr", &address])?;
    node.docker_ok(&[
        "network",
        "create",
        "--driver",
        "overlay",
        "--attachable",
        "first",
    ])?;
    node.docker_ok(&["run", "--rm", "--network", "first", "skep-test", "sh", "-c", ":"])?;
    Ok(seconds(start.elapsed()))
}

/// Measures the time from `service create` until all six replicas run.
pub fn create(side: &TestSwarm) -> Result<f64> {
    let start = Instant::now();
    side.create("web", side.size.replicas)?;
    let took = side.wait_converged("web", side.size.replicas, start)?;
    side.remove("web")?;
    Ok(seconds(took))
}

pub fn remove(side: &TestSwarm) -> Result<f64> {
    side.create("web", side.size.replicas)?;
    side.wait_converged("web", side.size.replicas, Instant::now())?;
    side.remove("web").map(seconds)
}

fn scale(side: &TestSwarm, from: usize, to: usize) -> Result<f64> {
    side.create("web", from)?;
    side.wait_converged("web", from, Instant::now())?;
    let start = Instant::now();
    side.any_node()?
        .docker_ok(&["service", "scale", "--detach", &format!("web={to}")])?;
    let took = side.wait_converged("web", to, start)?;
    side.remove("web")?;
    Ok(seconds(took))
}

pub fn scale_up(side: &TestSwarm) -> Result<f64> {
    scale(side, side.size.replicas, side.size.scaled)
}

pub fn scale_down(side: &TestSwarm) -> Result<f64> {
    scale(side, side.size.scaled, side.size.replicas)
}

/// Measures a rolling update of one task at a time, without traffic, until six new tasks run.
pub fn update(side: &TestSwarm) -> Result<f64> {
    side.create("web", side.size.replicas)?;
    side.wait_converged("web", side.size.replicas, Instant::now())?;
    let old = side.running("web")?;
    let start = Instant::now();
    side.any_node()?.docker_ok(&[
        "service",
        "update",
        "--quiet",
        "--detach",
        "--env-add",
        "NEW=1",
        "web",
    ])?;
    let took = until("six new tasks", start, || {
        let now = side.running("web")?;
        let new = now.len() == side.size.replicas && now.iter().all(|container| !old.contains(container));
        Ok(new && side.running_task_count("web")? == side.size.replicas)
    })?;
    side.remove("web")?;
    Ok(seconds(took))
}

/// Kills a container, and measures the time until six containers run again.
pub fn replace(side: &TestSwarm) -> Result<f64> {
    side.create("web", side.size.replicas)?;
    side.wait_converged("web", side.size.replicas, Instant::now())?;
    let (number, id) = side.running("web")?.into_iter().next().context("no container")?;
    let start = Instant::now();
    side.cluster.node(number).engine(&["kill", &id])?.ok()?;
    let took = until("the replacement", start, || {
        let now = side.running("web")?;
        Ok(now.len() == side.size.replicas && now.iter().all(|(_, other)| *other != id))
    })?;
    side.remove("web")?;
    Ok(seconds(took))
}

/// Measures the creation of 120 tasks, 40 on each node.
pub fn create_many(side: &TestSwarm) -> Result<f64> {
    let start = Instant::now();
    side.create("many", side.size.many)?;
    let took = side.wait_converged("many", side.size.many, start)?;
    side.remove("many")?;
    Ok(seconds(took))
}

/// Creates more tasks than the machine can start in a reasonable time, and measures how long the first of
/// them take to start.
pub fn create_thousand(side: &TestSwarm) -> Result<f64> {
    let side = side.new_temporary()?;
    let start = Instant::now();
    side.create("crowd", side.size.huge)?;
    let took = until_within("the first of 1,000 tasks", start, HUGE_SERVICE_TIMEOUT, || {
        std::thread::sleep(SLOW_POLL_INTERVAL);
        Ok(side.running_task_count("crowd")? >= side.size.huge_awaited)
    })?;
    Ok(seconds(took))
}

fn list(side: &TestSwarm, pick: fn(&TestSwarm) -> Result<&Node>) -> Result<f64> {
    for number in 0..side.size.listed {
        side.create(&format!("listed{number}"), 0)?;
    }
    let node = pick(side)?;
    let mut times = Vec::new();
    for _ in 0..side.size.requests {
        let start = Instant::now();
        let listed = api::get(node, "/services")?;
        times.push(start.elapsed());
        ensure!(
            listed.as_array().is_some_and(|all| all.len() == side.size.listed),
            "{listed}"
        );
    }
    let names: Vec<String> = (0..side.size.listed)
        .map(|number| format!("listed{number}"))
        .collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    side.any_node()?
        .docker_ok(&[&["service", "rm"], &names[..]].concat())?;
    times.sort();
    Ok(seconds(times[times.len() / 2]) * 1000.0)
}

pub fn list_leader(side: &TestSwarm) -> Result<f64> {
    list(side, TestSwarm::leader)
}

pub fn list_follower(side: &TestSwarm) -> Result<f64> {
    list(side, TestSwarm::follower)
}

/// The share of a core that the leader's control plane uses while fifty commands wait for a service that
/// cannot run.
pub fn waiting_commands_cpu(side: &TestSwarm) -> Result<f64> {
    let leader = side.leader()?;
    let create = [
        "service",
        "create",
        "--quiet",
        "--detach",
        "--name",
        "never",
        "--constraint",
        "node.hostname==nowhere",
        "skep-test",
    ];
    leader.docker_ok(&create)?;
    let mut waiting = Vec::new();
    for number in 0..side.size.waiting {
        let mut command =
            leader.docker_command(&["service", "update", "--env-add", &format!("N={number}"), "never"]);
        command
            .stdout(std::process::Stdio::null())
            .stderr(std::process::Stdio::null());
        waiting.push(command.spawn().context("start a docker command")?);
    }
    std::thread::sleep(side.size.cpu_sample_period / 2);
    let used = cpu_seconds(leader)?;
    std::thread::sleep(side.size.cpu_sample_period);
    let used = cpu_seconds(leader)? - used;
    for child in &mut waiting {
        child.kill().context("end a docker command")?;
        child.wait()?;
    }
    side.remove("never")?;
    Ok(used / side.size.cpu_sample_period.as_secs_f64())
}

/// Returns the CPU time of the control plane's process, in seconds.
fn cpu_seconds(node: &Node) -> Result<f64> {
    usage::cpu_s(node.agent().or_else(|_| node.dockerd())?)
}
