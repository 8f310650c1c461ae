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

use super::visit::Visit;
use crate::core::gate::{self, Way, way};
use crate::core::hide::hide;
use crate::core::pages::page;
use crate::core::token::{Grant, Key, Refusal};
use crate::core::update::{self, Order, update};
use crate::io::api::{Answered, ask};

type BoxError = Box<dyn std::error::Error + Send + Sync>;
pub type Body = UnsyncBoxBody<Bytes, hyper::Error>;
type Answer = Result<Response<Body>, Refused>;

/// The state that all connections share.
pub struct Server {
    pub key: Key,
    pub allows_changes: bool,
    pub api: PathBuf,
}

/// An error response.
struct Refused {
    status: StatusCode,
    message: String,
}

/// The max size of a request body, in bytes.
const REQUEST: usize = 1 << 20;
/// The max size of a buffered API response, in bytes.
const ANSWER: usize = 64 << 20;
/// A connection is closed this long after its last request, even if the token is valid for longer.
const LONGEST_STAY: Duration = Duration::from_secs(30 * 24 * 3600);

const HEADERS: [(&str, &str); 7] = [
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

pub async fn answer(server: &Server, visit: &Visit, request: Request<Incoming>) -> Response<Body> {
    let path = request.uri().path().to_string();
    let mut response = match (request.method(), path.as_str()) {
        (_, "/api") => Err(refusal(StatusCode::NOT_FOUND, "page not found")),
        (_, path) if path.starts_with("/api/") => api(server, visit, request).await,
        (&Method::GET | &Method::HEAD, path) => file(path, request.headers()),
        _ => Err(refusal(StatusCode::METHOD_NOT_ALLOWED, "pages can only be read")),
    }
    .unwrap_or_else(|refused| {
        let text = json!({"message": refused.message}).to_string();
        whole(refused.status, "application/json", text)
    });
    let headers = response.headers_mut();
    for (name, value) in HEADERS {
        headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    headers
        .entry(CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
    response
}

fn whole(status: StatusCode, kind: &'static str, content: impl Into<Bytes>) -> Response<Body> {
    let content = Full::new(content.into()).map_err(|never| match never {});
    let mut response = Response::new(content.boxed_unsync());
    *response.status_mut() = status;
    if !kind.is_empty() {
        response
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    }
    response
}

fn refusal(status: StatusCode, message: impl ToString) -> Refused {
    Refused {
        status,
        message: message.to_string(),
    }
}

/// Serves an embedded file. Browsers cache it, and revalidate it with the ETag on every use.
fn file(path: &str, headers: &HeaderMap) -> Answer {
    let page = page(path).ok_or_else(|| refusal(StatusCode::NOT_FOUND, "page not found"))?;
    let digest = digest::digest(&digest::SHA256, page.content);
    let tag = format!("\"{}\"", hex::encode(&digest.as_ref()[..8]));
    let is_known = headers
        .get(IF_NONE_MATCH)
        .is_some_and(|known| known.as_bytes() == tag.as_bytes());
    let mut response = match is_known {
        true => whole(StatusCode::NOT_MODIFIED, "", Bytes::new()),
        false => whole(StatusCode::OK, page.kind, page.content),
    };
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.extend(HeaderValue::from_str(&tag).map(|tag| (ETAG, tag)));
    Ok(response)
}

fn unauthorized(refused: Refusal) -> Refused {
    refusal(StatusCode::UNAUTHORIZED, refused)
}

/// Returns what the bearer token allows. The token is not a cookie, because browsers send cookies to all ports of a host, including those of services.
fn session(server: &Server, headers: &HeaderMap) -> Result<Grant, Refused> {
    let header = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let token = header.and_then(|value| value.strip_prefix("Bearer "));
    let grant = server.key.check(token.unwrap_or_default(), now());
    let grant = grant.map_err(unauthorized)?;
    Ok(Grant {
        can_change: grant.can_change && server.allows_changes,
        ..grant
    })
}

async fn api(server: &Server, visit: &Visit, request: Request<Incoming>) -> Answer {
    let grant = session(server, request.headers())?;
    let session = Duration::from_secs(u64::try_from(grant.until - now()).unwrap_or_default());
    visit.admit(session.min(LONGEST_STAY));
    let (parts, body) = request.into_parts();
    let path = parts.uri.path().strip_prefix("/api").unwrap_or_default();
    let query = parts.uri.query().unwrap_or_default();
    let way = way(parts.method.as_str(), path, query, grant.can_change);
    let way = way.map_err(|refused| {
        let status = match refused {
            gate::Refusal::Unknown => StatusCode::NOT_FOUND,
            gate::Refusal::ReadOnly => StatusCode::FORBIDDEN,
        };
        refusal(status, refused)
    })?;
    let node = Node { server, session };
    match way {
        Way::Whole(target) => {
            let body = read(body, REQUEST).await?;
            let response = node.ask(&parts.method, &target, body).await?;
            Ok(response.map(BodyExt::boxed_unsync))
        }
        Way::Hidden(target) => {
            let (status, mut value) = node.read(&target).await?;
            hide(&mut value);
            Ok(whole(status, "application/json", value.to_string()))
        }
        Way::Update(order) => {
            let asked = read(body, REQUEST).await?;
            let asked = serde_json::from_slice(&asked);
            let asked: Value = asked.map_err(|error| refusal(StatusCode::BAD_REQUEST, error))?;
            let spec = updated(&node, &order, &asked).await?;
            let target = order.target();
            let response = node.ask(&parts.method, &target, spec.to_string().into()).await?;
            Ok(response.map(BodyExt::boxed_unsync))
        }
    }
}

async fn updated(node: &Node<'_>, order: &Order, asked: &Value) -> Result<Value, Refused> {
    let (status, present) = node.read(&format!("/services/{}", order.service)).await?;
    if !status.is_success() {
        return Err(refusal(status, present["message"].as_str().unwrap_or_default()));
    }
    update(&present, asked, order).map_err(|refused| {
        let status = match refused {
            update::Refusal::Outdated => StatusCode::CONFLICT,
            update::Refusal::More | update::Refusal::Repository | update::Refusal::Rollback => {
                StatusCode::FORBIDDEN
            }
        };
        refusal(status, refused)
    })
}

/// A client for this node's API. Its responses end when the browser's session ends.
struct Node<'a> {
    server: &'a Server,
    session: Duration,
}

impl Node<'_> {
    /// Sends a request. All response headers except `Content-Type` are dropped.
    async fn ask(&self, method: &Method, target: &str, body: Bytes) -> Result<Response<Answered>, Refused> {
        let silent = |error: BoxError| {
            let text = format!("the agent of this node does not answer: {error}");
            refusal(StatusCode::BAD_GATEWAY, text)
        };
        let request = Request::builder()
            .method(method)
            .uri(target)
            .header(HOST, "skep")
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(body))
            .map_err(|error| silent(error.into()))?;
        let response = ask(&self.server.api, request, self.session).await;
        let response = response.map_err(|error| silent(error.into()))?;
        let (mut parts, body) = response.into_parts();
        let kind = parts.headers.remove(CONTENT_TYPE);
        parts.headers = kind.into_iter().map(|kind| (CONTENT_TYPE, kind)).collect();
        Ok(Response::from_parts(parts, body))
    }

    async fn read(&self, target: &str) -> Result<(StatusCode, Value), Refused> {
        let response = self.ask(&Method::GET, target, Bytes::new()).await?;
        let status = response.status();
        let content = read(response.into_body(), ANSWER).await?;
        let value = serde_json::from_slice(&content);
        let value = value.map_err(|error| refusal(StatusCode::BAD_GATEWAY, error))?;
        Ok((status, value))
    }
}

async fn read<B>(body: B, limit: usize) -> Result<Bytes, Refused>
where
    B: hyper::body::Body<Data = Bytes>,
    B::Error: Into<BoxError>,
{
    let read = Limited::new(body, limit).collect().await;
    let read = read.map_err(|error| refusal(StatusCode::BAD_REQUEST, error))?;
    Ok(read.to_bytes())
}

/// The current time in Unix seconds.
fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}
