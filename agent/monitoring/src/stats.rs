//! Measures CPU, memory, network, disks and dropped packets of this node and its tasks, but only on request
//! (`GET /skep/node/stats`). `control/model/src/resource_usage.rs` explains each metric.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use skep_common::blocking::blocking;
use skep_host::error_format::chain;
use skep_model::{DiskUsageStats, NodeUsageStats, TaskUsageStats};
use tokio::time::{Instant, timeout};

use crate::data_sources::{HostContext, NodeContext};

pub(crate) mod core;
pub(crate) mod io;

/// How long Docker's data root is cached, and the timeout for querying it.
const DATA_ROOT_TTL: Duration = Duration::from_secs(60);
const DATA_ROOT_TIMEOUT: Duration = Duration::from_millis(500);

/// Measures the node and its tasks. Omits values that cannot be measured.
pub async fn measure(host_context: &HostContext, context: Option<&NodeContext>) -> NodeUsageStats {
    let dirs = data_dirs(host_context).await;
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
    let dirs = data_dirs(host_context).await;
    blocking(move || io::disk_usage(&dirs)).await
}

/// The agent's state directory and Docker's data root.
async fn data_dirs(host_context: &HostContext) -> Vec<PathBuf> {
    let mut dirs = vec![host_context.state_dir.clone()];
    dirs.extend(data_root(host_context).await);
    dirs
}

/// Returns Docker's data root. Falls back to the cached value if Docker does not respond, because
/// measurements matter most when the node is unhealthy.
async fn data_root(host_context: &HostContext) -> Option<PathBuf> {
    let mut cached = host_context.data_root.lock().await;
    if cached
        .as_ref()
        .is_none_or(|(at, _)| at.elapsed() >= DATA_ROOT_TTL)
    {
        match timeout(DATA_ROOT_TIMEOUT, host_context.engine.info()).await {
            Ok(Ok(info)) => *cached = Some((Instant::now(), info.data_root)),
            Ok(Err(error)) => {
                tracing::debug!(error = %chain(&error), "Docker did not report its data directory");
            }
            Err(_) => {
                tracing::debug!("Docker is slow to report its data directory");
                // Restart the cache's TTL. Otherwise each scrape of a busy node would wait for the timeout,
                // and add to the Engine's load.
                if let Some((queried_at, _)) = &mut *cached {
                    *queried_at = Instant::now();
                }
            }
        }
    }
    cached.as_ref().map(|(_, dir)| dir.clone())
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
