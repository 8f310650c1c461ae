//! The phases of one run: the nodes connect, the stacks are deployed, nothing happens, services are updated,
//! and the leader dies.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{interval, sleep};

use crate::api::{Api, REPLICAS, SERVICES_PER_STACK};
use crate::swarm::Swarm;
use crate::usage::{fsync_ms, percentiles};

/// How many stacks are deployed at a time.
const DEPLOYERS: usize = 32;
/// This many stacks publish a port through the routing mesh. Every node receives all tasks behind these
/// ports.
const PUBLISHED_STACKS: usize = 10;
/// The max number of updates in flight.
const UPDATERS: usize = 256;
/// The pause between two requests for a list.
const LIST_INTERVAL: Duration = Duration::from_millis(500);

/// What to measure.
#[derive(Deserialize)]
pub struct Load {
    /// The swarm gets as many stacks as nodes, and so 30 tasks for each node.
    nodes: u32,
    idle_s: u64,
    updates_per_s: u32,
    updates_s: u32,
    /// Whether managers and nodes run on separate cores.
    is_pinned: bool,
    /// The managers keep their logs below this directory.
    dir: PathBuf,
}

pub async fn run(load: &Load) -> Result<Value> {
    ensure!(
        load.nodes > 0 && load.updates_per_s > 0,
        "a run needs nodes and updates"
    );
    let dir = tempfile::tempdir_in(&load.dir)?;
    let tasks = load.nodes as usize * SERVICES_PER_STACK * REPLICAS;
    let mut metrics = json!({"nodes": load.nodes, "tasks": tasks, "fsync_ms": fsync_ms(dir.path())?});
    let mut swarm = Swarm::start(dir.path(), Ipv4Addr::LOCALHOST, load.is_pinned).await?;
    metrics["cores"] = json!({"managers": swarm.cores[0], "nodes": swarm.cores[1]});
    // The metrics of the finished phases help to diagnose a failure.
    if let Err(error) = phases(&mut swarm, load, tasks, &mut metrics).await {
        return Err(error.context(format!("the run failed after these figures: {metrics}")));
    }
    Ok(metrics)
}

async fn phases(swarm: &mut Swarm, load: &Load, tasks: usize, metrics: &mut Value) -> Result<()> {
    let phase = swarm.begin("the nodes connect")?;
    swarm.add_nodes(load.nodes).await?;
    metrics["connect"] = swarm.end(phase).await?;

    let leader = swarm.leader().await?;
    let api = swarm.managers[leader].api.clone();
    let phase = swarm.begin("the stacks are deployed")?;
    let stacks =
        stream::iter(0..load.nodes as usize).map(|stack| api.deploy(stack, stack < PUBLISHED_STACKS, None));
    let services: Vec<String> = stacks.buffer_unordered(DEPLOYERS).try_concat().await?;
    swarm.until_settled(tasks).await?;
    metrics["deploy"] = swarm.end(phase).await?;

    let phase = swarm.begin("nothing happens")?;
    sleep(Duration::from_secs(load.idle_s)).await;
    metrics["idle"] = swarm.end(phase).await?;

    let phase = swarm.begin("services are updated")?;
    let mut service_ls = Vec::new();
    let mut node_ls = Vec::new();
    let latencies = tokio::select! {
        latencies = update(&api, &services, load) => latencies?,
        listed = list(&api, &mut service_ls, &mut node_ls) => return listed,
    };
    let request_phase_s = phase.started.elapsed().as_secs_f64();
    swarm.until_settled(tasks).await?;
    metrics["updates"] = swarm.end(phase).await?;
    metrics["updates"]["asking_s"] = request_phase_s.into();
    metrics["updates"]["answer_ms"] = percentiles(latencies);
    metrics["updates"]["service_ls_ms"] = percentiles(service_ls);
    metrics["updates"]["node_ls_ms"] = percentiles(node_ls);

    metrics["failover"] = kill_leader(swarm, load.nodes).await?;
    Ok(())
}

/// Updates the services in turn, at a steady rate. Returns the milliseconds from each update's scheduled time
/// to its response.
async fn update(api: &Api, services: &[String], load: &Load) -> Result<Vec<f64>> {
    let count = (load.updates_per_s * load.updates_s) as usize;
    let ticks = interval(Duration::from_secs(1) / load.updates_per_s);
    let ticks = stream::unfold(ticks, async |mut ticks| Some((ticks.tick().await, ticks)));
    let due = ticks.zip(stream::iter(services.iter().cycle().take(count)));
    let updates = due.map(|(due, id)| async move {
        api.update(id).await?;
        Ok(due.elapsed().as_secs_f64() * 1e3)
    });
    // In order, so that no service has two updates at a time.
    updates.buffered(UPDATERS.min(services.len())).try_collect().await
}

/// Lists services and nodes alternately, and records the latencies in ms. Returns only with an error.
async fn list(api: &Api, services: &mut Vec<f64>, nodes: &mut Vec<f64>) -> Result<()> {
    loop {
        for (path, times) in [("/services?status=true", &mut *services), ("/nodes", &mut *nodes)] {
            let start = Instant::now();
            api.call("GET", path, &Value::Null).await?;
            times.push(start.elapsed().as_secs_f64() * 1e3);
            sleep(LIST_INTERVAL).await;
        }
    }
}

/// Kills the leader. The phase ends when every node has received its assignments from the new leader.
async fn kill_leader(swarm: &mut Swarm, nodes: u32) -> Result<Value> {
    let leader = swarm.leader().await?;
    let mut dead = swarm.managers.remove(leader);
    let phase = swarm.begin("the leader dies")?;
    dead.process.kill()?;
    // A follower's write takes longer than the leader's, and either manager may win the election.
    let writes = swarm.managers.iter().enumerate();
    try_join_all(writes.map(|(number, manager)| first_write(&manager.api, number))).await?;
    let first_write_s = phase.started.elapsed().as_secs_f64();
    swarm.until_complete_sets(nodes).await?;
    let mut metrics = swarm.end(phase).await?;
    metrics["first_write_s"] = first_write_s.into();
    Ok(metrics)
}

/// Repeats a write through the manager with this number until it succeeds.
async fn first_write(api: &Api, number: usize) -> Result<()> {
    let start = Instant::now();
    for attempt in 0.. {
        let config = json!({"Name": format!("after-{number}-{attempt}"), "Data": "eA=="});
        match api.call("POST", "/configs/create", &config).await {
            Ok(_) => break,
            Err(error) if start.elapsed() > Duration::from_secs(60) => return Err(error),
            Err(_) => sleep(Duration::from_millis(20)).await,
        }
    }
    Ok(())
}
