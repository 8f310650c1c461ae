//! Starts the containers that belong to no task again after a stop of Docker. Docker itself starts only those with
//! a restart policy. Their names wait in a file in Docker's data root, so that a repeated command finds them.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::Context;
use skep_common::{default_if_not_found, disk};
use skep_host::say;

use crate::engine::Engine;

async fn read(engine: &Engine) -> anyhow::Result<(PathBuf, BTreeSet<String>)> {
    let path = engine.info().await?.data_root.join("swarm.plain-containers");
    let names =
        default_if_not_found(disk::read(&path)).with_context(|| format!("read {}", path.display()))?;
    let names = String::from_utf8_lossy(&names)
        .lines()
        .map(String::from)
        .collect();
    Ok((path, names))
}

/// Adds the running standalone containers to the file, and names those that will not return.
///
/// # Errors
/// Fails if the Engine does not respond, or if the file cannot be written.
pub async fn record(engine: &Engine) -> anyhow::Result<()> {
    let (path, mut names) = read(engine).await?;
    let running = engine.running_containers().await?;
    for container in running.into_iter().filter(|one| one.task_id.is_none()) {
        let name = container.name;
        if container.is_removed_on_stop {
            say!("Docker deletes the container {name}, because it runs with --rm");
        } else if container.is_paused {
            say!("the container {name} is paused, so only its restart policy can start it again");
        } else {
            names.insert(name);
        }
    }
    let text = Vec::from_iter(names).join("\n");
    disk::replace(&path, text.as_bytes()).with_context(|| format!("write {}", path.display()))
}

/// Starts the recorded containers, and removes the file. A container that fails to start is only reported.
///
/// # Errors
/// Fails if the Engine does not respond, or if the file cannot be removed.
pub async fn start_recorded(engine: &Engine) -> anyhow::Result<()> {
    let (path, names) = read(engine).await?;
    let mut waiting = Vec::from_iter(names);
    // A container may use the network namespace of another, which must run first.
    loop {
        let mut failed = Vec::new();
        for name in &waiting {
            failed.extend(engine.start(name).await.err().map(|error| (name.clone(), error)));
        }
        if failed.len() == waiting.len() {
            for (name, error) in failed {
                say!("the container {name} ran before, and does not start again: {error}");
            }
            return disk::remove(&path).with_context(|| format!("remove {}", path.display()));
        }
        waiting = failed.into_iter().map(|(name, _)| name).collect();
    }
}
