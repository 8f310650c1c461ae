//! `skep migrate status`: shows how many tasks run after a migration, and why the other tasks do not run. Also prints the join command
//! for each host of the old swarm.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use hyper::Method;
use serde_json::Value;
use skep_swarm::core::awaited;
use tokio::time::{Instant, sleep};

use crate::cli::ask::request;
use crate::cli::show::{list, text};

/// How long `skep migrate run` watches tasks start.
const PATIENCE: Duration = Duration::from_secs(60);
const LOOK: Duration = Duration::from_millis(500);

pub async fn get(path: &str) -> anyhow::Result<Value> {
    let answer = request(Method::GET, path, None).await?;
    serde_json::from_slice(&answer).context("read the agent's answer")
}

pub async fn show() -> anyhow::Result<()> {
    let (services, tasks) = (get("/services").await?, get("/tasks").await?);
    let waiting = waiting(&services, &tasks);
    let running = list(&tasks)
        .iter()
        .filter(|task| task["Status"]["State"] == "running");
    say!(
        "Services: {}. Secrets: {}. Configs: {}. Tasks that run: {}.",
        list(&services).len(),
        list(&get("/secrets").await?).len(),
        list(&get("/configs").await?).len(),
        running.count()
    );
    if !waiting.is_empty() {
        say!("\nNot running yet (`skep explain SERVICE` says more):");
        waiting.iter().for_each(|line| say!("  {line}"));
    }
    let joins = joins(&get("/swarm").await?, &get("/nodes").await?);
    if !joins.is_empty() {
        say!(
            "\nThese hosts have not joined yet. Each gets its node id, labels and role back by its own line. Run \
             `docker swarm leave --force` and `skep docker-socket take` there first.\n\n{}\n\n\
             If a host is lost for good, remove its node with `docker node rm`. Its tasks then start elsewhere, with empty volumes.",
            joins.join("\n")
        );
    }
    Ok(())
}

/// Waits until all tasks run. Returns false if the patience ends first.
pub async fn watch() -> anyhow::Result<bool> {
    let (end, mut shown) = (Instant::now() + PATIENCE, 0);
    while Instant::now() < end {
        // The planners need a moment to create the first tasks.
        sleep(LOOK).await;
        let count = waiting(&get("/services").await?, &get("/tasks").await?).len();
        if count == 0 {
            return Ok(true);
        }
        if std::mem::replace(&mut shown, count) != count {
            say!("waiting for tasks to start: {count}");
        }
    }
    Ok(false)
}

/// Returns a line for each task that should run but does not.
fn waiting(services: &Value, tasks: &Value) -> BTreeSet<String> {
    let is_waiting = |task: &&Value| {
        let is_wanted = matches!(
            task["DesiredState"].as_str(),
            Some("ready" | "running" | "complete")
        );
        is_wanted && !matches!(task["Status"]["State"].as_str(), Some("running" | "complete"))
    };
    let line = |task: &Value| {
        let service = list(services)
            .iter()
            .find(|service| service["ID"] == task["ServiceID"])?;
        let place = task.get("Slot").unwrap_or(&task["NodeID"]);
        let state = task["Status"].get("Err").unwrap_or(&task["Status"]["State"]);
        Some(format!(
            "{}.{}: {}",
            text(&service["Spec"]["Name"]),
            text(place),
            text(state)
        ))
    };
    list(tasks).iter().filter(is_waiting).filter_map(line).collect()
}

fn joins(swarm: &Value, nodes: &Value) -> Vec<String> {
    let leader = list(nodes)
        .iter()
        .find(|node| node["ManagerStatus"]["Leader"] == true);
    let address = leader.map_or("MANAGER".to_string(), |node| text(&node["ManagerStatus"]["Addr"]));
    let line = |node: &Value| {
        let role = node["AwaitedAs"].as_str()?;
        let token = awaited::join_token(&text(&swarm["JoinTokens"]["Manager"]), &text(&node["ID"]));
        let name = text(&node["Description"]["Hostname"]);
        Some(format!(
            "  {name} ({role}):\n    docker swarm join --token {token} {address}"
        ))
    };
    let mut lines: Vec<String> = list(nodes).iter().filter_map(line).collect();
    lines.sort();
    lines
}
