//! Measures recovery after a node is killed, a link is cut, or the leader restarts. Records how soon tasks
//! run elsewhere, how soon writes work again, and how many writes are refused.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::json;
use skep_tests::{Node, wait};

use super::api;
use super::test_swarm::{TIMEOUT, TestSwarm, until};

/// The interval between two writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

/// Performs a write that starts no tasks, by creating a service with 0 replicas. Fails if the write is not
/// accepted.
pub fn write(node: &Node, name: &str) -> Result<()> {
    let spec = json!({
        "Name": name,
        "TaskTemplate": {"ContainerSpec": {"Image": "skep-test"}},
        "Mode": {"Replicated": {"Replicas": 0}},
    });
    api::post(node, "/services/create", &spec).map(drop)
}

pub fn unique_name() -> Result<String> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    Ok(format!("w{}", now.as_nanos()))
}

/// Removes all services, including those that the writes created.
pub fn remove_services(side: &TestSwarm) -> Result<()> {
    let names = side.any_node()?.docker_ok(&["service", "ls", "--quiet"])?;
    let names: Vec<&str> = names.lines().collect();
    if !names.is_empty() {
        side.any_node()?
            .docker_ok(&[&["service", "rm"], &names[..]].concat())?;
    }
    until("removal of all", Instant::now(), || {
        Ok(side.running("web")?.is_empty())
    })
    .map(drop)
}

/// Kills the node, and waits until it is completely dead. Returns the time of the kill.
fn kill(node: &Node) -> Result<Instant> {
    let start = Instant::now();
    node.kill_now()?;
    until("the end of the node", start, || Ok(!node.is_alive()))?;
    Ok(start)
}

/// Kills the leader, and returns the seconds until another manager accepts a write.
pub fn leader_to_write(side: &TestSwarm) -> Result<f64> {
    side.ensure_healthy()?;
    let leader = side.leader()?;
    let other = side.follower()?;
    let start = kill(leader)?;
    let took = until("a write elsewhere", start, || {
        write(other, &unique_name()?).map(|()| true)
    })?;
    side.ensure_healthy()?;
    remove_services(side)?;
    Ok(took.as_secs_f64())
}

fn killed_to_running(side: &TestSwarm, pick: fn(&TestSwarm) -> Result<&Node>) -> Result<f64> {
    side.ensure_healthy()?;
    side.create("web", side.size.replicas)?;
    side.wait_converged("web", side.size.replicas, Instant::now())?;
    let victim = pick(side)?;
    let start = kill(victim)?;
    let took = until("its tasks elsewhere", start, || {
        Ok(side.running("web")?.len() == side.size.replicas)
    })?;
    side.ensure_healthy()?;
    remove_services(side)?;
    Ok(took.as_secs_f64())
}

pub fn leader_to_tasks(side: &TestSwarm) -> Result<f64> {
    killed_to_running(side, TestSwarm::leader)
}

pub fn follower_to_tasks(side: &TestSwarm) -> Result<f64> {
    killed_to_running(side, TestSwarm::follower)
}

/// Cuts a follower's link for a minute. Returns the seconds from restoring the link until the node is Ready
/// again.
pub fn cut_to_ready(side: &TestSwarm) -> Result<f64> {
    side.ensure_healthy()?;
    let cut = side.follower()?;
    let witness = other_node(side, cut)?;
    let path = format!("/nodes/{}", cut.name());
    let state = || anyhow::Ok(api::get(witness, &path)?["Status"]["State"].clone());
    cut.cut()?;
    std::thread::sleep(side.size.cut);
    let down = until("the node to be Down", Instant::now(), || Ok(state()? == "down"));
    cut.heal()?;
    down?;
    let start = Instant::now();
    let took = until("the node to be Ready", start, || Ok(state()? == "ready"))?;
    side.ensure_healthy()?;
    Ok(took.as_secs_f64())
}

/// Cuts a follower's link for a minute. Returns the number of writes that another manager rejects after the
/// link is restored.
pub fn cut_refusals(side: &TestSwarm) -> Result<f64> {
    side.ensure_healthy()?;
    let cut = side.follower()?;
    let witness = other_node(side, cut)?;
    cut.cut()?;
    std::thread::sleep(side.size.cut);
    cut.heal()?;
    let refused = count_refusals(witness, side.size.after_cut, WRITE_INTERVAL)?;
    side.ensure_healthy()?;
    remove_services(side)?;
    Ok(f64::from(refused))
}

/// Restarts the leader's control plane gracefully. Returns the number of writes that another manager rejects
/// meanwhile.
pub fn leader_restart_refusals(side: &TestSwarm) -> Result<f64> {
    side.ensure_healthy()?;
    let leader = side.leader()?;
    let other = side.follower()?;
    if leader.agent().is_err() {
        bail!("only an agent can be restarted without its containers");
    }
    let refused = std::thread::scope(|scope| {
        let restart = scope.spawn(|| leader.restart_agent());
        let refused = count_refusals(other, side.size.during_restart, WRITE_INTERVAL / 4);
        restart.join().map_err(|_| anyhow::anyhow!("panicked"))??;
        refused
    })?;
    side.ensure_healthy()?;
    remove_services(side)?;
    Ok(f64::from(refused))
}

/// Writes for `period`, and then until a write is accepted. Returns the number of refused writes.
fn count_refusals(node: &Node, period: Duration, interval: Duration) -> Result<u32> {
    let start = Instant::now();
    let mut refused = 0;
    wait::every(interval, "an accepted write", period + TIMEOUT, || {
        write(node, &unique_name()?).inspect_err(|_| refused += 1)?;
        Ok((start.elapsed() >= period).then_some(()))
    })?;
    Ok(refused)
}

fn other_node<'a>(side: &'a TestSwarm, node: &Node) -> Result<&'a Node> {
    let mut live_nodes = side.cluster.live_nodes();
    live_nodes
        .find(|other| other.number() != node.number())
        .context("no other node")
}
