//! Checks at startup that the node's swarm files are complete and not locked. Detects an interrupted init, join or leave ("was cut
//! short: run it again"). `files.rs` reads and writes the files.
//!
//! An interrupted step leaves a marker file and can be repeated. If files are missing without a marker, the cause is unknown, so
//! nothing is removed.

use std::path::{Path, PathBuf};

use skep_common::{FileContext, chain, disk, if_found};

use super::error::RunError;
use super::files::{FACTS, Facts, RAFT, clear_raft, make_dir, raft_dir, remove, stored_facts};
use super::step::Step;
use crate::ca::identity::{CERT, ROOT, write_private};
use crate::ca::{Identity, IdentityError, UnlockKey};
use crate::raft::seal::{self, SealError};
use crate::raft::store::{KEYS, LOG};

/// Names the step that is under way.
pub const MARK: &str = "unfinished";
/// Written by the agent.
const LEDGER: &str = "ledger.pb";
/// Whatever of these is there belongs to a swarm.
const PARTS: [&str; 5] = [FACTS, CERT, ROOT, RAFT, LEDGER];

/// The step that was begun and not finished. An empty mark counts as that of a leave, because then nothing that is left is of
/// use.
pub fn unfinished(state_dir: &Path) -> Result<Option<Step>, RunError> {
    let path = state_dir.join(MARK);
    let name = if_found(disk::read(&path)).on_file("read", &path)?;
    let step = |name: Vec<u8>| {
        Step::ALL
            .into_iter()
            .find(|step| step.name().as_bytes() == name.trim_ascii())
    };
    Ok(name.map(|name| step(name).unwrap_or(Step::Leave)))
}

/// Marks a step as begun, before it changes anything.
pub fn begin(state_dir: &Path, step: Step) -> Result<(), RunError> {
    write_private(&state_dir.join(MARK), step.name().as_bytes())?;
    Ok(())
}

/// The step is done, or nothing of it is left.
pub fn finish(state_dir: &Path) -> Result<(), RunError> {
    remove(&state_dir.join(MARK))
}

/// Whether the manager's store has to be there. One whose join was cut short before it had a store makes it now, and asks to be
/// a member.
pub(super) fn has_store(state_dir: &Path) -> Result<bool, RunError> {
    if unfinished(state_dir)?.is_none() {
        return Ok(true);
    }
    let raft_dir = raft_dir(state_dir);
    if disk::exists(&raft_dir.join(LOG)) {
        finish(state_dir)?;
        return Ok(true);
    }
    make_dir(&raft_dir)?;
    Ok(false)
}

/// Paths of what this node stored of a swarm.
fn parts(state_dir: &Path) -> Vec<PathBuf> {
    let paths = PARTS.iter().map(|name| state_dir.join(name));
    paths.filter(|path| disk::exists(path)).collect()
}

/// An error if this node stored anything of a swarm though its facts are gone.
pub(super) fn check_empty(state_dir: &Path) -> Result<(), RunError> {
    if let Some(step) = unfinished(state_dir)? {
        return Err(RunError::Unfinished { step });
    }
    match parts(state_dir).first() {
        Some(found) => Err(RunError::Missing {
            missing: state_dir.join(FACTS),
            found: found.clone(),
        }),
        None => Ok(()),
    }
}

/// Makes the directories for an init, a join or a restore. What an earlier one left that a crash cut short goes; anything else is an
/// error.
pub(super) fn prepare(state_dir: &Path, step: Step) -> Result<(), RunError> {
    if stored_facts(state_dir)?.is_some() {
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

/// Facts and identity of this node's swarm; `None` when it is in none. `unlock` opens what is locked. Blocking file reads.
///
/// # Errors
/// A part of what it stored is missing, damaged or locked, or an init, join or leave was cut short.
pub fn stored(state_dir: &Path, unlock: Option<&UnlockKey>) -> Result<Option<(Facts, Identity)>, RunError> {
    let Some(facts) = stored_facts(state_dir)? else {
        check_empty(state_dir)?;
        return Ok(None);
    };
    let unfinished = unfinished(state_dir)?;
    if let Some(step @ Step::Leave) = unfinished {
        return Err(RunError::Unfinished { step });
    }
    for name in [CERT, ROOT] {
        if !disk::exists(&state_dir.join(name)) {
            return Err(RunError::Missing {
                missing: state_dir.join(name),
                found: state_dir.join(FACTS),
            });
        }
    }
    let identity = match Identity::load(state_dir, unlock) {
        Ok(identity) => identity.ok_or(RunError::Certificate)?,
        Err(IdentityError::Locked { .. }) => return Err(RunError::Locked),
        Err(error) => return Err(error.into()),
    };
    // A worker does not need the keys that an interrupted demotion has left.
    if facts.raft_id != 0 {
        check_keys(&raft_dir(state_dir).join(KEYS), unlock)?;
    }
    if unfinished.is_some() && facts.raft_id == 0 {
        finish(state_dir)?;
    }
    Ok(Some((facts, identity)))
}

/// Fails if the Raft keys stay locked. Tidies up after an interrupted change of the lock ([`super::lock::relock`]).
fn check_keys(keys: &Path, unlock: Option<&UnlockKey>) -> Result<(), RunError> {
    match seal::drop_other_locks(keys, unlock) {
        Ok(()) => {}
        Err(SealError::Locked) => return Err(RunError::Locked),
        // The node goes on. If its manager cannot start without the keys, the manager tells the user.
        Err(error) => tracing::warn!(error = %chain(&error), "cannot check the lock of the Raft keys"),
    }
    Ok(())
}

/// Forgets the swarm: what a node that leaves does last, after its manager was stopped. Other files stay.
pub fn clear(state_dir: &Path) -> Result<(), RunError> {
    for name in [FACTS, CERT, ROOT] {
        remove(&state_dir.join(name))?;
    }
    clear_raft(state_dir)?;
    finish(state_dir)
}
