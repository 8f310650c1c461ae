//! `skep drain`: drains a node, and waits until its tasks have stopped and their replacements run.

mod progress;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail};
use serde_json::{Value, json};
use skep_client::docker_api::{Node, Service, Task};
use skep_client::{escape, get, get_filtered, post};
use skep_host::{say, say_error};
use skep_model::{Availability, NodeId, NodeState, TaskState};
use tokio::time::{Instant, sleep, timeout_at};

use super::flows::parse_duration;
use progress::{Drain, Progress};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const MAX_SHOWN_TASKS: usize = 10;

#[derive(Debug, clap::Args)]
pub struct Options {
    /// Name or id of the node
    node: String,
    /// Fail if the tasks have not moved after this time; the node stays drained
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_duration)]
    timeout: Duration,
}

/// # Errors
/// The node does not exist or cannot be changed, or the timeout has passed.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let deadline = Instant::now() + options.timeout;
    let node: Node = get(&format!("/nodes/{}", escape(&options.node))).await?;
    let name = &node.description.hostname;
    let mut drain = Drain::new(node.id.clone(), node.spec.availability() == Availability::Drain);
    // With a history limit of 0, a stopped task is gone at once.
    let own: Vec<Task> = get_filtered("/tasks", json!({"node": [node.id]})).await?;
    // On a node that is down, the managers want only the tasks that they know to be running.
    let is_kept =
        |task: &Task| task.status.state == TaskState::Running && task.desired_state != TaskState::Shutdown;
    if node.status.state == NodeState::Down && own.iter().any(is_kept) {
        bail!(
            "{name} is not drained: tasks with data run there, and only its agent can stop them. See 'skep status'"
        );
    }
    drain.note_tasks(&own);
    set_drained(&node.id).await?;
    let mut shown = String::new();
    let mut last = String::from("no manager has responded");
    // Errors are retried, because the managers may be electing a leader.
    while let Ok(polled) = timeout_at(deadline, poll(&mut drain)).await {
        last = match polled {
            Ok(progress) if progress.waiting.is_empty() => {
                report(name, &progress);
                return Ok(());
            }
            Ok(progress) => format!("waiting for {}", summarize(&progress.waiting)),
            Err(error) => format!("{error:#}"),
        };
        if last != shown {
            say_error!("{last}");
            shown.clone_from(&last);
        }
        sleep(POLL_INTERVAL).await;
    }
    bail!("{name} is drained, but its tasks have not moved in time (--timeout): {last}")
}

async fn set_drained(id: &NodeId) -> anyhow::Result<()> {
    let mut node: Value = get(&format!("/nodes/{id}")).await?;
    let version = node["Version"]["Index"]
        .as_u64()
        .context("the node has no version")?;
    node["Spec"]["Availability"] = "drain".into();
    post::<Value>(&format!("/nodes/{id}/update?version={version}"), &node["Spec"])
        .await
        .map(drop)
}

async fn poll(drain: &mut Drain) -> anyhow::Result<Progress> {
    let node: Node = get(&format!("/nodes/{}", drain.node_id())).await?;
    let own: Vec<Task> = get_filtered("/tasks", json!({"node": [node.id]})).await?;
    drain.note_tasks(&own);
    let services: Vec<Service> = get("/services").await?;
    let services = services.into_iter().filter(|service| drain.concerns(&service.id));
    let names = BTreeMap::from_iter(services.map(|service| (service.id, service.spec.name)));
    let all = match names.is_empty() {
        true => Vec::new(),
        false => get_filtered("/tasks", json!({"service": Vec::from_iter(names.keys())})).await?,
    };
    Ok(drain.progress(&own, &all, &names, node.status.state == NodeState::Down))
}

fn summarize(waiting: &[String]) -> String {
    let shown = waiting[..waiting.len().min(MAX_SHOWN_TASKS)].join("; ");
    match waiting.len().saturating_sub(MAX_SHOWN_TASKS) {
        0 => shown,
        more => format!("{shown}; and {more} more"),
    }
}

fn report(name: &str, progress: &Progress) {
    say!("{name} is drained");
    if progress.is_unconfirmed {
        say!("{name} is down, so its containers may still run");
    }
    for task in &progress.staying {
        say!(
            "{task} waits until {name} is active again, because no other node can take it: skep explain {task}"
        );
    }
    for task in &progress.ended {
        say!("{task} has stopped, and nothing replaces it: skep explain {task}");
    }
}
