//! Keeps a manager's data in the directory `before-new-cluster-...` after another manager has run
//! `--force-new-cluster`. That directory may hold the only copy of acknowledged changes. An operator can
//! remove the data or resume from it.

use std::path::{Path, PathBuf};

use skep_common::{FileContext, default_if_not_found, disk};

use super::error::RunError;
use super::files::{self, MemberInfo, NODE_FILE, RAFT_DIR};
use crate::ca::identity::{CERT_FILE, ROOT_FILE};
use crate::ca::{Identity, UnlockKey};
use crate::raft::high_water_mark;

/// Name prefix of the directory that holds a retained store. It is followed by the generation of the swarm
/// that continued without this manager.
const PREFIX: &str = "before-new-cluster-";

/// Lists the directories with retained stores, oldest first.
pub fn list_retained(state_dir: &Path) -> Vec<PathBuf> {
    let entries = disk::list(state_dir).into_iter().flatten();
    let mut found: Vec<(u64, PathBuf)> = entries
        .filter_map(|path| Some((generation(&path)?, path)))
        .collect();
    found.sort();
    found.into_iter().map(|(_, path)| path).collect()
}

fn generation(dir: &Path) -> Option<u64> {
    dir.file_name()?.to_str()?.strip_prefix(PREFIX)?.parse().ok()
}

/// Moves the store of a stopped manager to a new directory, together with everything that the manager needs
/// to start again.
pub(super) fn retain(
    state_dir: &Path,
    info: &MemberInfo,
    identity: &Identity,
    lock: Option<&UnlockKey>,
    generation: u64,
) -> Result<(), RunError> {
    let dir = state_dir.join(format!("{PREFIX}{generation}"));
    files::make_dir(&dir)?;
    identity.store(&dir, lock)?;
    files::store_member_info(&dir, info)?;
    tracing::warn!(directory = %dir.display(), "the swarm continued without this manager: what it had is kept");
    for name in [high_water_mark::FILE, RAFT_DIR] {
        move_if_exists(&state_dir.join(name), &dir.join(name))?;
    }
    Ok(())
}

/// Restores the newest retained store, so that this node is a manager again from its next start. Returns the
/// generation of the swarm that continued without this manager. Returns 0 and does nothing if this node is a
/// manager, or if no store was retained. Blocking.
///
/// # Errors
/// Fails if a file cannot be moved. The call is safe to retry.
pub fn restore_retained(state_dir: &Path) -> Result<u64, RunError> {
    let is_worker = files::load_member_info(state_dir)?.is_some_and(|info| info.raft_id == 0);
    let Some(dir) = list_retained(state_dir).pop().filter(|_| is_worker) else {
        return Ok(0);
    };
    // Move `node.json` last. Until then, the node is still a worker.
    for name in [high_water_mark::FILE, RAFT_DIR, ROOT_FILE, CERT_FILE, NODE_FILE] {
        move_if_exists(&dir.join(name), &state_dir.join(name))?;
    }
    disk::remove_dir_all(&dir).on_file("remove", &dir)?;
    Ok(generation(&dir).unwrap_or(0))
}

/// Moves a file or directory, if it exists.
fn move_if_exists(from: &Path, to: &Path) -> Result<(), RunError> {
    Ok(default_if_not_found(disk::rename(from, to)).on_file("move", from)?)
}
