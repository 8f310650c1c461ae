//! Counts each HTTP/2 request against the gateway's memory budget. Also ends a request if its client stalls while sending the body,
//! because pingora has that timeout only for HTTP/1.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::header::CONTENT_TYPE;
use pingora_core::apps::{HttpServerApp, HttpServerOptions, ReusedHttpStream};
use pingora_core::protocols::http::ServerSession;
use pingora_core::protocols::http::v2::server::H2Options;
use pingora_core::server::ShutdownWatch;
use pingora_proxy::HttpProxy;

use super::connection::Link;
use super::limits::REQUEST;
use super::proxy::Proxy;
use super::transit::Transit;
use super::upload::Upload;
use crate::core::framing;

/// The connection-level receive window: how many body bytes a client may send in total before the tasks read them.
pub const WINDOW_OF_CONNECTION: u32 = 2 << 20;
/// A body of up to this size fits into the memory that is reserved for every request.
const SMALL: u64 = 64 * 1024;

/// Wraps the proxy for HTTP/2, and adds memory accounting and the upload timeout.
pub struct Watched {
    pub proxy: Arc<HttpProxy<Proxy>>,
    pub patience: Duration,
}

impl Watched {
    async fn serve(&self, mut session: ServerSession, link: &Link, shutdown: &ShutdownWatch) {
        let has_body = !session.is_body_done();
        let headers = &session.req_header().headers;
        let is_large = has_body && framing::size(headers).is_none_or(|size| size > SMALL);
        let _window = is_large.then(|| link.window(WINDOW_OF_CONNECTION.into()));
        // gRPC requests are exempt from the timeout, because a streaming client may be idle for a long time.
        let is_grpc = headers
            .get(CONTENT_TYPE)
            .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
        if is_grpc || !has_body {
            self.proxy.process_new_http(session, shutdown).await;
            return;
        }
        let upload = Upload::default();
        session.req_header_mut().extensions_mut().insert(upload.clone());
        tokio::select! {
            _ = self.proxy.process_new_http(session, shutdown) => {}
            // Dropping the request future notifies both the client and the task.
            () = upload.stalls(self.patience) => {}
        }
    }
}

#[async_trait]
impl HttpServerApp for Watched {
    async fn process_new_http(
        self: &Arc<Self>,
        mut session: ServerSession,
        shutdown: &ShutdownWatch,
    ) -> Option<ReusedHttpStream> {
        let link = Link::of(session.digest())?.clone();
        let transit = Transit::new(link.ticket.place.request());
        let _load = transit.place.load(REQUEST);
        session.req_header_mut().extensions_mut().insert(transit.clone());
        transit.carry(pin!(self.serve(session, &link, shutdown))).await;
        // The end of the response may still be in the connection's send queue. Only closing the connection is sure to free that memory.
        if !transit.is_sent() {
            tokio::select! {
                biased;
                () = transit.sent() => {}
                () = async { transit.place.lost().await; tokio::task::yield_now().await } => link.ticket.place.evict(),
            }
        }
        None
    }

    fn h2_options(&self) -> Option<H2Options> {
        self.proxy.h2_options()
    }

    fn server_options(&self) -> Option<&HttpServerOptions> {
        self.proxy.server_options()
    }
}
