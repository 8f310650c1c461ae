//! Stops the tasks of a single host by draining its node, so that each task gets its stop signal and its
//! grace period. Docker kills containers after 10 s when it stops, and `docker swarm leave` kills them at
//! once.

use std::time::Duration;

use anyhow::{Context, bail};
use serde::de::IgnoredAny;
use serde_json::json;
use skep_host::say;
use skep_model::{Availability, ServiceSpec};
use skep_orchestrator::backup_file::Backup;

use super::engine_api::EngineApi;
use super::retry::retry;
use super::{agent_api, inventory};
use crate::core::swarmkit::OldSwarm;
use crate::core::translate::AVAILABILITY_LABEL;

/// How long tasks may take to stop, in addition to their grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a manager may take to accept an update of its node.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(60);

/// Drains the node of a Docker swarm. The same update saves the node's availability in a label, for the
/// translation and for [`undo`].
pub async fn in_docker(old: &OldSwarm) -> anyhow::Result<()> {
    say!("stopping the tasks in Docker Swarm");
    update_docker_node(old, |spec| {
        if spec["Labels"][AVAILABILITY_LABEL].is_null() {
            spec["Labels"][AVAILABILITY_LABEL] = spec["Availability"].clone();
        }
        spec["Availability"] = json!("drain");
    })
    .await?;
    wait_until_stopped(old.services.iter().map(|service| &service.spec)).await
}

/// Restores the availability that the node had in Docker Swarm before [`in_docker`].
pub async fn undo(old: &OldSwarm) -> anyhow::Result<()> {
    update_docker_node(old, |spec| {
        let labels = spec["Labels"].as_object_mut();
        if let Some(availability) = labels.and_then(|labels| labels.remove(AVAILABILITY_LABEL)) {
            spec["Availability"] = availability;
        }
    })
    .await
}

/// Unlocks Docker's swarm if needed. With autolock, the swarm is locked after each start of Docker.
pub async fn unlock(old: &OldSwarm) -> anyhow::Result<()> {
    let api = EngineApi::local();
    if api.get("/info").await?["Swarm"]["LocalNodeState"] != "locked" {
        return Ok(());
    }
    let key = json!({"UnlockKey": old.cluster.unlock_key});
    api.post("/swarm/unlock", &key, None)
        .await
        .context("unlock the Docker swarm")
}

async fn update_docker_node(old: &OldSwarm, change: impl Fn(&mut serde_json::Value)) -> anyhow::Result<()> {
    unlock(old).await?;
    let api = EngineApi::local();
    let path = format!("/nodes/{}", old.read_from);
    let update = async || api.update(&path, None, &change).await;
    retry(UPDATE_TIMEOUT, update)
        .await
        .context("update this node in Docker Swarm")
}

/// Drains this host's node in Skep's swarm.
pub async fn in_skep(swarm: &Backup) -> anyhow::Result<()> {
    say!("stopping the tasks in Skep");
    let path = format!("/nodes/{}", swarm.node_id);
    let update = async || {
        let mut node = agent_api::get(&path).await?;
        node["Spec"]["Availability"] = json!("drain");
        let path = format!("{path}/update?version={}", node["Version"]["Index"]);
        skep_client::post::<IgnoredAny>(&path, &node["Spec"]).await
    };
    retry(UPDATE_TIMEOUT, update).await.context("drain this node")?;
    wait_until_stopped(swarm.state.services.values().map(|service| &service.spec)).await
}

pub fn is_drained(swarm: &Backup) -> bool {
    let node = swarm.state.nodes.get(&swarm.node_id);
    node.is_some_and(|node| node.spec.availability() == Availability::Drain)
}

async fn wait_until_stopped<'a>(specs: impl Iterator<Item = &'a ServiceSpec>) -> anyhow::Result<()> {
    let grace = specs
        .filter_map(|spec| spec.task.container.stop_grace_period)
        .max();
    let timeout = STOP_TIMEOUT + Duration::from_nanos(grace.unwrap_or_default().unsigned_abs());
    retry(timeout, async || {
        let containers = inventory::containers().await?;
        let mut tasks = containers.iter().filter_map(inventory::task);
        match tasks.find(|task| task.is_running) {
            Some(task) => bail!("a task of {} is stopping", task.service_name),
            None => Ok(()),
        }
    })
    .await
}
