//! Builds the errors with which validation and `apply` refuse a change. The API maps each error's [`Code`] to an HTTP status.

use skep_model::{Code, Refused};

pub fn refuse(code: Code, message: impl Into<String>) -> Refused {
    Refused {
        code: code as i32,
        message: message.into(),
    }
}

pub fn invalid(message: impl Into<String>) -> Refused {
    refuse(Code::InvalidArgument, message)
}

/// The request is valid, but the swarm's current state does not allow it.
pub fn blocked(message: impl Into<String>) -> Refused {
    refuse(Code::FailedPrecondition, message)
}

pub fn not_found(kind: &str, name: &str) -> Refused {
    refuse(Code::NotFound, format!("{kind} {name} not found"))
}

pub fn exists(kind: &str, name: &str) -> Refused {
    refuse(
        Code::AlreadyExists,
        format!("name conflicts with an existing object: {kind} {name} already exists"),
    )
}

/// Like [`exists`], for the objects for which Swarm uses a shorter message.
pub fn duplicate(kind: &str, name: &str) -> Refused {
    refuse(Code::AlreadyExists, format!("{kind} {name} already exists"))
}
