//! Measures CPU, memory, network, disks and dropped packets of this node and its tasks, but only on request
//! (`GET /skep/node/stats`). `control/model/src/resource_usage.rs` explains each metric.

use std::collections::BTreeMap;
use std::path::PathBuf;

use skep_common::blocking::blocking;
use skep_host::error_format::chain;
use skep_model::{DiskUsageStats, NodeUsageStats, TaskUsageStats};

use crate::data_sources::{HostContext, NodeContext};

pub(crate) mod core;
pub(crate) mod io;

/// Measures the node and its tasks. Omits values that cannot be measured.
pub async fn measure(host_context: &HostContext, context: Option<&NodeContext>) -> NodeUsageStats {
    let dirs = data_dirs(host_context);
    let address = context.map(|context| context.address.clone()).unwrap_or_default();
    let pids = context.map(task_pids).unwrap_or_default();
    let (host, tasks) = blocking(move || read(&dirs, &address, &pids)).await;
    let network = context.and_then(NodeContext::network);
    let requests = network.map(|network| network.gateway_counters().borrow().by_service());
    NodeUsageStats {
        at: host_context.clock.now(),
        host,
        tasks,
        requests: requests.unwrap_or_default(),
        drops: match context {
            Some(context) => drops(context).await,
            None => BTreeMap::new(),
        },
    }
}

/// Measures only the disks of this node.
pub async fn disks(host_context: &HostContext) -> BTreeMap<String, DiskUsageStats> {
    let dirs = data_dirs(host_context);
    blocking(move || io::disk_usage(&dirs)).await
}

/// The agent's state directory and Docker's data root. Docker is not asked, because measurements matter most when
/// the node is unhealthy.
fn data_dirs(host_context: &HostContext) -> Vec<PathBuf> {
    let mut dirs = vec![host_context.state_dir.clone()];
    dirs.extend(host_context.engine.data_root());
    dirs
}

/// The first process of each task's container, by task id.
pub fn task_pids(context: &NodeContext) -> BTreeMap<String, i64> {
    let statuses = context.statuses.borrow().clone();
    let running = statuses.iter().filter_map(|(task, status)| {
        let container = status.container.as_ref()?;
        let runs = container.pid > 0 && container.exit_code.is_none();
        runs.then(|| (task.to_string(), container.pid))
    });
    running.collect()
}

fn read(
    dirs: &[PathBuf],
    address: &str,
    pids: &BTreeMap<String, i64>,
) -> (skep_model::HostUsageStats, BTreeMap<String, TaskUsageStats>) {
    let mounts = skep_host::io::cgroup::mounts();
    let tasks = pids.iter().filter_map(|(task, pid)| {
        let usage = io::process(&mounts, *pid)?;
        Some((task.clone(), usage))
    });
    (io::host(dirs, address), tasks.collect())
}

async fn drops(context: &NodeContext) -> BTreeMap<String, u64> {
    let Some(network) = context.network() else {
        return BTreeMap::new();
    };
    match network.drops().await {
        Ok(drops) => {
            let named = drops.into_iter();
            named
                .map(|(reason, packets)| (reason.name().to_string(), packets))
                .collect()
        }
        Err(error) => {
            tracing::debug!(error = %chain(&error), "the dropped packets were not counted");
            BTreeMap::new()
        }
    }
}
