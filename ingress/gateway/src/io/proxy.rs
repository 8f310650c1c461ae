//! Handles a request in pingora's callbacks. The callbacks check the request, add the forwarding headers, and
//! run the router's middlewares. Then they call a task, return its response, and update the counters and the
//! access log. As in Traefik, the status is 404 if no router matches, and 503 if there is no task. It is 502
//! if the task refuses or drops the connection, and 504 if the task is too slow.

use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::header::{EXPECT, HOST, SET_COOKIE};
use http::{HeaderValue, Method, StatusCode, Version};
use pingora_core::modules::http::HttpModules;
use pingora_core::protocols::Digest;
use pingora_core::upstreams::peer::HttpPeer;
use pingora_core::{BError, Error, ErrorSource, ErrorType, OrErr, Result, RetryType};
use pingora_http::{RequestHeader, ResponseHeader};
use pingora_proxy::{FailToProxy, ProxyHttp, ProxyWarnLogContext, Session};
use skep_routing::request;
use tracing::warn;

use self::compression::Compression;
use self::context::{ProxyContext, error_status};
use super::connection::Phase;
use super::upstream_connections::SentRequest;
use super::worker_state::Gateway;
use crate::core::forwarding_headers::{self, Origin};

mod compression;
mod context;
mod response;
mod routing;

/// The minimum number of other tasks to try if a task does not accept a request.
const MIN_RETRIES: usize = 2;
/// The error type that makes pingora drop the task's response, so that [`ProxyContext::reply`] is sent
/// instead.
const REPLACED: ErrorType = ErrorType::new("Replaced");

/// The proxy of one thread. Each thread has its own connections to tasks.
pub struct Proxy {
    gateway: Arc<Gateway>,
    /// The pingora modules that are added to a request if its response may be compressed.
    compression_modules: HttpModules,
    heartbeat: tokio::sync::mpsc::Sender<()>,
}

impl Proxy {
    pub fn new(gateway: Arc<Gateway>, heartbeat: tokio::sync::mpsc::Sender<()>) -> Proxy {
        let mut compression_modules = HttpModules::new();
        compression_modules.add_module(Box::new(compression::Builder));
        Proxy {
            gateway,
            compression_modules,
            heartbeat,
        }
    }

    /// Whether the request has retries left, and there is a task that it has not tried.
    fn can_retry(&self, ctx: &ProxyContext) -> bool {
        let state = self.gateway.state.load();
        let retries = (ctx.changes.retries as usize).max(MIN_RETRIES);
        let target = ctx.target(&state.table);
        ctx.tried.len() <= retries && target.is_some_and(|target| state.tasks.has_untried(target, &ctx.tried))
    }
}

/// Whether the client has been sent the head of the final response.
fn has_responded(session: &Session) -> bool {
    let response = session.response_written();
    response.is_some_and(|response| !response.status.is_informational())
}

#[async_trait]
impl ProxyHttp for Proxy {
    type CTX = ProxyContext;

    fn new_ctx(&self) -> ProxyContext {
        // Each request shows that the thread is not frozen. A full channel already holds a heartbeat.
        self.heartbeat.try_send(()).ok();
        ProxyContext::default()
    }

    /// Adds no module, because `early_request_filter` adds compression only to requests that need it.
    fn init_downstream_modules(&self, _: &mut HttpModules) {}

    async fn early_request_filter(&self, session: &mut Session, ctx: &mut ProxyContext) -> Result<()> {
        ctx.reply = self.gateway.route_request(session, ctx).await.err();
        if ctx.changes.compress {
            session.downstream_modules_ctx = self.compression_modules.build_ctx();
            if let Some(compression) = session.downstream_modules_ctx.get_mut::<Compression>() {
                compression.tracker = ctx.tracker.clone();
            }
        }
        Ok(())
    }

    async fn request_filter(&self, session: &mut Session, ctx: &mut ProxyContext) -> Result<bool> {
        let Some(reply) = ctx.reply.take() else {
            return Ok(false);
        };
        response::write(session, reply, ctx).await?;
        Ok(true)
    }

    async fn upstream_peer(&self, session: &mut Session, ctx: &mut ProxyContext) -> Result<Box<HttpPeer>> {
        let state = self.gateway.state.load();
        let no_task = || Error::new(ErrorType::HTTPStatus(503));
        let target = ctx.target(&state.table).ok_or_else(no_task)?;
        let headers = &session.req_header().headers;
        let (active, address) = state
            .tasks
            .choose(target, headers, &ctx.tried)
            .ok_or_else(no_task)?;
        let peer = active.peer(
            address,
            target.scheme,
            session.is_upgrade_req(),
            self.gateway.limits.has_memory_limit,
        );
        ctx.upstream = Some((active, address));
        // A retry sends the body again from the start.
        ctx.received = 0;
        ctx.sent = None;
        Ok(peer)
    }

    fn fail_to_connect(
        &self,
        _: &mut Session,
        peer: &HttpPeer,
        ctx: &mut ProxyContext,
        mut error: BError,
    ) -> BError {
        if let Some((active, _)) = ctx.upstream.take() {
            if self.gateway.state.load().tasks.start_cooldown(&active.task) {
                let reason = error.etype().as_str();
                warn!(task = active.task.id, %peer, reason, "the task takes no connection");
            }
            if let Some(router) = &ctx.router {
                self.gateway.reachability.suspect(router);
            }
            ctx.tried.push(active.task.clone());
        }
        // No part of the request was sent, so it is safe to retry.
        error.set_retry(self.can_retry(ctx));
        error
    }

    /// Avoids sending a non-idempotent request on a connection that the task has already closed. Idempotent
    /// requests can simply be retried.
    async fn connected_to_upstream(
        &self,
        session: &mut Session,
        is_reused: bool,
        _: &HttpPeer,
        _: RawFd,
        digest: Option<&Digest>,
        ctx: &mut ProxyContext,
    ) -> Result<()> {
        if !is_reused || session.req_header().method.is_idempotent() {
            return Ok(());
        }
        ctx.sent = digest.and_then(SentRequest::new);
        if ctx.sent.as_ref().is_none_or(SentRequest::was_open) {
            return Ok(());
        }
        let mut error = Error::new_up(ErrorType::ConnectionClosed);
        error.set_retry(true);
        Err(error)
    }

    fn error_while_proxy(
        &self,
        _: &HttpPeer,
        session: &mut Session,
        mut error: BError,
        ctx: &mut ProxyContext,
        is_reused: bool,
    ) -> BError {
        let is_broken = error.esource() == &ErrorSource::Upstream
            && !matches!(error.etype(), ErrorType::ReadTimedout | ErrorType::WriteTimedout);
        if is_broken
            && !is_reused
            && !has_responded(session)
            && let Some(router) = &ctx.router
        {
            self.gateway.reachability.suspect(router);
        }
        // The request is known to be unprocessed if the task says so (HTTP/2), or if the TCP counters show
        // that the request never arrived.
        let is_unprocessed = error.retry == RetryType::Decided(true)
            || ctx.sent.take().is_some_and(|sent| sent.is_undelivered());
        let may_repeat = is_unprocessed || session.req_header().method.is_idempotent();
        let is_buffered = !session.as_downstream().retry_buffer_truncated();
        if has_responded(session) || !is_broken || !may_repeat || !is_buffered {
            error.set_retry(false);
            return error;
        }
        // Avoid the task in the retry only if a new connection to it broke. If a reused connection broke, the
        // task may just have closed it for being idle, and may get the request again.
        if !is_reused && let Some((active, _)) = ctx.upstream.take() {
            ctx.tried.push(active.task.clone());
        }
        error.set_retry(is_reused || self.can_retry(ctx));
        error
    }

    async fn upstream_request_filter(
        &self,
        session: &mut Session,
        request: &mut RequestHeader,
        ctx: &mut ProxyContext,
    ) -> Result<()> {
        let own_host = match (&ctx.upstream, &ctx.router) {
            (Some((_, address)), Some(router)) if !router.target.passes_host => {
                let host = HeaderValue::try_from(address.to_string());
                Some(host.or_err(ErrorType::InternalError, "the address of a task")?)
            }
            _ => None,
        };
        let is_http2 = request.version == Version::HTTP_2;
        forwarding_headers::edit_headers(request, |headers| {
            if !is_http2 {
                forwarding_headers::restore_upgrade(session.req_header(), headers);
            }
            if let Some(connection) = &ctx.connection {
                let origin = Origin {
                    peer: &connection.peer_name,
                    is_tls: ctx.is_tls,
                    server: &self.gateway.name,
                };
                forwarding_headers::set_forwarding_headers(headers, &origin);
            }
            if let Some(host) = own_host {
                headers.insert(HOST, host);
            }
            request::apply(&ctx.changes.headers, headers);
        });
        if let Some(path) = &ctx.changes.path_and_query {
            request.set_raw_path(path.as_str().as_bytes())?;
        }
        // pingora does not forward "100 Continue" from an HTTP/2 task, so send it here. Otherwise the client
        // would keep waiting.
        if is_http2 && request.remove_header(&EXPECT).is_some() {
            session.as_downstream_mut().write_continue_response().await?;
        }
        Ok(())
    }

    async fn request_body_filter(
        &self,
        session: &mut Session,
        body: &mut Option<Bytes>,
        is_end: bool,
        ctx: &mut ProxyContext,
    ) -> Result<()> {
        let size = body.as_ref().map_or(0, Bytes::len);
        ctx.received += size as u64;
        if let Some(upload) = &ctx.upload {
            upload.add(size);
        }
        if ctx.changes.max_body.is_some_and(|max| ctx.received > max) {
            return Err(Error::new(ErrorType::HTTPStatus(413)));
        }
        ctx.track(body);
        if is_end && !session.was_upgraded() {
            ctx.expect(Phase::Response);
        }
        Ok(())
    }

    async fn upstream_response_filter(
        &self,
        session: &mut Session,
        response: &mut ResponseHeader,
        ctx: &mut ProxyContext,
    ) -> Result<()> {
        if let Some(tracker) = &ctx.tracker {
            tracker.expect_body(response::size(response));
        }
        if response.status == StatusCode::SWITCHING_PROTOCOLS {
            ctx.expect(Phase::Streaming);
            // A WebSocket may be idle for a long time.
            session.as_downstream_mut().set_read_timeout(None);
        }
        if response.status.is_informational() {
            return Ok(());
        }
        if let Some(upload) = &ctx.upload {
            upload.end();
        }
        if ctx.changes.max_response_body.is_some()
            && session.req_header().method != Method::HEAD
            && let Some(size) = response::size(response)
        {
            ctx.check_response_size(size)?;
        }
        forwarding_headers::remove_response_hop_by_hop(response);
        if let Some(run) = &ctx.run {
            let changes = run.response(response.status, &response.headers);
            if let Some(page) = changes.page
                && let Some(reply) = self
                    .gateway
                    .fetch_error_page(session.req_header(), &page, response.status)
                    .await
            {
                ctx.reply = Some(run.finish_page(reply));
                return Err(Error::new(REPLACED));
            }
            response::edit(response, &changes.headers)?;
        }
        if let Some(cookie) = ctx.new_cookie() {
            response.append_header(SET_COOKIE, cookie)?;
        }
        Ok(())
    }

    fn upstream_response_body_filter(
        &self,
        _: &mut Session,
        body: &mut Option<Bytes>,
        _: bool,
        ctx: &mut ProxyContext,
    ) -> Result<Option<Duration>> {
        ctx.response_bytes += body.as_ref().map_or(0, Bytes::len) as u64;
        ctx.check_response_size(ctx.response_bytes)?;
        ctx.track(body);
        Ok(None)
    }

    async fn response_filter(
        &self,
        session: &mut Session,
        response: &mut ResponseHeader,
        _: &mut ProxyContext,
    ) -> Result<()> {
        let version = session.req_header().version;
        forwarding_headers::adapt_response(response, version);
        if version == Version::HTTP_10 && response::size(response).is_none() {
            session.set_keepalive(None);
        }
        Ok(())
    }

    async fn fail_to_proxy(
        &self,
        session: &mut Session,
        error: &Error,
        ctx: &mut ProxyContext,
    ) -> FailToProxy {
        let status = error_status(error);
        if let Some(status) = status
            && !has_responded(session)
        {
            let reply = match ctx.reply.take() {
                Some(reply) => reply,
                None => self.gateway.error_reply(session.req_header(), ctx, status).await,
            };
            session.set_keepalive(None);
            // If the write fails, the client is gone.
            response::write(session, reply, ctx).await.ok();
        }
        // The connection is not reused, because it may be in the middle of a message.
        FailToProxy {
            error_code: status.map_or(0, |status| status.as_u16()),
            can_reuse_downstream: false,
        }
    }

    async fn logging(&self, session: &mut Session, error: Option<&Error>, ctx: &mut ProxyContext) {
        if let Some(connection) = &ctx.connection
            && session.as_downstream().is_http2()
            && error.is_some_and(|error| error_status(error).is_none())
        {
            connection.count_cancelled();
        }
        let state = self.gateway.state.load();
        ctx.count(session, error, &state.table);
        if state.logs_access {
            self.gateway.log.add(ctx.log_entry(session, error));
        }
    }

    /// Keeps pingora from formatting log lines that a worker would discard anyway.
    fn suppress_error_log(&self, _: &Session, _: &ProxyContext, _: &Error) -> bool {
        true
    }

    fn suppress_proxy_warn_log(
        &self,
        _: &Session,
        _: &ProxyContext,
        _: &Error,
        _: ProxyWarnLogContext,
    ) -> bool {
        true
    }
}
