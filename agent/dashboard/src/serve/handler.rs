//! Handles one request: serves a static file, or forwards the request to the API.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, ETAG, HOST, HeaderMap, HeaderName, HeaderValue, IF_NONE_MATCH,
};
use hyper::{Method, Request, Response, StatusCode};
use ring::digest;
use serde_json::{Value, json};

use super::limits::ConnectionPermit;
use crate::core::allowlist::{AccessError, Action, authorize};
use crate::core::assets::find_asset;
use crate::core::change::{self, ChangeError, ChangeRequest};
use crate::core::redact::redact;
use crate::core::token::{Grant, Key};
use crate::io::api::{ResponseBody, call_api};

type BoxError = Box<dyn std::error::Error + Send + Sync>;
pub type Body = UnsyncBoxBody<Bytes, hyper::Error>;
type HandlerResult = Result<Response<Body>, HttpError>;

/// The state that all connections share.
pub struct Server {
    pub key: Key,
    pub allows_changes: bool,
    pub api: PathBuf,
}

/// An error response.
struct HttpError {
    status: StatusCode,
    message: String,
}

/// The max size of a request body, in bytes.
const MAX_REQUEST_SIZE: usize = 1 << 20;
/// The max size of a buffered API response, in bytes.
const MAX_RESPONSE_SIZE: usize = 64 << 20;
/// The max time that a connection stays open after its last request, even if the client's token is valid for
/// longer.
const MAX_IDLE_TIME: Duration = Duration::from_secs(30 * 24 * 3600);

const SECURITY_HEADERS: [(&str, &str); 7] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; font-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("permissions-policy", "camera=(), geolocation=(), microphone=()"),
];

pub async fn handle_request(
    server: &Server,
    permit: &ConnectionPermit,
    request: Request<Incoming>,
) -> Response<Body> {
    let path = request.uri().path().to_string();
    let mut response = match (request.method(), path.as_str()) {
        (_, "/api") => Err(http_error(StatusCode::NOT_FOUND, "page not found")),
        (_, path) if path.starts_with("/api/") => forward_to_api(server, permit, request).await,
        (&Method::GET | &Method::HEAD, path) => serve_asset(path, request.headers()),
        _ => Err(http_error(
            StatusCode::METHOD_NOT_ALLOWED,
            "pages can only be read",
        )),
    }
    .unwrap_or_else(|error| {
        let text = json!({"message": error.message}).to_string();
        full_response(error.status, "application/json", text)
    });
    let headers = response.headers_mut();
    for (name, value) in SECURITY_HEADERS {
        headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    headers
        .entry(CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
    response
}

fn full_response(
    status: StatusCode,
    content_type: &'static str,
    content: impl Into<Bytes>,
) -> Response<Body> {
    let content = Full::new(content.into()).map_err(|never| match never {});
    let mut response = Response::new(content.boxed_unsync());
    *response.status_mut() = status;
    if !content_type.is_empty() {
        response
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    }
    response
}

fn http_error(status: StatusCode, message: impl ToString) -> HttpError {
    HttpError {
        status,
        message: message.to_string(),
    }
}

/// Serves an embedded file. Browsers cache it, and revalidate it with the ETag on every use.
fn serve_asset(path: &str, headers: &HeaderMap) -> HandlerResult {
    let asset = find_asset(path).ok_or_else(|| http_error(StatusCode::NOT_FOUND, "page not found"))?;
    let digest = digest::digest(&digest::SHA256, asset.content);
    let tag = format!("\"{}\"", hex::encode(&digest.as_ref()[..8]));
    let mut response = match is_cached(headers, &tag) {
        true => full_response(StatusCode::NOT_MODIFIED, "", Bytes::new()),
        false => full_response(StatusCode::OK, asset.content_type, asset.content),
    };
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.extend(HeaderValue::from_str(&tag).map(|tag| (ETAG, tag)));
    Ok(response)
}

/// Whether `If-None-Match` lists `tag`. Weak tags match too (RFC 9110, 13.1.2).
fn is_cached(headers: &HeaderMap, tag: &str) -> bool {
    let lines = headers.get_all(IF_NONE_MATCH).iter();
    lines
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(','))
        .any(|listed| listed.trim().trim_start_matches("W/") == tag)
}

/// Verifies the request's bearer token, and returns what it allows. The token is not a cookie, because
/// browsers send cookies to all ports of a host, including the ports of swarm services.
fn authenticate(server: &Server, headers: &HeaderMap) -> Result<Grant, HttpError> {
    let header = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let token = header.and_then(|value| value.strip_prefix("Bearer "));
    let grant = server.key.verify(token.unwrap_or_default(), now());
    let grant = grant.map_err(|error| http_error(StatusCode::UNAUTHORIZED, error))?;
    Ok(Grant {
        can_change: grant.can_change && server.allows_changes,
        ..grant
    })
}

async fn forward_to_api(
    server: &Server,
    permit: &ConnectionPermit,
    request: Request<Incoming>,
) -> HandlerResult {
    let grant = authenticate(server, request.headers())?;
    let session = Duration::from_secs(u64::try_from(grant.expires_at - now()).unwrap_or_default());
    permit.mark_authenticated(session.min(MAX_IDLE_TIME));
    let (parts, body) = request.into_parts();
    let path = parts.uri.path().strip_prefix("/api").unwrap_or_default();
    let query = parts.uri.query().unwrap_or_default();
    let action = authorize(parts.method.as_str(), path, query, grant.can_change);
    let action = action.map_err(|refused| {
        let status = match refused {
            AccessError::Unknown => StatusCode::NOT_FOUND,
            AccessError::ReadOnly => StatusCode::FORBIDDEN,
        };
        http_error(status, refused)
    })?;
    let client = ApiClient { server, session };
    match action {
        Action::Forward(target) => {
            let body = read_body(body, MAX_REQUEST_SIZE).await?;
            let response = client.send(&parts.method, &target, body).await?;
            Ok(response.map(BodyExt::boxed_unsync))
        }
        Action::Redact(target) => {
            let (status, mut value) = client.call(&Method::GET, &target, Bytes::new()).await?;
            redact(&mut value);
            Ok(full_response(status, "application/json", value.to_string()))
        }
        Action::DescribeRollback(service) => {
            let rollback = match change::rollback_target(&client.service(&service).await?) {
                Ok(target) => json!({"target": target}),
                Err(refusal) => json!({"refusal": refusal.to_string()}),
            };
            Ok(full_response(
                StatusCode::OK,
                "application/json",
                rollback.to_string(),
            ))
        }
        Action::Change(service) => {
            let request = serde_json::from_slice(&read_body(body, MAX_REQUEST_SIZE).await?);
            let request = request.map_err(|error| http_error(StatusCode::BAD_REQUEST, error))?;
            change_service(&client, &service, &request).await
        }
    }
}

async fn change_service(client: &ApiClient<'_>, service: &str, request: &ChangeRequest) -> HandlerResult {
    let spec = change::changed_spec(&client.service(service).await?, request)?;
    let target = format!("/services/{service}/update?{}", request.query());
    let (status, response) = client
        .call(&Method::POST, &target, spec.to_string().into())
        .await?;
    if change::is_version_conflict(&response) {
        return Err(ChangeError::Outdated.into());
    }
    Ok(full_response(status, "application/json", response.to_string()))
}

impl From<ChangeError> for HttpError {
    fn from(error: ChangeError) -> HttpError {
        let status = match error {
            ChangeError::Outdated | ChangeError::NoPreviousVersion => StatusCode::CONFLICT,
            ChangeError::NotReplicated => StatusCode::BAD_REQUEST,
            ChangeError::Repository | ChangeError::Rollback => StatusCode::FORBIDDEN,
        };
        http_error(status, error)
    }
}

/// A client for this node's API. Its responses end when the browser's session ends.
struct ApiClient<'a> {
    server: &'a Server,
    session: Duration,
}

impl ApiClient<'_> {
    /// Sends a request. All response headers except `Content-Type` are dropped.
    async fn send(
        &self,
        method: &Method,
        target: &str,
        body: Bytes,
    ) -> Result<Response<ResponseBody>, HttpError> {
        let bad_gateway = |error: BoxError| {
            let text = format!("the agent of this node does not respond: {error}");
            http_error(StatusCode::BAD_GATEWAY, text)
        };
        let request = Request::builder()
            .method(method)
            .uri(target)
            .header(HOST, "skep")
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(body))
            .map_err(|error| bad_gateway(error.into()))?;
        let response = call_api(&self.server.api, request, self.session).await;
        let response = response.map_err(|error| bad_gateway(error.into()))?;
        let (mut parts, body) = response.into_parts();
        let kind = parts.headers.remove(CONTENT_TYPE);
        parts.headers = kind.into_iter().map(|kind| (CONTENT_TYPE, kind)).collect();
        Ok(Response::from_parts(parts, body))
    }

    /// Returns the service as the API shows it, with its hidden values.
    async fn service(&self, name: &str) -> Result<Value, HttpError> {
        let target = format!("/services/{name}");
        let (status, service) = self.call(&Method::GET, &target, Bytes::new()).await?;
        match status.is_success() {
            true => Ok(service),
            false => Err(http_error(
                status,
                service["message"].as_str().unwrap_or_default(),
            )),
        }
    }

    /// Sends a request, and parses the response as JSON.
    async fn call(
        &self,
        method: &Method,
        target: &str,
        body: Bytes,
    ) -> Result<(StatusCode, Value), HttpError> {
        let response = self.send(method, target, body).await?;
        let status = response.status();
        let content = read_body(response.into_body(), MAX_RESPONSE_SIZE).await?;
        let value = serde_json::from_slice(&content);
        let value = value.map_err(|error| http_error(StatusCode::BAD_GATEWAY, error))?;
        Ok((status, value))
    }
}

async fn read_body<B>(body: B, limit: usize) -> Result<Bytes, HttpError>
where
    B: hyper::body::Body<Data = Bytes>,
    B::Error: Into<BoxError>,
{
    let read = Limited::new(body, limit).collect().await;
    let read = read.map_err(|error| http_error(StatusCode::BAD_REQUEST, error))?;
    Ok(read.to_bytes())
}

/// The current time in Unix seconds.
fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_listed_etag_matches() {
        let mut headers = HeaderMap::new();
        headers.append(IF_NONE_MATCH, HeaderValue::from_static(r#""a""#));
        headers.append(IF_NONE_MATCH, HeaderValue::from_static(r#""b", W/"c""#));
        for tag in [r#""a""#, r#""b""#, r#""c""#] {
            assert!(is_cached(&headers, tag), "{tag}");
        }
        assert!(!is_cached(&headers, r#""d""#));
    }
}
