//! Tells `skep shutdown` that a stop of Docker is part of a restart, so that it ends no container. A move of
//! Docker's socket needs separate jobs for the stop and the start. The lock ends with its process, so a killed
//! command cannot change the meaning of later stops.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::OpenOptionsExt;

use anyhow::Context;
use skep_common::if_found;

const PATH: &str = "/run/skep-docker-restart.lock";

/// Holds the lock while `restart` runs.
pub(super) async fn during(restart: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let file = File::options().create(true).append(true).mode(0o600).open(PATH);
    let file = file.with_context(|| format!("create {PATH}"))?;
    file.lock().with_context(|| format!("lock {PATH}"))?;
    let result = restart.await;
    result.and(fs::remove_file(PATH).with_context(|| format!("remove {PATH}")))
}

/// Whether Skep is restarting Docker.
///
/// # Errors
/// Fails if the lock cannot be tested.
pub fn is_held() -> anyhow::Result<bool> {
    let file = if_found(File::open(PATH)).with_context(|| format!("open {PATH}"))?;
    match file.map(|file| file.try_lock()) {
        None | Some(Ok(())) => Ok(false),
        Some(Err(TryLockError::WouldBlock)) => Ok(true),
        Some(Err(TryLockError::Error(error))) => Err(error).with_context(|| format!("lock {PATH}")),
    }
}
