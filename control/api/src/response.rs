//! Builds the API's responses: JSON, HTTP statuses, and errors such as "rpc error: code = ..." and "This node
//! is not a swarm manager". Also reads request bodies up to a size limit. `core/unsupported.rs` lists the
//! features that are "not supported by Skep yet".

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Empty, Full, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use skep_manager::ControlError;
use skep_manager::Manager;
use skep_model::{Code, Nanos, Rejection, duration};
use skep_orchestrator::state::ClusterState;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::core::filter::Filters;
use crate::core::json;
use crate::core::name_lookup::FindError;
use crate::core::query::Query;
use crate::daemon::{ApiError, Membership};

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
pub type Body = UnsyncBoxBody<Bytes, BoxError>;
pub type ApiResult = Result<Response<Body>, ApiError>;

/// The max size of a buffered JSON body, in bytes. Streams (build contexts, archives) have no limit.
const MAX_JSON_BODY_SIZE: usize = 16 << 20;

pub fn empty_body() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

pub fn full_body(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into())
        .map_err(|never| match never {})
        .boxed_unsync()
}

/// A streaming body that ends when the channel closes.
pub fn channel_body(chunks: mpsc::Receiver<Result<Bytes, BoxError>>) -> Body {
    StreamBody::new(ReceiverStream::new(chunks).map_ok(Frame::data)).boxed_unsync()
}

pub fn api_error(status: StatusCode, message: impl Into<String>) -> ApiError {
    ApiError {
        status: status.as_u16(),
        message: message.into(),
    }
}

pub fn bad_request(message: impl std::fmt::Display) -> ApiError {
    api_error(StatusCode::BAD_REQUEST, message.to_string())
}

pub fn unavailable(message: impl Into<String>) -> ApiError {
    api_error(StatusCode::SERVICE_UNAVAILABLE, message)
}

pub fn internal(message: impl Into<String>) -> ApiError {
    api_error(StatusCode::INTERNAL_SERVER_ERROR, message)
}

/// The error for a Swarm feature that Skep does not implement yet.
pub fn not_implemented(feature: &str) -> ApiError {
    api_error(
        StatusCode::NOT_IMPLEMENTED,
        format!("{feature} is not supported by Skep yet"),
    )
}

/// Formats an error like Swarm's control API does, because scripts match on the prefix.
pub fn rpc_error(code: Code, message: &str) -> ApiError {
    // This mapping is from moby daemon/server/httpstatus/status.go.
    let status = match code {
        Code::Unknown => StatusCode::INTERNAL_SERVER_ERROR,
        Code::InvalidArgument | Code::FailedPrecondition => StatusCode::BAD_REQUEST,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
    };
    api_error(status, format!("rpc error: code = {code:?} desc = {message}"))
}

impl From<&Rejection> for ApiError {
    fn from(refused: &Rejection) -> ApiError {
        rpc_error(refused.code(), &refused.message)
    }
}

impl From<ControlError> for ApiError {
    fn from(error: ControlError) -> ApiError {
        match error {
            ControlError::Refused(refused) => ApiError::from(&refused),
            ControlError::NoLeader | ControlError::CutOff(_) | ControlError::Behind(_) => {
                rpc_error(Code::Unknown, &error.to_string())
            }
            ControlError::Timeout(_) | ControlError::HungDisk(_) => {
                internal(format!("rpc error: code = DeadlineExceeded desc = {error}"))
            }
            ControlError::Stopped | ControlError::Halted(_) => {
                rpc_error(Code::Unavailable, &error.to_string())
            }
        }
    }
}

/// The text of `errSwarmLocked` in moby daemon/cluster/errors.go.
pub const LOCKED_MESSAGE: &str = "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"docker swarm unlock\" to unlock it.";
const PENDING_MESSAGE: &str = "Manager is being prepared or has trouble connecting to the cluster.";

/// Returns this node's manager, or the reason why this node cannot serve swarm routes (moby
/// daemon/cluster/cluster.go errNoManager).
pub fn require_manager(membership: Membership) -> Result<Arc<Manager>, ApiError> {
    let reason = match membership {
        Membership::Manager(_, manager) => return Ok(manager),
        Membership::Worker(_) => {
            "Worker nodes can't be used to view or modify cluster state. Please run this command on a manager node or promote the current node to a manager."
        }
        Membership::Locked { .. } => return Err(unavailable(LOCKED_MESSAGE)),
        Membership::Broken { error } => return Err(unavailable(error)),
        Membership::Pending { error } if error.is_empty() => PENDING_MESSAGE,
        Membership::Pending { error } => &format!("{PENDING_MESSAGE} ({error})"),
        Membership::Inactive => {
            "Use \"docker swarm init\" or \"docker swarm join\" to connect this node to swarm and try again."
        }
    };
    Err(unavailable(format!("This node is not a swarm manager. {reason}")))
}

impl From<FindError> for ApiError {
    fn from(error: FindError) -> ApiError {
        let status = match error {
            FindError::NotFound { .. } => StatusCode::NOT_FOUND,
            FindError::Ambiguous { .. } => StatusCode::BAD_REQUEST,
        };
        api_error(status, error.to_string())
    }
}

/// Looks up an object in the local state. On a miss, waits until this manager has caught up with the leader
/// and retries once, because the object may have just been created through another manager.
pub async fn lookup<T>(
    manager: &Manager,
    find: impl Fn(&ClusterState) -> Result<&Arc<T>, FindError>,
) -> Result<(Arc<ClusterState>, Arc<T>), ApiError> {
    let state = manager.state().borrow().clone();
    if let Ok(found) = find(&state).map(Arc::clone) {
        return Ok((state, found));
    }
    manager.barrier().await?;
    let state = manager.state().borrow().clone();
    let found = find(&state).map(Arc::clone)?;
    Ok((state, found))
}

/// Parses the filters of a list request. Rejects keys that are not in `allowed_keys`.
pub fn filters(query: &Query, allowed_keys: &[&str]) -> Result<Filters, ApiError> {
    Filters::parse(query.get("filters"), allowed_keys).map_err(|error| bad_request(error.to_string()))
}

/// Parses how long a ban or a silence lasts.
pub fn positive_duration(text: &str) -> Result<Nanos, ApiError> {
    let duration = duration::parse(text).filter(|duration| *duration > 0);
    duration.ok_or_else(|| bad_request(format!("'{text}' is not a duration such as 10m, 1h or 7d")))
}

/// Parses the version index of an update. The error has Go's text, as in moby.
pub fn version_index(query: &Query, kind: &str) -> Result<u64, ApiError> {
    let text = query.get("version");
    text.parse().map_err(|_| {
        let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let reason = if is_number {
            "value out of range"
        } else {
            "invalid syntax"
        };
        bad_request(format!(
            "invalid {kind} version '{text}': strconv.ParseUint: parsing {text:?}: {reason}"
        ))
    })
}

pub fn json(status: StatusCode, value: &impl Serialize) -> ApiResult {
    let bytes =
        serde_json::to_vec(value).map_err(|error| internal(format!("encoding the response: {error}")))?;
    Ok(with_content_type(status, "application/json", full_body(bytes)))
}

pub fn with_content_type(status: StatusCode, content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let content_type = HeaderValue::from_static(content_type);
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

pub fn ok(value: &impl Serialize) -> ApiResult {
    json(StatusCode::OK, value)
}

/// Responds with JSON that is already encoded.
pub fn ok_encoded(bytes: impl Into<Bytes>) -> ApiResult {
    let body = full_body(bytes);
    Ok(with_content_type(StatusCode::OK, "application/json", body))
}

/// Responds with a JSON array. Encodes one item at a time, so that a long list is not in memory twice.
pub fn json_array(items: impl Iterator<Item = impl Serialize>) -> ApiResult {
    let mut bytes = Vec::new();
    serde::Serializer::collect_seq(&mut serde_json::Serializer::new(&mut bytes), items)
        .map_err(|error| internal(format!("encoding the response: {error}")))?;
    ok_encoded(bytes)
}

pub fn empty(status: StatusCode) -> ApiResult {
    let mut response = Response::new(empty_body());
    *response.status_mut() = status;
    Ok(response)
}

pub fn error_response(error: &ApiError) -> Response<Body> {
    let bytes = serde_json::to_vec(&BTreeMap::from([("message", &error.message)])).unwrap_or_default();
    let status = StatusCode::from_u16(error.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    with_content_type(status, "application/json", full_body(bytes))
}

/// Reads a full body; more than 16 MiB is refused.
pub async fn read_bytes(body: &mut Incoming) -> Result<Bytes, ApiError> {
    let collected = Limited::new(body, MAX_JSON_BODY_SIZE)
        .collect()
        .await
        .map_err(|error| bad_request(format!("reading the request body: {error}")))?;
    Ok(collected.to_bytes())
}

/// Reads a JSON body as Go does ([`json::read`]).
pub async fn read_json<T: DeserializeOwned>(mut body: Incoming) -> Result<T, ApiError> {
    parse_json(&read_bytes(&mut body).await?)
}

/// Reads the JSON body of a call that only the `skep` command makes.
pub async fn read_skep_json<T: DeserializeOwned>(mut body: Incoming) -> Result<T, ApiError> {
    let bytes = read_bytes(&mut body).await?;
    serde_json::from_slice(&bytes).map_err(|error| bad_request(format!("invalid JSON: {error}")))
}

pub fn parse_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    decode(parse_value(bytes)?)
}

pub fn parse_value(bytes: &[u8]) -> Result<Value, ApiError> {
    serde_json::from_slice(bytes).map_err(|error| bad_request(format!("invalid JSON: {error}")))
}

pub fn decode<T: DeserializeOwned>(value: Value) -> Result<T, ApiError> {
    json::read(value).map_err(|error| bad_request(error.to_string()))
}

/// Parses a query value like Go's ParseBool, as moby does. A missing value is false.
pub fn bool_value(query: &Query, key: &str) -> Result<bool, ApiError> {
    match query.get(key) {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
        "" | "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
        text => Err(bad_request(format!(
            "invalid value for {key}: {text}: strconv.ParseBool: parsing {text:?}: invalid syntax"
        ))),
    }
}
