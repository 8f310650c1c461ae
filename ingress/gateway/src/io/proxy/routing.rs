//! Checks the head of a request, finds its router, and runs the router's middlewares.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use http::header::{HeaderValue, LOCATION, RETRY_AFTER};
use http::uri::PathAndQuery;
use http::{Method, StatusCode};
use pingora_http::RequestHeader;
use pingora_proxy::Session;
use skep_routing::middleware_chain::{ChainRun, Step};
use skep_routing::request::{Reply, Request};
use skep_routing::table::{RouteDecision, Router};

use super::context::ProxyContext;
use super::response::plain;
use crate::core::{forwarding_headers, request_validation};
use crate::io::body_tracker::BodyTracker;
use crate::io::connection::{ConnectionState, Phase};
use crate::io::limits::MAX_HEADERS;
use crate::io::worker_state::Gateway;

const ACME_CHALLENGE_PREFIX: &str = "/.well-known/acme-challenge/";

impl Gateway {
    /// Determines the request's router, and the changes to apply to the request.
    ///
    /// # Errors
    ///
    /// The request must not be forwarded. The error is the response for the client.
    pub(super) async fn route_request(
        &self,
        session: &mut Session,
        ctx: &mut ProxyContext,
    ) -> Result<(), Reply> {
        self.normalize_request(session, ctx)?;
        let router = self.find_router(session.req_header(), ctx)?;
        self.run_middlewares(session.req_header(), ctx, router).await
    }

    /// Validates the request head, and normalizes it for middlewares and tasks.
    fn normalize_request(&self, session: &mut Session, ctx: &mut ProxyContext) -> Result<(), Reply> {
        let downstream = session.as_downstream_mut();
        let connection = ConnectionState::from_digest(downstream.digest()).cloned();
        let connection = connection.ok_or_else(|| plain(StatusCode::INTERNAL_SERVER_ERROR))?;
        ctx.connection = Some(connection.clone());
        let size = if downstream.is_body_done() {
            Some(0)
        } else {
            request_validation::content_length(&downstream.req_header().headers)
        };
        // Take the extensions out of the request head, because pingora would clone them along with the head.
        let mut extensions = std::mem::take(downstream.req_header_mut().extensions_mut());
        let tracker = extensions.remove::<Arc<BodyTracker>>();
        ctx.tracker
            .insert(tracker.unwrap_or_else(|| connection.tracker.clone()))
            .begin_request(size);
        if downstream.is_http2() {
            let permit = connection.permit.admit_request();
            ctx.permit = Some(permit.ok_or_else(|| plain(StatusCode::TOO_MANY_REQUESTS))?);
            downstream.set_write_timeout(Some(connection.permit.timeouts().stall));
            ctx.upload = extensions.remove();
        } else {
            downstream.set_read_timeout(Some(connection.permit.timeouts().stall));
            connection.set_phase(if downstream.is_body_done() {
                Phase::Response
            } else {
                Phase::Body
            });
        }
        let rejection =
            request_validation::rejection_reason(downstream.req_header(), || downstream.to_h1_raw());
        if rejection.is_some() || request_validation::normalize(downstream.req_header_mut()).is_err() {
            // Close the connection, because it is unclear where the next request begins.
            downstream.set_keepalive(None);
            return Err(plain(StatusCode::BAD_REQUEST));
        }
        let state = self.state.load();
        let trusted = &state.table.settings().trusted;
        let is_trusted = trusted.contains(connection.peer);
        let head = downstream.req_header_mut();
        forwarding_headers::edit_headers(head, |headers| {
            forwarding_headers::remove_hop_by_hop(headers);
            forwarding_headers::join_cookies(headers);
            forwarding_headers::remove_untrusted_headers(headers, is_trusted);
        });
        if head.headers.len() > MAX_HEADERS {
            return Err(plain(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE));
        }
        let client =
            forwarding_headers::client_address(&head.headers, connection.peer, |hop| trusted.contains(hop));
        ctx.client = Some(client);
        ctx.is_tls =
            connection.tls.is_some() || is_trusted && forwarding_headers::claims_https(&head.headers);
        if is_trusted || connection.is_proxied {
            self.check_ban(ctx, client)?;
        }
        Ok(())
    }

    /// Refuses a forwarded request if its client is banned.
    fn check_ban(&self, ctx: &mut ProxyContext, client: IpAddr) -> Result<(), Reply> {
        // Hold the lock until the client is recorded in the request's memory account. A new ban then either
        // refuses the request here, or finds that account and evicts it.
        let deny_list = self.deny_list.read();
        if deny_list.is_banned(client) {
            ctx.is_banned = true;
            return Err(plain(StatusCode::FORBIDDEN));
        }
        if let Some(tracker) = &ctx.tracker {
            tracker.account.set_forwarded_for(Some(client));
        }
        Ok(())
    }

    fn find_router(&self, head: &RequestHeader, ctx: &mut ProxyContext) -> Result<Arc<Router>, Reply> {
        let state = self.state.load();
        let host = request_validation::host(&head.headers);
        let request = request(head, &host, ctx);
        // A proxy in front may use HTTPS for the challenge, or redirect the ACME server to it.
        if let Some(token) = request.path_and_query.path().strip_prefix(ACME_CHALLENGE_PREFIX)
            && let Some(authorization) = state.challenges.get(token)
        {
            return Err(Reply {
                status: StatusCode::OK,
                headers: Vec::new(),
                body: authorization.clone().into(),
            });
        }
        match state.table.find(&request) {
            RouteDecision::Router(router) => {
                // Record the router first, so that the access log names it even if it responds with 503.
                ctx.router = Some(router.clone());
                match router.closed {
                    Some(_) => Err(plain(StatusCode::SERVICE_UNAVAILABLE)),
                    None => Ok(router.clone()),
                }
            }
            RouteDecision::RedirectToHttps(uri) => {
                let is_get_or_head = matches!(*request.method, Method::GET | Method::HEAD);
                let mut reply = plain(match is_get_or_head {
                    // An HTTPS port other than 443 is only used for testing, so send a temporary redirect,
                    // which browsers do not cache.
                    _ if uri.port().is_some() => StatusCode::TEMPORARY_REDIRECT,
                    true => StatusCode::MOVED_PERMANENTLY,
                    // Unlike 301, 308 makes the client repeat the request with the same method and body.
                    false => StatusCode::PERMANENT_REDIRECT,
                });
                let location = HeaderValue::from_bytes(uri.to_string().as_bytes());
                reply
                    .headers
                    .extend(location.map(|location| (LOCATION, location)));
                Err(reply)
            }
            RouteDecision::NotFound => Err(plain(StatusCode::NOT_FOUND)),
        }
    }

    /// Runs the middlewares of a router.
    async fn run_middlewares(
        &self,
        head: &RequestHeader,
        ctx: &mut ProxyContext,
        router: Arc<Router>,
    ) -> Result<(), Reply> {
        let host = request_validation::host(&head.headers);
        let mut run = router.chain.start();
        ctx.changes = loop {
            let request = request(head, &host, ctx);
            let step = match router.chain.is_slow(&request) {
                true => Box::pin(self.check_password(&router, &mut run, head, ctx)).await,
                false => run.next(&request, self.started_at.elapsed()),
            };
            match step {
                Step::Forward(changes) => break changes,
                Step::Reply(reply) => return Err(reply),
                Step::Subrequest(subrequest) => {
                    let response = self.subrequests.send(subrequest).await;
                    if response.is_none() {
                        self.reachability.suspect(&router);
                    }
                    run.set_subresponse(response);
                }
            }
        };
        let size = request_validation::content_length(&head.headers);
        let refusal = match (size, ctx.changes.max_body) {
            (Some(size), Some(max)) if size > max => Some(run.finish(plain(StatusCode::PAYLOAD_TOO_LARGE))),
            _ => None,
        };
        ctx.run = Some(run);
        if router.target.backends.is_empty() {
            // Boxed, so that fetching an error page does not enlarge the future of every request.
            return Err(Box::pin(self.error_reply(head, ctx, StatusCode::SERVICE_UNAVAILABLE)).await);
        }
        refusal.map_or(Ok(()), Err)
    }

    /// Runs [`ChainRun::next`] on a blocking thread. Checking a password takes many milliseconds, and this
    /// thread serves other clients too.
    async fn check_password(
        &self,
        router: &Router,
        run: &mut ChainRun,
        head: &RequestHeader,
        ctx: &ProxyContext,
    ) -> Step {
        let passwords = &self.passwords;
        let host = request_validation::host(&head.headers);
        let incoming = request(head, &host, ctx);
        let Some(first) = passwords
            .acquire_client_permit(ctx.client.unwrap_or(incoming.client))
            .await
        else {
            let reply = plain(StatusCode::TOO_MANY_REQUESTS);
            return Step::Reply(reply.with_header(RETRY_AFTER, HeaderValue::from_static("10")));
        };
        // After the wait in the queue, test again whether the slow password check is needed. A browser sends
        // many requests with the same password, and an earlier request may have verified it by now.
        if !router.chain.is_slow(&incoming) {
            return run.next(&incoming, self.started_at.elapsed());
        }
        let check = passwords.acquire_core(first).await;
        let head = head.clone();
        let mut moved = std::mem::take(run);
        let now = self.started_at.elapsed();
        let mut copy = ProxyContext::default();
        (copy.connection, copy.is_tls) = (ctx.connection.clone(), ctx.is_tls);
        // Move the permit `check` into the blocking thread, because the thread keeps running even if the
        // request is dropped.
        let done = tokio::task::spawn_blocking(move || {
            let host = request_validation::host(&head.headers);
            let step = moved.next(&request(&head, &host, &copy), now);
            (moved, step, check)
        });
        // A panic in a middleware must not let the request pass.
        let Ok((moved, step, check)) = done.await else {
            return Step::Reply(plain(StatusCode::INTERNAL_SERVER_ERROR));
        };
        *run = moved;
        if matches!(&step, Step::Reply(reply) if reply.status == StatusCode::UNAUTHORIZED) {
            passwords.record_failure(check);
        }
        step
    }
}

fn request<'a>(head: &'a RequestHeader, host: &'a str, ctx: &ProxyContext) -> Request<'a> {
    static ROOT: PathAndQuery = PathAndQuery::from_static("/");
    let peer = ctx.connection.as_ref().map(|connection| connection.peer);
    Request {
        method: &head.method,
        host,
        path_and_query: head.uri.path_and_query().unwrap_or(&ROOT),
        headers: &head.headers,
        client: peer.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
        is_tls: ctx.is_tls,
    }
}
