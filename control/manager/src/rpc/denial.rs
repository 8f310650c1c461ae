//! Sends the reason why a manager rejects a caller. The message is for users. A removal also has a code in
//! the details of the status, because the node acts on it.

use skep_orchestrator::authorization::Denied;
use tonic::{Code, Status};

const REMOVED: &[u8] = b"removed";
const UNKNOWN: &[u8] = b"unknown";

/// Why a manager does not count a node as part of the swarm. The greater value is the more certain one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Removal {
    /// The swarm does not know the node. It may have been restored from a backup that is older than the node.
    Presumed,
    /// The swarm has a record of `docker node rm`, and has replaced the node's tasks.
    Recorded,
}

pub fn to_status(denied: Denied) -> Status {
    let details = match denied {
        Denied::Removed => REMOVED,
        Denied::Unknown => UNKNOWN,
        _ => &[],
    };
    Status::with_details(Code::PermissionDenied, denied.to_string(), details.into())
}

/// Returns `None` unless the manager says that the caller is not in the swarm.
pub fn removal(status: &Status) -> Option<Removal> {
    match (status.code(), status.details()) {
        (Code::PermissionDenied, REMOVED) => Some(Removal::Recorded),
        (Code::PermissionDenied, UNKNOWN) => Some(Removal::Presumed),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_code_marks_a_removal() {
        assert_eq!(removal(&to_status(Denied::Removed)), Some(Removal::Recorded));
        assert_eq!(removal(&to_status(Denied::Unknown)), Some(Removal::Presumed));
        assert_eq!(removal(&to_status(Denied::NotYetKnown)), None);
        assert_eq!(
            removal(&Status::permission_denied(Denied::Removed.to_string())),
            None
        );
    }
}
