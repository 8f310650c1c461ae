//! Builds the errors with which validation and `apply` refuse a change. The API maps each error's [`Code`] to
//! an HTTP status.

use skep_model::{Code, Rejection};

pub fn refuse(code: Code, message: impl Into<String>) -> Rejection {
    Rejection {
        code: code.into(),
        message: message.into(),
    }
}

pub fn invalid(message: impl std::fmt::Display) -> Rejection {
    refuse(Code::InvalidArgument, message.to_string())
}

/// The request is valid, but the swarm's current state does not allow it.
pub fn failed_precondition(message: impl Into<String>) -> Rejection {
    refuse(Code::FailedPrecondition, message)
}

pub fn not_found(kind: &str, name: &str) -> Rejection {
    refuse(Code::NotFound, format!("{kind} {name} not found"))
}

pub fn name_conflict(kind: &str, name: &str) -> Rejection {
    refuse(
        Code::AlreadyExists,
        format!("name conflicts with an existing object: {kind} {name} already exists"),
    )
}

/// Builds the error for a name that is already taken. Like [`name_conflict`], but with the shorter message
/// that Swarm uses for some kinds of objects.
pub fn duplicate(kind: &str, name: &str) -> Rejection {
    refuse(Code::AlreadyExists, format!("{kind} {name} already exists"))
}

/// Swarm's refusal of a plain container on a network. For a stack's network, the text also names the fix.
pub fn not_attachable(network: &str, labels: &skep_model::Labels) -> String {
    let advice = match labels.contains_key(skep_model::STACK_LABEL) {
        true => ": give it 'attachable: true' in its Compose file, and run 'skep stack deploy'",
        false => "",
    };
    format!("network {network} not manually attachable{advice}")
}
