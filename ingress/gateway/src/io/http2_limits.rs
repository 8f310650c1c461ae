//! Counts each HTTP/2 request against the gateway's memory budget. Also ends a request if its client stalls
//! while sending the body, because pingora has that timeout only for HTTP/1.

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

use super::body_tracker::BodyTracker;
use super::connection::ConnectionState;
use super::limits::REQUEST_MEMORY;
use super::proxy::Proxy;
use super::upload_timeout::Upload;
use crate::core::request_validation;

/// The connection-level receive window: how many body bytes a client may send in total before the tasks read
/// them.
pub const CONNECTION_WINDOW_SIZE: u32 = 2 << 20;
/// The max size of a small body, in bytes. Such a body fits into the memory that is reserved for every
/// request.
const SMALL_BODY_SIZE: u64 = 64 * 1024;

/// Wraps the proxy for HTTP/2, and adds memory accounting and the upload timeout.
pub struct Http2Proxy {
    pub proxy: Arc<HttpProxy<Proxy>>,
    pub stall_timeout: Duration,
}

impl Http2Proxy {
    async fn serve(
        &self,
        mut session: ServerSession,
        connection: &ConnectionState,
        shutdown: &ShutdownWatch,
    ) {
        let has_body = !session.is_body_done();
        let headers = &session.req_header().headers;
        let is_large =
            has_body && request_validation::content_length(headers).is_none_or(|size| size > SMALL_BODY_SIZE);
        let _window = is_large.then(|| connection.reserve_window(CONNECTION_WINDOW_SIZE.into()));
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
            () = upload.stalled(self.stall_timeout) => {}
        }
    }
}

#[async_trait]
impl HttpServerApp for Http2Proxy {
    async fn process_new_http(
        self: &Arc<Self>,
        mut session: ServerSession,
        shutdown: &ShutdownWatch,
    ) -> Option<ReusedHttpStream> {
        let connection = ConnectionState::from_digest(session.digest())?.clone();
        let tracker = BodyTracker::new(connection.permit.account.open_request_account());
        let _reservation = tracker.account.reserve(REQUEST_MEMORY);
        session.req_header_mut().extensions_mut().insert(tracker.clone());
        tracker
            .run(pin!(self.serve(session, &connection, shutdown)))
            .await;
        // The end of the response may still be in the connection's send queue. If the request is evicted
        // before that data is sent, evict the whole connection: only closing it is sure to free the memory.
        if !tracker.is_sent() {
            tokio::select! {
                biased;
                () = tracker.sent() => {}
                () = async { tracker.account.evicted().await; tokio::task::yield_now().await } => connection.permit.account.evict(),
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
