//! Builds the errors with which validation and `apply` refuse a change. The API maps each error's [`Code`] to
//! an HTTP status.

use std::borrow::Cow;

use skep_model::{Code, Rejection, feature_level, shell};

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

/// Returns how a refusal from `apply` writes a name in a command. The text is part of the result, so it depends on the
/// swarm's feature level.
pub fn spelling(level: u32) -> fn(&str) -> Cow<'_, str> {
    match level >= feature_level::EXTERNAL_VOLUMES {
        true => shell::quote,
        false => |name| name.into(),
    }
}

/// Returns a command with one argument, for a sentence of a refusal from `apply`.
pub fn suggest(level: u32, command: &str, name: &str) -> String {
    match level >= feature_level::EXTERNAL_VOLUMES {
        true => shell::inline(&format!("{command} {}", shell::quote(name))),
        false => format!("'{command} {name}'"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_quote_names_from_their_level() {
        let level = feature_level::EXTERNAL_VOLUMES;
        assert_eq!(suggest(level, "ls", "/srv/db"), "'ls /srv/db'");
        assert_eq!(suggest(level, "ls", "/my $(id)"), "“ls '/my $(id)'”");
        assert_eq!(suggest(level - 1, "ls", "/my $(id)"), "'ls /my $(id)'");
        assert_eq!(
            [spelling(level)("a b"), spelling(level - 1)("a b")],
            ["'a b'", "a b"]
        );
    }
}
