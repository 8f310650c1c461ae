//! Saves a manager's data in the folder `before-new-cluster-...` after another manager continued the swarm with `--force-new-cluster`.
//! The folder may hold the only copy of acknowledged changes. An operator can remove the data or resume from it.

use std::path::{Path, PathBuf};

use skep_common::{FileContext, disk, or_empty};

use super::error::RunError;
use super::files::{self, FACTS, Facts, RAFT};
use crate::ca::identity::{CERT, ROOT};
use crate::ca::{Identity, UnlockKey};
use crate::raft::past;

/// Prefix of the directory's name. The suffix is the generation of the swarm that continued without this manager.
const PREFIX: &str = "before-new-cluster-";

/// Lists the directories with retained stores, oldest first.
pub fn kept(state_dir: &Path) -> Vec<PathBuf> {
    let entries = disk::list(state_dir).into_iter().flatten();
    let mut found: Vec<(u64, PathBuf)> = entries
        .filter_map(|path| Some((generation(&path)?, path)))
        .collect();
    found.sort();
    found.into_iter().map(|(_, path)| path).collect()
}

fn generation(folder: &Path) -> Option<u64> {
    folder.file_name()?.to_str()?.strip_prefix(PREFIX)?.parse().ok()
}

/// Moves the store of a stopped manager to a new directory, together with everything that it needs to start again.
pub(super) fn keep(
    state_dir: &Path,
    facts: &Facts,
    identity: &Identity,
    lock: Option<&UnlockKey>,
    generation: u64,
) -> Result<(), RunError> {
    let folder = state_dir.join(format!("{PREFIX}{generation}"));
    files::make_dir(&folder)?;
    identity.store(&folder, lock)?;
    files::store_facts(&folder, facts)?;
    tracing::warn!(folder = %folder.display(), "the swarm went on without this manager: what it had is kept");
    for name in [past::FILE, RAFT] {
        put(&state_dir.join(name), &folder.join(name))?;
    }
    Ok(())
}

/// Restores the newest retained store, so that from its next start on this node is again the manager that it was. Returns the generation of the swarm that continued without it. Returns 0 and does nothing if this node is a manager, or if no store was retained. Blocking.
///
/// # Errors
/// Fails if a file cannot be moved. The call is safe to retry.
pub fn take_back(state_dir: &Path) -> Result<u64, RunError> {
    let is_worker = files::stored_facts(state_dir)?.is_some_and(|facts| facts.raft_id == 0);
    let Some(folder) = kept(state_dir).pop().filter(|_| is_worker) else {
        return Ok(0);
    };
    // Move `node.json` last. Until then, the node is still a worker.
    for name in [past::FILE, RAFT, ROOT, CERT, FACTS] {
        put(&folder.join(name), &state_dir.join(name))?;
    }
    disk::remove_folder(&folder).on_file("remove", &folder)?;
    Ok(generation(&folder).unwrap_or(0))
}

/// Moves a file or folder, if it is there.
fn put(from: &Path, to: &Path) -> Result<(), RunError> {
    Ok(or_empty(disk::rename(from, to)).on_file("move", from)?)
}
