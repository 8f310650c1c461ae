//! Locks or unlocks a manager's stored keys with the swarm's unlock key (`--autolock`). `ca/unlock_key.rs`
//! defines the unlock key.

use std::path::Path;

use super::error::RunError;
use super::files;
use crate::ca::{Identity, UnlockKey};
use crate::raft::store::KEY_FILE;
use crate::raft::store_encryption::{self, SealError};

/// Locks the Raft store and the node's key with `new`, or unlocks them if `new` is `None`. `old` is the
/// current unlock key. Fails if neither key opens them. Blocking.
///
/// The Raft key file and the node's key file cannot be changed together in one atomic step. So the Raft key
/// file accepts both unlock keys while the node's key is rewritten. After a crash, whichever unlock key opens
/// the node's key also opens the store.
pub fn relock(
    state_dir: &Path,
    identity: &Identity,
    old: Option<&UnlockKey>,
    new: Option<&UnlockKey>,
) -> Result<(), RunError> {
    let keys = files::raft_dir(state_dir).join(KEY_FILE);
    let lock_with = |locks: &[Option<&UnlockKey>]| {
        match store_encryption::relock(&keys, old, locks) {
            // `old` no longer opens the key file if an earlier call switched the file to `new` and then
            // failed. So try `new`.
            Err(SealError::Locked) => store_encryption::relock(&keys, new, locks),
            done => done,
        }
        .map_err(RunError::Lock)
    };
    lock_with(&[old, new])?;
    identity.store(state_dir, new)?;
    lock_with(&[new])
}
