//! Gives each command handler the index and time of the log entry being applied. Derives object versions from
//! these values.

use skep_model::*;

use crate::errors::refuse;

/// The error text of swarmkit's store (manager/state/store/memory.go, `ErrSequenceConflict`). Tools retry
/// when they see this text.
const OUT_OF_SEQUENCE: &str = "update out of sequence";

pub type ApplyResult = Result<Applied, Rejection>;

/// The Raft index and the time of the command being applied. Commands in the same log entry share an index,
/// so the index does not identify a command.
#[derive(Clone, Copy)]
pub struct ApplyContext {
    pub index: u64,
    pub now: Timestamp,
}

impl ApplyContext {
    pub fn new_meta(self) -> Meta {
        Meta {
            version: self.index,
            created_at: self.now,
            updated_at: self.now,
        }
    }

    pub fn touch(self, meta: &mut Meta) {
        meta.version = self.index;
        meta.updated_at = self.now;
    }
}

/// Refuses an update if a user has changed the object since the client read `version`. `user_version` is the
/// version of the last change by a user. Later writes by the swarm itself, such as a node's state or an
/// update's progress, cause no conflict.
pub fn check_version(meta: &Meta, user_version: u64, version: u64) -> Result<(), Rejection> {
    if (user_version..=meta.version).contains(&version) {
        Ok(())
    } else {
        Err(refuse(Code::Unknown, OUT_OF_SEQUENCE))
    }
}
