//! Checks at startup that the node's swarm files are complete and not locked. Detects an interrupted init,
//! join or leave ("was cut short: run it again"). `files.rs` reads and writes the files.
//!
//! An interrupted operation leaves a marker file behind, and can be repeated. If files are missing without a
//! marker, the cause is unknown, so nothing is removed.

use std::path::{Path, PathBuf};

use skep_common::{FileContext, chain, disk, if_found};

use super::error::RunError;
use super::files::{
    MemberInfo, NODE_FILE, RAFT_DIR, clear_raft, load_member_info, make_dir, raft_dir, remove,
};
use super::membership_step::Step;
use crate::ca::identity::{CERT_FILE, ROOT_FILE, write_private};
use crate::ca::{Identity, IdentityError, UnlockKey};
use crate::raft::store::{KEY_FILE, LOG_FILE};
use crate::raft::store_encryption::{self, SealError};

/// Name of the file that marks an unfinished operation, such as a join or a leave. It contains the
/// operation's name.
pub const MARKER_FILE: &str = "unfinished";
/// Name of the assignment cache file, which the agent writes.
const ASSIGNMENT_CACHE_FILE: &str = "assignments.pb";
/// If any of these files exists, the node has data of a swarm.
const SWARM_FILES: [&str; 5] = [NODE_FILE, CERT_FILE, ROOT_FILE, RAFT_DIR, ASSIGNMENT_CACHE_FILE];

/// Returns the operation that was begun but not finished, according to the marker file. A marker that is
/// empty or names no known operation counts as a leave.
pub fn unfinished_step(state_dir: &Path) -> Result<Option<Step>, RunError> {
    let path = state_dir.join(MARKER_FILE);
    let name = if_found(disk::read(&path)).on_file("read", &path)?;
    let step = |name: Vec<u8>| {
        Step::ALL
            .into_iter()
            .find(|step| step.name().as_bytes() == name.trim_ascii())
    };
    Ok(name.map(|name| step(name).unwrap_or(Step::Leave)))
}

/// Writes the marker file for an operation. Call this before the operation changes anything.
pub fn begin(state_dir: &Path, step: Step) -> Result<(), RunError> {
    write_private(&state_dir.join(MARKER_FILE), step.name().as_bytes())?;
    Ok(())
}

/// Removes the marker file, after the operation has completed or has been undone.
pub fn finish(state_dir: &Path) -> Result<(), RunError> {
    remove(&state_dir.join(MARKER_FILE))
}

/// Whether the manager's store must already exist. If a join was interrupted before the store was created,
/// the manager now creates it and asks to become a member.
pub(super) fn store_must_exist(state_dir: &Path) -> Result<bool, RunError> {
    if unfinished_step(state_dir)?.is_none() {
        return Ok(true);
    }
    let raft_dir = raft_dir(state_dir);
    if disk::exists(&raft_dir.join(LOG_FILE)) {
        finish(state_dir)?;
        return Ok(true);
    }
    make_dir(&raft_dir)?;
    Ok(false)
}

/// Returns the paths of the swarm files that exist.
fn existing_files(state_dir: &Path) -> Vec<PathBuf> {
    let paths = SWARM_FILES.iter().map(|name| state_dir.join(name));
    paths.filter(|path| disk::exists(path)).collect()
}

/// Fails if a step is unfinished or any swarm file exists. Call this when `node.json` is missing.
pub(super) fn check_empty(state_dir: &Path) -> Result<(), RunError> {
    if let Some(step) = unfinished_step(state_dir)? {
        return Err(RunError::Unfinished { step });
    }
    match existing_files(state_dir).first() {
        Some(found) => Err(RunError::Missing {
            missing: state_dir.join(NODE_FILE),
            found: found.clone(),
        }),
        None => Ok(()),
    }
}

/// Creates the directories for an init, a join or a restore. If a crash interrupted an earlier attempt,
/// removes the files that it left. Fails if there are any other swarm files.
pub(super) fn prepare(state_dir: &Path, step: Step) -> Result<(), RunError> {
    if load_member_info(state_dir)?.is_some() {
        return Err(RunError::AlreadyMember);
    }
    match check_empty(state_dir) {
        Err(RunError::Unfinished {
            step: Step::Init | Step::Join | Step::Restore,
        }) => clear(state_dir)?,
        checked => checked?,
    }
    make_dir(state_dir)?;
    begin(state_dir, step)?;
    make_dir(&raft_dir(state_dir))
}

/// Loads this node's `node.json` and identity. Returns `None` if the node is in no swarm. `unlock` opens
/// locked files. Blocking.
///
/// # Errors
/// Fails if a swarm file is missing, damaged or locked, or if an init, join or leave was interrupted.
pub fn load(
    state_dir: &Path,
    unlock: Option<&UnlockKey>,
) -> Result<Option<(MemberInfo, Identity)>, RunError> {
    let Some(info) = load_member_info(state_dir)? else {
        check_empty(state_dir)?;
        return Ok(None);
    };
    let unfinished = unfinished_step(state_dir)?;
    if let Some(step @ Step::Leave) = unfinished {
        return Err(RunError::Unfinished { step });
    }
    for name in [CERT_FILE, ROOT_FILE] {
        if !disk::exists(&state_dir.join(name)) {
            return Err(RunError::Missing {
                missing: state_dir.join(name),
                found: state_dir.join(NODE_FILE),
            });
        }
    }
    let identity = match Identity::load(state_dir, unlock) {
        Ok(identity) => identity.ok_or(RunError::Certificate)?,
        Err(IdentityError::Locked { .. }) => return Err(RunError::Locked),
        Err(error) => return Err(error.into()),
    };
    // Only a manager needs the Raft keys. A worker may still have a key file after an interrupted demotion,
    // but never uses it.
    if info.raft_id != 0 {
        check_keys(&raft_dir(state_dir).join(KEY_FILE), unlock)?;
    }
    if unfinished.is_some() && info.raft_id == 0 {
        finish(state_dir)?;
    }
    Ok(Some((info, identity)))
}

/// Fails if `unlock` does not open the Raft keys. Also cleans up after an interrupted change of the unlock
/// key ([`super::autolock::relock`]).
fn check_keys(keys: &Path, unlock: Option<&UnlockKey>) -> Result<(), RunError> {
    match store_encryption::drop_other_locks(keys, unlock) {
        Ok(()) => {}
        Err(SealError::Locked) => return Err(RunError::Locked),
        // Continue anyway. If the manager cannot start without the keys, it reports that to the user.
        Err(error) => tracing::warn!(error = %chain(&error), "cannot check the lock of the Raft keys"),
    }
    Ok(())
}

/// Removes the swarm files, and keeps all others. This is the last step of a leave, after the manager has
/// stopped.
pub fn clear(state_dir: &Path) -> Result<(), RunError> {
    for name in [NODE_FILE, CERT_FILE, ROOT_FILE] {
        remove(&state_dir.join(name))?;
    }
    clear_raft(state_dir)?;
    finish(state_dir)
}
