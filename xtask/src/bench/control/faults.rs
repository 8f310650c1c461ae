//! Measures recovery after a node is killed, a link is cut, or the leader restarts. Records how soon tasks run elsewhere, how soon
//! writes work again, and how many writes are refused.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::json;
use skep_tests::{Node, wait};

use super::api;
use super::side::{PATIENCE, Side, until};

/// The interval between two writes.
const PACE: Duration = Duration::from_millis(200);

/// Performs a write that starts no tasks, by creating a service with 0 replicas. Fails if the write is not accepted.
pub fn write(node: &Node, name: &str) -> Result<()> {
    let spec = json!({
        "Name": name,
        "TaskTemplate": {"ContainerSpec": {"Image": "skep-test"}},
        "Mode": {"Replicated": {"Replicas": 0}},
    });
    api::post(node, "/services/create", &spec).map(drop)
}

pub fn unique() -> Result<String> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    Ok(format!("w{}", now.as_nanos()))
}

/// Removes all services, including those that the writes created.
pub fn clean(side: &Side) -> Result<()> {
    let names = side.any()?.docker_ok(&["service", "ls", "--quiet"])?;
    let names: Vec<&str> = names.lines().collect();
    if !names.is_empty() {
        side.any()?
            .docker_ok(&[&["service", "rm"], &names[..]].concat())?;
    }
    until("removal of all", Instant::now(), || {
        Ok(side.running("web")?.is_empty())
    })
    .map(drop)
}

/// Kills the node, and waits until it is completely dead. Returns the time of the kill.
fn kill(node: &Node) -> Result<Instant> {
    let begin = Instant::now();
    node.kill_now()?;
    until("the end of the node", begin, || Ok(!node.is_alive()))?;
    Ok(begin)
}

/// Kills the leader, and returns the seconds until another manager accepts a write.
pub fn leader_to_write(side: &Side) -> Result<f64> {
    side.whole()?;
    let leader = side.leader()?;
    let other = side.follower()?;
    let begin = kill(leader)?;
    let took = until("a write elsewhere", begin, || {
        write(other, &unique()?).map(|()| true)
    })?;
    side.whole()?;
    clean(side)?;
    Ok(took.as_secs_f64())
}

fn killed_to_running(side: &Side, pick: fn(&Side) -> Result<&Node>) -> Result<f64> {
    side.whole()?;
    side.create("web", side.size.replicas)?;
    side.settled("web", side.size.replicas, Instant::now())?;
    let victim = pick(side)?;
    let begin = kill(victim)?;
    let took = until("its tasks elsewhere", begin, || {
        Ok(side.running("web")?.len() == side.size.replicas)
    })?;
    side.whole()?;
    clean(side)?;
    Ok(took.as_secs_f64())
}

pub fn leader_to_tasks(side: &Side) -> Result<f64> {
    killed_to_running(side, Side::leader)
}

pub fn follower_to_tasks(side: &Side) -> Result<f64> {
    killed_to_running(side, Side::follower)
}

/// Cuts a follower's link for a minute. Returns the seconds from restoring the link until the node is Ready again.
pub fn cut_to_ready(side: &Side) -> Result<f64> {
    side.whole()?;
    let cut = side.follower()?;
    let witness = other_than(side, cut)?;
    let path = format!("/nodes/{}", cut.name());
    let state = || anyhow::Ok(api::get(witness, &path)?["Status"]["State"].clone());
    cut.cut()?;
    std::thread::sleep(side.size.cut);
    let down = until("the node to be Down", Instant::now(), || Ok(state()? == "down"));
    cut.heal()?;
    down?;
    let begin = Instant::now();
    let took = until("the node to be Ready", begin, || Ok(state()? == "ready"))?;
    side.whole()?;
    Ok(took.as_secs_f64())
}

/// Cuts a follower's link for a minute. Returns the number of writes that another manager rejects after the link is restored.
pub fn cut_refusals(side: &Side) -> Result<f64> {
    side.whole()?;
    let cut = side.follower()?;
    let witness = other_than(side, cut)?;
    cut.cut()?;
    std::thread::sleep(side.size.cut);
    cut.heal()?;
    let refused = count_refusals(witness, side.size.after_cut, PACE)?;
    side.whole()?;
    clean(side)?;
    Ok(f64::from(refused))
}

/// Restarts the leader's control plane gracefully. Returns the number of writes that another manager rejects meanwhile.
pub fn leader_restart_refusals(side: &Side) -> Result<f64> {
    side.whole()?;
    let leader = side.leader()?;
    let other = side.follower()?;
    if leader.agent().is_err() {
        bail!("only an agent can be restarted without its containers");
    }
    let refused = std::thread::scope(|scope| {
        let restart = scope.spawn(|| leader.restart_agent());
        let refused = count_refusals(other, side.size.during_restart, PACE / 4);
        restart.join().map_err(|_| anyhow::anyhow!("panicked"))??;
        refused
    })?;
    side.whole()?;
    clean(side)?;
    Ok(f64::from(refused))
}

/// Writes for `period`, and then until a write is accepted. Returns the number of refused writes.
fn count_refusals(node: &Node, period: Duration, pause: Duration) -> Result<u32> {
    let begin = Instant::now();
    let mut refused = 0;
    wait::every(pause, "an accepted write", period + PATIENCE, || {
        write(node, &unique()?).inspect_err(|_| refused += 1)?;
        Ok((begin.elapsed() >= period).then_some(()))
    })?;
    Ok(refused)
}

fn other_than<'a>(side: &'a Side, node: &Node) -> Result<&'a Node> {
    let mut living = side.cluster.living();
    living
        .find(|other| other.number() != node.number())
        .context("no other node")
}
