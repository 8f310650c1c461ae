//! Sends the reason why a manager rejects a caller. The message is for users. A removal also has a code in
//! the details of the status, because the node acts on it.

use skep_orchestrator::authorization::Denied;
use tonic::{Code, Status};

const REMOVED: &[u8] = b"removed";

pub fn to_status(denied: Denied) -> Status {
    match denied {
        Denied::Removed => Status::with_details(Code::PermissionDenied, denied.to_string(), REMOVED.into()),
        _ => Status::permission_denied(denied.to_string()),
    }
}

/// Whether the manager says that the caller was removed from the swarm.
pub fn is_removal(status: &Status) -> bool {
    status.code() == Code::PermissionDenied && status.details() == REMOVED
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_code_marks_a_removal() {
        assert!(is_removal(&to_status(Denied::Removed)));
        assert!(!is_removal(&to_status(Denied::NotYetKnown)));
        assert!(!is_removal(&Status::permission_denied(
            Denied::Removed.to_string()
        )));
    }
}
