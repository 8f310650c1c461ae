//! The status codes and texts of `docker swarm` errors, such as "This node is not part of a swarm", "already
//! part of a swarm" and "Timeout was reached before node joined". Also maps the managers' refusals ("rpc
//! error") to status codes.

use skep_api::ApiError;
use skep_manager::{ClientError, ControlError};

pub fn error(status: u16, message: impl Into<String>) -> ApiError {
    ApiError {
        status,
        message: message.into(),
    }
}

/// The error texts come from moby daemon/cluster/errors.go.
pub fn not_in_a_swarm() -> ApiError {
    error(503, "This node is not part of a swarm")
}

pub fn already_in_a_swarm() -> ApiError {
    let text = "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join another one.";
    error(503, text)
}

pub fn join_timeout() -> ApiError {
    let text = "Timeout was reached before node joined. The attempt to join the swarm will continue in the background. \
                Use the \"docker info\" command to see the current swarm status of your node.";
    error(503, text)
}

pub fn from_client_error(failure: &ClientError) -> ApiError {
    match failure {
        ClientError::Refused(reason) => reason.into(),
        other => error(503, skep_host::error_format::chain(other)),
    }
}

pub fn from_control_error(failure: &ControlError) -> ApiError {
    match failure {
        ControlError::Refused(reason) => reason.into(),
        other => error(500, format!("rpc error: code = Unknown desc = {other}")),
    }
}
