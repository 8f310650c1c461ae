//! Measures one real node in a swarm of light nodes: what it uses while nothing happens, and for each task
//! that another node replaces. `xtask/src/bench/scale/real_node.rs` starts the node.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::api::{Api, REPLICAS, SERVICES_PER_STACK};
use crate::manager::ControlRequest;
use crate::probes::{self, Members, Traffic};
use crate::swarm::Swarm;
use crate::usage::{Usage, cpu_with_children_s};

pub const ROLE: &str = "real-node";
/// How many stacks are deployed at a time.
const DEPLOYERS: usize = 32;
/// The pause after each replaced task. It lets the node finish, so that no pass handles two tasks.
const CHANGE_PAUSE: Duration = Duration::from_millis(700);

/// What to measure.
#[derive(Deserialize)]
pub struct Load {
    /// Each light node adds a stack. Every other stack has a service with a published port, which is also on
    /// the real node's network.
    nodes: u32,
    /// The pause before the first measurement, and the length of the idle phase.
    settle_s: u64,
    idle_s: u64,
    /// How many tasks are replaced.
    changes: u32,
    /// The managers keep their logs below this directory, and listen on this address.
    dir: PathBuf,
    host: Ipv4Addr,
    /// The real node's address, the Docker socket of its agent, and the agent's process.
    address: Ipv4Addr,
    socket: PathBuf,
    pid: u32,
}

pub async fn run(load: &Load) -> Result<Value> {
    let dir = tempfile::tempdir_in(&load.dir)?;
    let mut swarm = Swarm::start(dir.path(), load.host, false).await?;
    swarm.add_nodes(load.nodes).await?;
    let api = swarm.managers[0].api.clone();
    let network =
        json!({"Name": "shared", "Driver": "overlay", "IPAM": {"Config": [{"Subnet": "10.200.0.0/16"}]}});
    api.call("POST", "/networks/create", &network).await?;
    let stacks = stream::iter(0..load.nodes as usize).map(|stack| {
        let is_shared = stack.is_multiple_of(2);
        api.deploy(stack, is_shared, is_shared.then_some("shared"))
    });
    let services: Vec<String> = stacks.buffer_unordered(DEPLOYERS).try_concat().await?;
    let tasks = load.nodes as usize * SERVICES_PER_STACK * REPLICAS;
    swarm.until_settled(tasks).await?;

    // The node joins last, so that it gets none of these tasks.
    let node_id = join(load, &swarm).await?;
    let members: Members = swarm.managers[0]
        .process
        .request(&ControlRequest::Members)
        .await?;
    let traffic = Arc::new(Mutex::new(Traffic::default()));
    let probing = tokio::spawn(probes::run(members, load.address, traffic.clone()));
    let measured = async {
        api.create_single("own", &format!("node.id=={node_id}"), None)
            .await?;
        let changing = api
            .create_single("changing", &format!("node.id!={node_id}"), Some(7000))
            .await?;
        swarm.until_settled(tasks + 2).await?;
        sleep(Duration::from_secs(load.settle_s)).await;
        let mut metrics = measure(load, &api, &changing, &traffic).await?;
        swarm.until_settled(tasks + 2).await?;
        metrics["services"] = services.len().into();
        anyhow::Ok(metrics)
    };
    tokio::select! {
        metrics = measured => metrics,
        ended = probing => match ended?? {},
    }
}

/// Returns the node's id.
async fn join(load: &Load, swarm: &Swarm) -> Result<String> {
    let manager = &swarm.managers[0];
    let cluster = manager.api.json("GET", "/swarm", &Value::Null).await?;
    let request = json!({
        "ListenAddr": "0.0.0.0:2377",
        "AdvertiseAddr": load.address.to_string(),
        "RemoteAddrs": [manager.address],
        "JoinToken": cluster["JoinTokens"]["Worker"],
    });
    let node = Api(load.socket.clone());
    node.call("POST", "/swarm/join", &request).await?;
    let info = node.json("GET", "/info", &Value::Null).await?;
    let id = info["Swarm"]["NodeID"].as_str().unwrap_or_default();
    ensure!(!id.is_empty(), "the real node has no id");
    Ok(id.to_string())
}

async fn measure(load: &Load, api: &Api, changing: &str, traffic: &Mutex<Traffic>) -> Result<Value> {
    eprintln!("    nothing happens");
    *traffic.lock() = Traffic::default();
    let (started, before_s) = (Instant::now(), cpu_with_children_s(load.pid)?);
    sleep(Duration::from_secs(load.idle_s)).await;
    let seconds = started.elapsed().as_secs_f64();
    let idle_cores = (cpu_with_children_s(load.pid)? - before_s) / seconds;
    let idle_traffic = std::mem::take(&mut *traffic.lock());

    eprintln!("    tasks are replaced");
    let before = Usage::for_pid(load.pid)?;
    let (started, before_s) = (Instant::now(), cpu_with_children_s(load.pid)?);
    for _ in 0..load.changes {
        api.update(changing).await?;
        sleep(CHANGE_PAUSE).await;
    }
    let used_s = cpu_with_children_s(load.pid)? - before_s - idle_cores * started.elapsed().as_secs_f64();
    let after = Usage::for_pid(load.pid)?;
    let changes = f64::from(load.changes);
    Ok(json!({
        "nodes": load.nodes,
        "idle_percent": 100.0 * idle_cores,
        "sent_per_s": f64::from(idle_traffic.from_real_node) / seconds,
        "received_per_s": f64::from(idle_traffic.to_real_node) / seconds,
        "suspicions": idle_traffic.suspicions + traffic.lock().suspicions,
        "change_ms": 1e3 * used_s / changes,
        "change_written_kib": (after.written_bytes - before.written_bytes) / 1024.0 / changes,
        "memory_mib": after.memory_mib,
    }))
}
