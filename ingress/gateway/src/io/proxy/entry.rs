//! Checks the head of a request, finds its router, and runs the router's middlewares.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use http::header::{HeaderValue, LOCATION, RETRY_AFTER};
use http::uri::PathAndQuery;
use http::{Method, StatusCode};
use pingora_http::RequestHeader;
use pingora_proxy::Session;

use super::answer::plain;
use super::call::Call;
use crate::core::chain::{Run, Step};
use crate::core::request::{Reply, Request};
use crate::core::table::{Router, Way};
use crate::core::{forwarding, framing};
use crate::io::connection::{Link, Phase};
use crate::io::limits::HEADERS;
use crate::io::state::Gateway;
use crate::io::transit::Transit;

const PROOFS: &str = "/.well-known/acme-challenge/";

impl Gateway {
    /// Determines the request's router, and the changes to apply to the request.
    ///
    /// # Errors
    ///
    /// The request must not be forwarded. The error is the response for the client.
    pub(super) async fn enter(&self, session: &mut Session, call: &mut Call) -> Result<(), Reply> {
        self.receive(session, call)?;
        let router = self.find(session.req_header(), call)?;
        self.pass(session.req_header(), call, router).await
    }

    /// Validates the request head, and normalizes it for middlewares and tasks.
    fn receive(&self, session: &mut Session, call: &mut Call) -> Result<(), Reply> {
        let downstream = session.as_downstream_mut();
        let link = Link::of(downstream.digest()).cloned();
        let link = link.ok_or_else(|| plain(StatusCode::INTERNAL_SERVER_ERROR))?;
        call.link = Some(link.clone());
        let size = if downstream.is_body_done() {
            Some(0)
        } else {
            framing::size(&downstream.req_header().headers)
        };
        // Take the extensions out, because pingora would clone them with the head.
        let mut extensions = std::mem::take(downstream.req_header_mut().extensions_mut());
        let transit = extensions.remove::<Arc<Transit>>();
        call.transit
            .insert(transit.unwrap_or_else(|| link.transit.clone()))
            .begin(size);
        if downstream.is_http2() {
            let turn = link.ticket.turn();
            call.turn = Some(turn.ok_or_else(|| plain(StatusCode::TOO_MANY_REQUESTS))?);
            downstream.set_write_timeout(Some(link.ticket.times().stall));
            call.upload = extensions.remove();
        } else {
            downstream.set_read_timeout(Some(link.ticket.times().stall));
            link.enter(if downstream.is_body_done() {
                Phase::Answer
            } else {
                Phase::Body
            });
        }
        let fault = framing::fault(downstream.req_header(), || downstream.to_h1_raw());
        let fault = fault.map_or_else(|| framing::normalize(downstream.req_header_mut()), Err);
        if fault.is_err() {
            // Close the connection, because it is unclear where the next request begins.
            downstream.set_keepalive(None);
            return Err(plain(StatusCode::BAD_REQUEST));
        }
        let trusted = &self.state.load().trusted;
        let is_trusted = trusted.contains(link.peer);
        let head = downstream.req_header_mut();
        forwarding::change(head, |headers| {
            forwarding::end_hop(headers);
            forwarding::join_cookies(headers);
            forwarding::remove_claims(headers, is_trusted);
        });
        if head.headers.len() > HEADERS {
            return Err(plain(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE));
        }
        let client = forwarding::client(&head.headers, link.peer, |hop| trusted.contains(hop));
        call.client = Some(client);
        call.is_tls = link.tls.is_some() || is_trusted && forwarding::claims_https(&head.headers);
        Ok(())
    }

    fn find(&self, head: &RequestHeader, call: &mut Call) -> Result<Arc<Router>, Reply> {
        let state = self.state.load();
        let host = framing::host(&head.headers);
        let request = request(head, &host, call);
        if !request.is_tls
            && let Some(token) = request.path_and_query.path().strip_prefix(PROOFS)
            && let Some(proof) = state.proofs.get(token)
        {
            return Err(Reply {
                status: StatusCode::OK,
                headers: Vec::new(),
                body: proof.clone().into(),
            });
        }
        match state.table.find(&request) {
            Way::Router(router) => {
                // The access log names the router even if it is closed.
                call.router = Some(router.clone());
                match router.closed {
                    Some(_) => Err(plain(StatusCode::SERVICE_UNAVAILABLE)),
                    None => Ok(router.clone()),
                }
            }
            Way::ToHttps(uri) => {
                let is_plain = matches!(*request.method, Method::GET | Method::HEAD);
                let mut reply = plain(match is_plain {
                    // A port other than 443 is only used for testing, so browsers must not cache the redirect.
                    _ if uri.port().is_some() => StatusCode::TEMPORARY_REDIRECT,
                    true => StatusCode::MOVED_PERMANENTLY,
                    // After 308, a client repeats the method and the body.
                    false => StatusCode::PERMANENT_REDIRECT,
                });
                let location = HeaderValue::from_str(&uri.to_string());
                reply
                    .headers
                    .extend(location.map(|location| (LOCATION, location)));
                Err(reply)
            }
            Way::Nowhere => Err(plain(StatusCode::NOT_FOUND)),
        }
    }

    /// Runs the middlewares of a router.
    async fn pass(&self, head: &RequestHeader, call: &mut Call, router: Arc<Router>) -> Result<(), Reply> {
        let host = framing::host(&head.headers);
        let mut run = router.chain.start();
        call.changes = loop {
            let request = request(head, &host, call);
            let step = match router.chain.is_slow(&request) {
                true => Box::pin(self.check_password(&router, &mut run, head, call)).await,
                false => run.next(&request, self.began.elapsed()),
            };
            match step {
                Step::Forward(changes) => break changes,
                Step::Reply(reply) => return Err(reply),
                Step::Ask(question) => run.answered(self.asker.ask(question).await),
            }
        };
        let size = framing::size(&head.headers);
        let is_large = call
            .changes
            .max_body
            .zip(size)
            .is_some_and(|(max, size)| size > max);
        let has_task = !router.target.backends.is_empty();
        call.run = Some(run);
        match (has_task, is_large) {
            (false, _) => Err(plain(StatusCode::SERVICE_UNAVAILABLE)),
            (true, true) => Err(plain(StatusCode::PAYLOAD_TOO_LARGE)),
            (true, false) => Ok(()),
        }
    }

    /// Runs [`Run::next`] on a blocking thread. Checking a password takes many milliseconds, and this thread serves other clients too.
    async fn check_password(
        &self,
        router: &Router,
        run: &mut Run,
        head: &RequestHeader,
        call: &Call,
    ) -> Step {
        let passwords = &self.passwords;
        let host = framing::host(&head.headers);
        let asked = request(head, &host, call);
        let Some(first) = passwords.line_up(call.client.unwrap_or(asked.client)).await else {
            let reply = plain(StatusCode::TOO_MANY_REQUESTS);
            return Step::Reply(reply.with_header(RETRY_AFTER, HeaderValue::from_static("10")));
        };
        // Check again after the wait. A browser sends many requests with the same password, and an earlier one may have verified it by now.
        if !router.chain.is_slow(&asked) {
            return run.next(&asked, self.began.elapsed());
        }
        let check = passwords.begin(first).await;
        let (head, mut moved, now) = (head.clone(), std::mem::take(run), self.began.elapsed());
        let mut copy = Call::default();
        (copy.link, copy.is_tls) = (call.link.clone(), call.is_tls);
        // The thread owns `check`, because it keeps running even if the request is dropped.
        let done = tokio::task::spawn_blocking(move || {
            let host = framing::host(&head.headers);
            let step = moved.next(&request(&head, &host, &copy), now);
            (moved, step, check)
        });
        // A panic in a middleware must not let the request pass.
        let Ok((moved, step, check)) = done.await else {
            return Step::Reply(plain(StatusCode::INTERNAL_SERVER_ERROR));
        };
        *run = moved;
        if matches!(&step, Step::Reply(reply) if reply.status == StatusCode::UNAUTHORIZED) {
            passwords.refuse(check);
        }
        step
    }
}

fn request<'a>(head: &'a RequestHeader, host: &'a str, call: &Call) -> Request<'a> {
    static ROOT: PathAndQuery = PathAndQuery::from_static("/");
    let peer = call.link.as_ref().map(|link| link.peer);
    Request {
        method: &head.method,
        host,
        path_and_query: head.uri.path_and_query().unwrap_or(&ROOT),
        headers: &head.headers,
        client: peer.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
        is_tls: call.is_tls,
    }
}
