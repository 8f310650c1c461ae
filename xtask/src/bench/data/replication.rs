//! The replication part of `cargo xtask bench data`. It measures the CPU cost while the data is idle and the
//! bytes sent for 1 % of changed pages. While the task writes, it also measures the freeze time and the
//! replication lag.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use serde_json::Value;
use skep_tests::{Node, swarm, wait};

use super::dataset::{FILE_MB, MB, PAGE_SIZE, TIMEOUT, change_pages, sh};
use crate::bench::usage;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The number of replication rounds to observe while the task writes.
const ROUNDS: usize = 3;

/// Times are in seconds.
#[derive(Serialize)]
pub struct ReplicationResults {
    pub first_copy: f64,
    /// CPU use of the source's agent while the data is idle, as a fraction of a core. `without_copy` is the
    /// same without replication.
    pub idle: f64,
    pub without_copy: f64,
    pub sent_bytes: u64,
    pub max_freeze: f64,
    /// The maximum replication lag. This much would be lost if the source died at the worst moment.
    pub highest_age: f64,
}

fn now_s() -> Result<f64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs_f64())
}

/// Waits for a recovery point after `since`. Returns its Unix time and its freeze duration, in seconds.
fn next_recovery_point(manager: &Node, since: f64) -> Result<(f64, f64)> {
    let found = wait::every(POLL_INTERVAL, "a recovery point of the copy", TIMEOUT, || {
        let all: Value =
            serde_json::from_str(&manager.skep(&["volume", "replication", "status", "--format", "json"])?)?;
        let held = &all["replications"][0]["standby"];
        let at: jiff::Timestamp = held["times"]["newest_at"].as_str().unwrap_or_default().parse()?;
        let at = at.as_duration().as_secs_f64();
        ensure!(at > since, "{all}");
        Ok(Some((at, held["pause_ms"].as_f64().unwrap_or(0.0) / 1e3)))
    });
    Ok(found?.0)
}

/// Measures the CPU use of the node's agent and its children over `time`, as a fraction of a core.
fn cpu_usage(node: &Node, time: Duration) -> Result<f64> {
    let before = usage::cpu_with_children_s(node.agent()?)?;
    std::thread::sleep(time);
    Ok((usage::cpu_with_children_s(node.agent()?)? - before) / time.as_secs_f64())
}

fn sent_bytes(source: &Node) -> Result<u64> {
    let text = sh(source, "ss -tinH state established dport = :7947")?.stdout;
    let found = text
        .split_whitespace()
        .find_map(|word| word.strip_prefix("bytes_sent:")?.parse().ok());
    found.with_context(|| format!("no connection to the standby node: {text}"))
}

/// Expects the service `db` to run on `source`, with `megabytes` of data.
pub fn measure(
    manager: &Node,
    source: &Node,
    container: &swarm::TaskContainer,
    megabytes: u64,
    interval: Duration,
) -> Result<ReplicationResults> {
    let without_copy = cpu_usage(source, interval / 2)?;
    let start = Instant::now();
    manager.skep(&[
        "volume",
        "replication",
        "on",
        "--every",
        &format!("{}s", interval.as_secs()),
    ])?;
    let (first, _) = next_recovery_point(manager, 0.0)?;
    let first_copy = start.elapsed().as_secs_f64();
    let (second, _) = next_recovery_point(manager, first)?;
    let idle = cpu_usage(source, interval)?;

    next_recovery_point(manager, second)?;
    let before = sent_bytes(source)?;
    change_pages(source, megabytes)?;
    next_recovery_point(manager, now_s()?)?;
    let after = sent_bytes(source)?;
    // A new connection counts from zero.
    let sent_bytes = after.checked_sub(before).unwrap_or(after);

    // Writes about 150 pages a second, spread over all files.
    let files = megabytes.div_ceil(FILE_MB);
    let pages = megabytes.min(FILE_MB) * MB / PAGE_SIZE;
    let writer = format!(
        "while usleep 5000; do dd status=none conv=notrunc if=/dev/urandom of=/db/$((RANDOM % {files})) bs={PAGE_SIZE} count=1 \
         seek=$(((RANDOM * 32768 + RANDOM) % {pages})); done"
    );
    source
        .engine(&["exec", "--detach", &container.id, "sh", "-c", &writer])?
        .ok()?;
    let (mut last, mut max_freeze) = next_recovery_point(manager, now_s()?)?;
    let mut highest_age = 0.0;
    for _ in 1..ROUNDS {
        let (at, freeze) = next_recovery_point(manager, last)?;
        (highest_age, max_freeze) = (f64::max(highest_age, now_s()? - last), max_freeze.max(freeze));
        last = at;
    }
    Ok(ReplicationResults {
        first_copy,
        idle,
        without_copy,
        sent_bytes,
        max_freeze,
        highest_age,
    })
}
