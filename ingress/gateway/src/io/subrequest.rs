//! Sends the gateway's own requests to authentication services (`forwardauth`) and to services that provide
//! error pages (`errors`). Connections are reused.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::BytesMut;
use http::Uri;
use http::header::{CONTENT_LENGTH, HOST};
use http::uri::Scheme;
use parking_lot::Mutex;
use pingora_core::connectors::http::Connector;
use pingora_core::protocols::http::client::HttpSession;
use pingora_core::upstreams::peer::HttpPeer;
use pingora_http::RequestHeader;
use rand::seq::IndexedRandom;
use skep_common::chain;
use skep_routing::request::{Subrequest, Subresponse};
use tokio::time::Instant;
use tracing::warn;

/// The total timeout for a subrequest, including DNS and the response body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a response body, in bytes.
const MAX_RESPONSE_SIZE: usize = 1 << 20;
/// How long a resolved name is cached.
const DNS_CACHE_TTL: Duration = Duration::from_secs(2);
/// How long an idle connection is kept. Servers often close idle connections after 5 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// The minimum time between two warnings in the log.
const WARN_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct SubrequestClient {
    /// The connector is created on first use, because creating it reads the system's root certificates.
    connector: OnceLock<Connector>,
    dns_cache: Mutex<HashMap<String, (Instant, SocketAddr)>>,
    last_warning: Mutex<Option<Instant>>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("subrequest has no server address")]
    InvalidAddress,
    #[error("resolving the server's name failed")]
    Resolve(#[source] std::io::Error),
    #[error("subrequest failed")]
    Failed(#[source] Box<pingora_core::Error>),
    #[error("subrequest timed out after {} s", REQUEST_TIMEOUT.as_secs())]
    Timeout,
    #[error("the response to the subrequest is larger than 1 MiB")]
    ResponseTooLarge,
}

impl SubrequestClient {
    /// Sends a subrequest. Returns `None`, and logs the reason, if it fails or takes more than 10 s.
    pub async fn send(&self, request: Subrequest) -> Option<Subresponse> {
        self.with_timeout(Box::pin(self.resolve_and_send(&request)), &request)
            .await
    }

    /// Sends a subrequest to a known address, without TLS.
    pub async fn send_to(&self, address: SocketAddr, request: &Subrequest) -> Option<Subresponse> {
        let peer = HttpPeer::new(address, false, String::new());
        self.with_timeout(Box::pin(self.exchange(peer, request)), request)
            .await
    }

    /// Runs a subrequest with a timeout. Its future is boxed so that it does not enlarge the future of every
    /// request, since few requests need a subrequest.
    async fn with_timeout(
        &self,
        future: Pin<Box<impl Future<Output = Result<Subresponse, Error>>>>,
        request: &Subrequest,
    ) -> Option<Subresponse> {
        let response = tokio::time::timeout(REQUEST_TIMEOUT, future)
            .await
            .unwrap_or(Err(Error::Timeout));
        response
            .inspect_err(|error| self.log_failure(&request.uri, error))
            .ok()
    }

    /// Logs an error at most once per [`WARN_INTERVAL`], because all requests of a router may fail for the
    /// same reason.
    fn log_failure(&self, uri: &Uri, error: &Error) {
        let mut last = self.last_warning.lock();
        if last.is_none_or(|last| last.elapsed() > WARN_INTERVAL) {
            *last = Some(Instant::now());
            warn!("no response from {uri}: {}", chain(error));
        }
    }

    async fn resolve_and_send(&self, request: &Subrequest) -> Result<Subresponse, Error> {
        let authority = request.uri.authority().ok_or(Error::InvalidAddress)?;
        let is_tls = request.uri.scheme() == Some(&Scheme::HTTPS);
        let port = authority.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        let address = match &request.host {
            Some(resolved) => {
                let address = resolved.addresses.choose(&mut rand::rng());
                SocketAddr::new(*address.ok_or(Error::InvalidAddress)?, port)
            }
            None => self.resolve(&host, port).await?,
        };
        self.exchange(HttpPeer::new(address, is_tls, host), request).await
    }

    async fn exchange(&self, mut peer: HttpPeer, request: &Subrequest) -> Result<Subresponse, Error> {
        peer.options.idle_timeout = Some(IDLE_TIMEOUT);
        let connector = self.connector.get_or_init(|| Connector::new(None));
        loop {
            let (mut session, is_reused) = connector.get_http_session(&peer).await.map_err(Error::Failed)?;
            match exchange(&mut session, request).await.map_err(Error::Failed) {
                Ok(Some(response)) => {
                    connector
                        .release_http_session(session, &peer, Some(IDLE_TIMEOUT))
                        .await;
                    return Ok(response);
                }
                Ok(None) => return Err(Error::ResponseTooLarge),
                // The server had closed the reused connection before the request arrived, so retry.
                Err(_) if is_reused => {}
                Err(error) => return Err(error),
            }
        }
    }

    async fn resolve(&self, host: &str, port: u16) -> Result<SocketAddr, Error> {
        if let Ok(address) = host.parse() {
            return Ok(SocketAddr::new(address, port));
        }
        let name = format!("{host}:{port}");
        let cached = self.dns_cache.lock().get(&name).copied();
        if let Some((_, address)) = cached.filter(|(since, _)| since.elapsed() < DNS_CACHE_TTL) {
            return Ok(address);
        }
        let found = tokio::net::lookup_host((host, port))
            .await
            .map_err(Error::Resolve)?
            .next();
        let address = found.ok_or(Error::InvalidAddress)?;
        self.dns_cache.lock().insert(name, (Instant::now(), address));
        Ok(address)
    }
}

/// Sends a subrequest on `session`, and reads the response. Returns `None` if the response is too large.
async fn exchange(
    session: &mut HttpSession,
    subrequest: &Subrequest,
) -> pingora_core::Result<Option<Subresponse>> {
    let path = subrequest.uri.path_and_query().map_or("/", |path| path.as_str());
    let size = subrequest.headers.len() + 2;
    let mut request = RequestHeader::build(subrequest.method.clone(), path.as_bytes(), Some(size))?;
    for (header, value) in &subrequest.headers {
        request.append_header(header, value)?;
    }
    // A subrequest has no body, even if the client's request has one.
    request.remove_header(&CONTENT_LENGTH);
    if !subrequest.headers.contains_key(HOST) {
        request.insert_header(HOST, subrequest.uri.authority().map_or("", |name| name.as_str()))?;
    }
    session.write_request_header(Box::new(request)).await?;
    session.finish_request_body().await?;
    let head = loop {
        session.read_response_header().await?;
        let head = session.response_header();
        if let Some(head) = head.filter(|head| !head.status.is_informational()) {
            break head.clone();
        }
    };
    let mut body = BytesMut::new();
    while let Some(chunk) = session.read_response_body().await? {
        body.extend_from_slice(&chunk);
        if body.len() > MAX_RESPONSE_SIZE {
            return Ok(None);
        }
    }
    Ok(Some(Subresponse {
        status: head.status,
        headers: head.headers.clone(),
        body: body.freeze(),
    }))
}
