//! Forwards non-swarm requests, such as `docker build`, `pull`, `exec` and `attach`, to the node's Docker
//! Engine. Streams both ways.

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::header::{
    CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderMap, HeaderValue, TRANSFER_ENCODING, UPGRADE,
};
use hyper::http::request::Parts;
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode, Uri, Version};
use hyper_util::rt::TokioIo;
use skep_common::chain;
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional_with_sizes};

use crate::Api;
use crate::core::version::{ApiVersion, for_engine};
use crate::daemon::ApiError;
use crate::io::engine::EngineError;
use crate::response::{ApiResult, Body, empty_body};

/// A request with its target split into version, path and query.
pub struct ApiRequest {
    /// The version prefix, if the client sent one.
    pub version: Option<ApiVersion>,
    /// The path without the version prefix, as the client encoded it.
    pub path: String,
    /// The raw query string, without the `?`.
    pub query: String,
    pub request: Request<Incoming>,
}

/// Forwards a request to the Engine, unchanged except for the version prefix.
pub async fn proxy_request(api: &Api, call: ApiRequest) -> ApiResult {
    let target = engine_uri(api, call.version, &call.path, &call.query).await?;
    let (parts, body) = call.request.into_parts();
    let (request, client) = upstream_request(target, parts, body.map_err(Into::into).boxed_unsync());
    if request.method() == Method::GET && !request.headers().contains_key(UPGRADE) {
        return Ok(stream_response(api.engine.download(request).await?));
    }
    let response = api.engine.send(request).await?;
    Ok(downstream_response(api, client, response))
}

/// Whether the request is for the Engine's gRPC server, by the rule of moby daemon/command/httphandler.go.
pub fn is_grpc(request: &Request<Incoming>) -> bool {
    let content_type = request.headers().get(CONTENT_TYPE);
    request.version() == Version::HTTP_2
        && content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// Forwards a gRPC call, such as one for BuildKit, with its streams and trailers.
///
/// Calls are forwarded one by one, and not as a whole connection, because the same connection may also carry
/// requests about the swarm.
pub async fn proxy_grpc(api: &Api, call: ApiRequest) -> ApiResult {
    let mut request = call.request.map(|body| body.map_err(Into::into).boxed_unsync());
    let target = Uri::builder().scheme("http").authority("docker");
    let target = target.path_and_query(request.uri().path()).build();
    *request.uri_mut() = target.map_err(|source| EngineError::Build {
        path: call.path,
        source,
    })?;
    Ok(stream_response(api.engine.send_http2(request).await?))
}

/// Builds the upstream request from a client's request. Also returns the client's connection, if it can be
/// upgraded.
pub fn upstream_request(target: Uri, mut parts: Parts, body: Body) -> (Request<Body>, Option<OnUpgrade>) {
    let client = parts.extensions.remove::<OnUpgrade>();
    let wants_upgrade = parts.headers.contains_key(UPGRADE);
    let mut request = Request::new(body);
    *request.method_mut() = parts.method;
    *request.uri_mut() = target;
    *request.headers_mut() = engine_headers(parts.headers, wants_upgrade);
    (request, client)
}

/// Converts an upstream response for the client. On an upgrade, bridges both connections.
pub fn downstream_response(
    api: &Api,
    client: Option<OnUpgrade>,
    response: Response<Incoming>,
) -> Response<Body> {
    match response.status() {
        StatusCode::SWITCHING_PROTOCOLS => upgrade_response(api, client, response),
        _ => stream_response(response),
    }
}

/// Forwards a request with a different body, and without an upgrade.
pub async fn proxy_with_body(
    api: &Api,
    call: ApiRequest,
    body: Vec<u8>,
) -> Result<Response<Incoming>, ApiError> {
    let target = engine_uri(api, call.version, &call.path, &call.query).await?;
    let (parts, _) = call.request.into_parts();
    let mut request = Request::new(crate::response::full_body(body));
    *request.method_mut() = parts.method;
    *request.uri_mut() = target;
    let mut headers = engine_headers(parts.headers, false);
    headers.remove(CONTENT_LENGTH);
    *request.headers_mut() = headers;
    Ok(api.engine.send(request).await?)
}

/// Converts the Engine's response for the client. Drops the hop-by-hop headers.
pub fn stream_response<B>(response: Response<B>) -> Response<Body>
where
    B: hyper::body::Body<Data = Bytes, Error = hyper::Error> + Send + 'static,
{
    let (mut parts, body) = response.into_parts();
    parts.headers.remove(CONNECTION);
    parts.headers.remove(TRANSFER_ENCODING);
    Response::from_parts(parts, body.map_err(Into::into).boxed_unsync())
}

async fn engine_uri(
    api: &Api,
    version: Option<ApiVersion>,
    path: &str,
    query: &str,
) -> Result<Uri, EngineError> {
    let mut text = String::new();
    if let Some(version) = version {
        let range = api.engine.version_range().await?;
        text = format!("/v{}", for_engine(version, range.oldest, range.newest));
    }
    text.push_str(path);
    if !query.is_empty() {
        text.push('?');
        text.push_str(query);
    }
    text.parse()
        .map_err(|source: hyper::http::uri::InvalidUri| EngineError::Build {
            path: path.to_string(),
            source: source.into(),
        })
}

fn engine_headers(mut headers: HeaderMap, upgrade: bool) -> HeaderMap {
    if !upgrade {
        headers.remove(CONNECTION);
    }
    headers.remove(TRANSFER_ENCODING);
    headers.insert(HOST, HeaderValue::from_static("docker"));
    headers
}

/// Responds with 101, and copies in both directions.
fn upgrade_response(
    api: &Api,
    client: Option<OnUpgrade>,
    mut response: Response<Incoming>,
) -> Response<Body> {
    let engine = hyper::upgrade::on(&mut response);
    match client {
        Some(client) => bridge(api, client, async { Ok(TokioIo::new(engine.await?)) }),
        None => tracing::warn!("the Docker Engine upgraded a connection whose client cannot upgrade"),
    }
    let (parts, _) = response.into_parts();
    Response::from_parts(parts, empty_body())
}

/// Copies in both directions until both have ended. EOF from one side is forwarded as a half-close, because
/// `echo x | docker exec -i` closes its input first.
pub fn bridge<S>(
    api: &Api,
    client: OnUpgrade,
    other: impl Future<Output = Result<S, hyper::Error>> + Send + 'static,
) where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let stop = api.shutdown.clone();
    tokio::spawn(async move {
        let (client, mut other) = match tokio::try_join!(client, other) {
            Ok(both) => both,
            Err(error) => {
                tracing::debug!(error = %chain(&error), "upgrading a connection");
                return;
            }
        };
        let mut client = TokioIo::new(client);
        tokio::select! {
            done = copy_both_ways(&mut client, &mut other) => {
                if let Err(error) = done {
                    tracing::debug!(error = %chain(&error), "a hijacked connection ended");
                }
            }
            () = stop.cancelled() => {}
        }
    });
}

/// Copies between a client and the Engine or the agent. tokio's buffers of 8 KiB would slow down `docker cp`.
///
/// # Errors
/// When one side fails.
pub async fn copy_both_ways(
    a: &mut (impl AsyncRead + AsyncWrite + Unpin),
    b: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> std::io::Result<()> {
    const BUFFER_SIZE: usize = 128 << 10;
    copy_bidirectional_with_sizes(a, b, BUFFER_SIZE, BUFFER_SIZE)
        .await
        .map(drop)
}
