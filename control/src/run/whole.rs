//! Notices that an init, join or leave was interrupted ("was cut short: run it again"), or that a file of the node's swarm is
//! missing. Reading and writing the files: `files.rs`.
//!
//! An interrupted step is marked and can be repeated. If anything else is missing, nobody knows why, so nothing is removed.

use std::path::{Path, PathBuf};

use super::files::{FACTS, RAFT, file_error};
use super::{RunError, files};
use crate::ca::identity::{CERT, ROOT, write_private};
use crate::raft::group::LOG;

/// Names the step that is under way.
pub const MARK: &str = "unfinished";
/// Written by the agent.
const LEDGER: &str = "ledger.pb";
/// Whatever of these is there belongs to a swarm.
const PARTS: [&str; 5] = [FACTS, CERT, ROOT, RAFT, LEDGER];

/// What changes a node's membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Init,
    Join,
    Leave,
    Restore,
}

impl Step {
    const ALL: [Step; 4] = [Step::Init, Step::Join, Step::Leave, Step::Restore];

    fn name(self) -> &'static str {
        match self {
            Step::Init => "init",
            Step::Join => "join",
            Step::Leave => "leave",
            Step::Restore => "restore",
        }
    }

    /// What users run for this step.
    pub fn command(self) -> String {
        match self {
            Step::Restore => "skep restore".to_string(),
            _ => format!("docker swarm {}", self.name()),
        }
    }
}

/// The step that was begun and not finished. An empty mark counts as that of a leave, because then nothing that is left is of
/// use.
pub fn unfinished(state_dir: &Path) -> Result<Option<Step>, RunError> {
    let path = state_dir.join(MARK);
    match std::fs::read_to_string(&path) {
        Ok(name) => Ok(Some(
            Step::ALL
                .into_iter()
                .find(|step| step.name() == name.trim())
                .unwrap_or(Step::Leave),
        )),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(file_error("read", &path)(error)),
    }
}

/// Marks a step as begun, before it changes anything.
pub fn begin(state_dir: &Path, step: Step) -> Result<(), RunError> {
    write_private(&state_dir.join(MARK), step.name().as_bytes())?;
    Ok(())
}

/// The step is done, or nothing of it is left.
pub fn finish(state_dir: &Path) -> Result<(), RunError> {
    files::remove(&state_dir.join(MARK))
}

/// Whether the manager's store has to be there. One whose join was cut short before it had a store makes it now, and asks to be
/// a member.
pub(super) fn has_store(state_dir: &Path) -> Result<bool, RunError> {
    if unfinished(state_dir)?.is_none() {
        return Ok(true);
    }
    let raft_dir = files::raft_dir(state_dir);
    if raft_dir.join(LOG).exists() {
        finish(state_dir)?;
        return Ok(true);
    }
    files::make_dir(&raft_dir)?;
    Ok(false)
}

/// Paths of what this node stored of a swarm.
fn parts(state_dir: &Path) -> Vec<PathBuf> {
    let paths = PARTS.iter().map(|name| state_dir.join(name));
    paths.filter(|path| path.exists()).collect()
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
    if files::stored_facts(state_dir)?.is_some() {
        return Err(RunError::AlreadyMember);
    }
    match check_empty(state_dir) {
        Err(RunError::Unfinished {
            step: Step::Init | Step::Join | Step::Restore,
        }) => files::clear(state_dir)?,
        checked => checked?,
    }
    files::make_dir(state_dir)?;
    begin(state_dir, step)?;
    files::make_dir(&files::raft_dir(state_dir))
}
