//! Locks or unlocks a manager's stored keys with the swarm's unlock key (`--autolock`). `ca/lock.rs` defines the unlock key.

use std::path::Path;

use super::error::RunError;
use super::files;
use crate::ca::{Identity, UnlockKey};
use crate::raft::seal::{self, SealError};
use crate::raft::store::KEYS;

/// Locks the Raft store and the node's key with `new`, or opens them for `None`. `old` is what they are locked with now.
/// Fails if neither key opens them. Blocking.
pub fn relock(
    state_dir: &Path,
    identity: &Identity,
    old: Option<&UnlockKey>,
    new: Option<&UnlockKey>,
) -> Result<(), RunError> {
    let keys = files::raft_dir(state_dir).join(KEYS);
    match seal::relock(&keys, old, new) {
        // Locked anew already, and then the node crashed.
        Err(SealError::Locked) => seal::relock(&keys, new, new),
        done => done,
    }
    .map_err(RunError::Lock)?;
    Ok(identity.store(state_dir, new)?)
}
