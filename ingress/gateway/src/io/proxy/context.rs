//! The gateway's state for one request.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http::header::{HOST, USER_AGENT};
use jiff::Timestamp;
use pingora_core::{Error, ErrorSource, ErrorType, Result};
use pingora_proxy::Session;
use skep_routing::middleware_chain::ChainRun;
use skep_routing::request::{Reply, RequestChanges};
use skep_routing::table::{Router, Table, Target};
use tokio::time::Instant;

use crate::core::deny_list;
use crate::io::access_log::Entry;
use crate::io::body_tracker::BodyTracker;
use crate::io::connection::{ConnectionState, Phase};
use crate::io::limits::RequestPermit;
use crate::io::task_selection::{ActiveRequest, Task};
use crate::io::upload_timeout::Upload;
use crate::io::upstream_connections::SentRequest;

/// The status of a request whose client disconnected before the response.
const CLIENT_CLOSED: u16 = 499;
/// A request counts as unanswered only if its client waited this long. Browsers cancel many requests early.
const MIN_UNANSWERED_WAIT: Duration = Duration::from_millis(500);

pub struct ProxyContext {
    pub start: Instant,
    pub connection: Option<Arc<ConnectionState>>,
    pub tracker: Option<Arc<BodyTracker>>,
    /// Counts an HTTP/2 request against its client's limit.
    pub permit: Option<RequestPermit>,
    /// The client's address, according to trusted proxies if there are any.
    pub client: Option<IpAddr>,
    /// Whether the request was refused because its client is in the deny list.
    pub is_banned: bool,
    /// Whether the client used TLS, either to the gateway or to a trusted proxy.
    pub is_tls: bool,
    pub router: Option<Arc<Router>>,
    pub run: Option<ChainRun>,
    pub changes: RequestChanges,
    /// The gateway's own response, if it responds instead of a task.
    pub reply: Option<Reply>,
    /// The task that is currently handling the request, and its address.
    pub upstream: Option<(ActiveRequest, SocketAddr)>,
    /// Tracks the delivery of a non-idempotent request on a reused connection. `None` for other requests.
    pub sent: Option<SentRequest>,
    /// The tasks that did not accept the request.
    pub tried: Vec<Arc<Task>>,
    /// The number of request body bytes received so far.
    pub received: u64,
    /// The number of response body bytes so far, which is checked against the size limit.
    pub response_bytes: u64,
    /// Watches the body of an HTTP/2 request.
    pub upload: Option<Upload>,
    is_counted: bool,
}

impl Default for ProxyContext {
    fn default() -> ProxyContext {
        ProxyContext {
            start: Instant::now(),
            connection: None,
            tracker: None,
            permit: None,
            client: None,
            is_banned: false,
            is_tls: false,
            router: None,
            run: None,
            changes: RequestChanges::default(),
            reply: None,
            upstream: None,
            sent: None,
            tried: Vec::new(),
            received: 0,
            response_bytes: 0,
            upload: None,
            is_counted: false,
        }
    }
}

impl ProxyContext {
    /// Returns the target (the set of tasks) that the request is sent to. After a task has failed, the target
    /// is looked up again in `table`, because that task may have been replaced.
    pub fn target<'a>(&'a self, table: &'a Table) -> Option<&'a Arc<Target>> {
        let router = self.router.as_ref()?;
        match self.tried.is_empty() {
            true => Some(&router.target),
            false => Some(&table.current_router(router).unwrap_or(router).target),
        }
    }

    /// Checks the size of a response body.
    ///
    /// # Errors
    ///
    /// A body of this size exceeds the router's limit for responses.
    pub fn check_response_size(&self, size: u64) -> Result<()> {
        match self.changes.max_response_body {
            Some(max) if size > max => Err(Error::new(ErrorType::HTTPStatus(500))),
            _ => Ok(()),
        }
    }

    /// Tracks a body chunk until it has been sent.
    pub fn track(&self, body: &mut Option<Bytes>) {
        if let Some(tracker) = &self.tracker {
            *body = body.take().map(|chunk| tracker.track(chunk));
        }
    }

    /// Records on the connection what the client should send next.
    pub fn expect(&self, phase: Phase) {
        if let Some(upload) = &self.upload {
            upload.end();
        }
        // Only HTTP/1 requests change the phase of their connection. They are the requests without a permit.
        if let Some(connection) = &self.connection
            && self.permit.is_none()
        {
            connection.set_phase(phase);
        }
    }

    /// Returns the `Set-Cookie` value that pins the client to its task, if the client needs a new sticky
    /// cookie.
    pub fn new_cookie(&self) -> Option<String> {
        let (active, _) = self.upstream.as_ref().filter(|(active, _)| active.needs_cookie)?;
        let sticky = self.router.as_ref()?.target.sticky.as_ref()?;
        let cookie = &active.task.cookie;
        Some(format!("{}={cookie}{}", sticky.name, sticky.attributes))
    }

    /// Adds the request to its router's counters.
    pub fn count(&mut self, session: &Session, error: Option<&Error>, table: &Table) {
        self.is_counted = true;
        let router = self.router.as_ref();
        let meter = router.map_or(&table.meters.unmatched, |router| &router.meter);
        let banned = self
            .is_banned
            .then(|| table.meters.get_or_create(deny_list::ROUTER, ""));
        let meter = banned.as_deref().unwrap_or(meter);
        let client = session.as_downstream();
        let received = client.body_bytes_read();
        let sent = client.body_bytes_sent();
        let (status, duration) = (status(session, error), self.start.elapsed());
        meter.add(status, duration, received as u64, sent as u64);
        if status == CLIENT_CLOSED && self.upstream.is_some() && duration >= MIN_UNANSWERED_WAIT {
            meter.add_unanswered();
        }
    }

    /// Builds the request's access log entry.
    pub fn log_entry<'a>(&'a self, session: &'a Session, error: Option<&Error>) -> Entry<'a> {
        let request = session.req_header();
        let text = |name| request.headers.get(name).and_then(|value| value.to_str().ok());
        let now = Timestamp::now();
        let duration = self.start.elapsed();
        Entry {
            time: now.checked_sub(duration).unwrap_or(now).to_string(),
            client: self.client,
            method: request.method.as_str(),
            host: text(HOST).unwrap_or_default(),
            path: request.uri.path_and_query().map_or("", |path| path.as_str()),
            status: status(session, error),
            bytes: session.as_downstream().body_bytes_sent(),
            duration: duration.as_secs_f64() * 1000.0,
            router: self.router.as_ref().map(|router| router.name.as_str()),
            service: self.router.as_ref().map(|router| router.target.service.as_str()),
            task: self.upstream.as_ref().map(|(active, _)| active.task.id.as_str()),
            tls: self.connection.as_ref().and_then(|connection| connection.tls),
            user_agent: text(USER_AGENT),
            dropped: 0,
        }
    }
}

/// Counts a request that the gateway aborted, because memory ran out, its upload stalled, or its client was
/// banned.
impl Drop for ProxyContext {
    fn drop(&mut self) {
        if let Some(tracker) = &self.tracker {
            tracker.account.set_forwarded_for(None);
        }
        if let Some(router) = &self.router
            && !self.is_counted
        {
            let is_evicted = self
                .tracker
                .as_ref()
                .is_some_and(|tracker| tracker.account.is_evicted());
            let status = if is_evicted { 503 } else { 408 };
            router
                .meter
                .add(status, self.start.elapsed(), self.received, self.response_bytes);
        }
    }
}

/// Returns the status that the client got or would have got, or 499 if the client disconnected before the
/// response.
fn status(session: &Session, error: Option<&Error>) -> u16 {
    let written = session.response_written().map(|response| response.status);
    let written =
        written.filter(|status| !status.is_informational() || *status == StatusCode::SWITCHING_PROTOCOLS);
    let status = written.or_else(|| error.and_then(error_status));
    status.map_or(CLIENT_CLOSED, |status| status.as_u16())
}

/// Maps an error to a response status, as in Traefik's `pkg/proxy/httputil/proxy.go`. Returns `None` if the
/// client has disconnected.
pub fn error_status(error: &Error) -> Option<StatusCode> {
    use ErrorType::*;
    let is_timeout = matches!(
        error.etype(),
        ConnectTimedout | TLSHandshakeTimedout | ReadTimedout | WriteTimedout
    );
    let status = match (error.etype(), error.esource()) {
        (HTTPStatus(status), _) => StatusCode::from_u16(*status).ok()?,
        (InvalidHTTPHeader, ErrorSource::Downstream) => StatusCode::BAD_REQUEST,
        (ReadTimedout, ErrorSource::Downstream) => StatusCode::REQUEST_TIMEOUT,
        (_, ErrorSource::Downstream) => return None,
        (_, ErrorSource::Upstream) if is_timeout => StatusCode::GATEWAY_TIMEOUT,
        (_, ErrorSource::Upstream) => StatusCode::BAD_GATEWAY,
        (_, ErrorSource::Internal | ErrorSource::Unset) => StatusCode::INTERNAL_SERVER_ERROR,
    };
    Some(status)
}
