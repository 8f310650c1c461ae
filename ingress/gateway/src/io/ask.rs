//! Sends the gateway's own requests to authentication services (`forwardauth`) and to services that provide error pages (`errors`).
//! Connections are reused.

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
use tokio::time::Instant;
use tracing::warn;

use crate::core::request::{Answer, Question};

/// The timeout for a whole subrequest.
const PATIENCE: Duration = Duration::from_secs(10);
/// The maximum size of a response body, in bytes.
const ENOUGH: usize = 1 << 20;
/// How long a resolved name is cached.
const NAME: Duration = Duration::from_secs(2);
/// How long an idle connection is kept. Servers often close idle connections after 5 s.
const REUSE: Duration = Duration::from_secs(4);
/// The minimum time between two warnings in the log.
const SILENCE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Asker {
    /// The connector is created on first use, because creating it reads the system's root certificates.
    connector: OnceLock<Connector>,
    names: Mutex<HashMap<String, (Instant, SocketAddr)>>,
    complaint: Mutex<Option<Instant>>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("it is not a server address")]
    Address,
    #[error("its name is unknown")]
    Unknown(#[source] std::io::Error),
    #[error("the exchange failed")]
    Failed(#[source] Box<pingora_core::Error>),
    #[error("it took more than 10 s")]
    Late,
    #[error("the response is larger than 1 MiB")]
    Large,
}

impl Asker {
    /// Sends a subrequest. Returns `None`, and logs the reason, if it fails or takes more than 10 s.
    pub async fn ask(&self, question: Question) -> Option<Answer> {
        self.in_time(Box::pin(self.find_and_ask(&question)), &question)
            .await
    }

    /// Sends a subrequest to a known address, without TLS.
    pub async fn ask_at(&self, address: SocketAddr, question: &Question) -> Option<Answer> {
        let peer = HttpPeer::new(address, false, String::new());
        self.in_time(Box::pin(self.exchange(peer, question)), question)
            .await
    }

    /// The future is boxed. Otherwise it would enlarge the future of every request, although few requests need a subrequest.
    async fn in_time(
        &self,
        asked: Pin<Box<impl Future<Output = Result<Answer, Error>>>>,
        question: &Question,
    ) -> Option<Answer> {
        let answer = tokio::time::timeout(PATIENCE, asked)
            .await
            .unwrap_or(Err(Error::Late));
        answer
            .inspect_err(|error| self.complain(&question.uri, error))
            .ok()
    }

    /// Logs an error at most once per [`SILENCE`], because all requests of a router may fail for the same reason.
    fn complain(&self, uri: &Uri, error: &Error) {
        let mut last = self.complaint.lock();
        if last.is_none_or(|last| last.elapsed() > SILENCE) {
            *last = Some(Instant::now());
            warn!("no answer from {uri}: {}", chain(error));
        }
    }

    async fn find_and_ask(&self, question: &Question) -> Result<Answer, Error> {
        let authority = question.uri.authority().ok_or(Error::Address)?;
        let is_tls = question.uri.scheme() == Some(&Scheme::HTTPS);
        let port = authority.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        let address = match &question.host {
            Some(told) => {
                let address = told.addresses.choose(&mut rand::rng());
                SocketAddr::new(*address.ok_or(Error::Address)?, port)
            }
            None => self.address(&host, port).await?,
        };
        self.exchange(HttpPeer::new(address, is_tls, host), question)
            .await
    }

    async fn exchange(&self, mut peer: HttpPeer, question: &Question) -> Result<Answer, Error> {
        peer.options.idle_timeout = Some(REUSE);
        let connector = self.connector.get_or_init(|| Connector::new(None));
        loop {
            let (mut session, is_reused) = connector.get_http_session(&peer).await.map_err(Error::Failed)?;
            match exchange(&mut session, question).await.map_err(Error::Failed) {
                Ok(Some(answer)) => {
                    connector.release_http_session(session, &peer, Some(REUSE)).await;
                    return Ok(answer);
                }
                Ok(None) => return Err(Error::Large),
                // The server had closed the reused connection before the request arrived, so retry.
                Err(_) if is_reused => {}
                Err(error) => return Err(error),
            }
        }
    }

    async fn address(&self, host: &str, port: u16) -> Result<SocketAddr, Error> {
        if let Ok(address) = host.parse() {
            return Ok(SocketAddr::new(address, port));
        }
        let name = format!("{host}:{port}");
        let known = self.names.lock().get(&name).copied();
        if let Some((_, address)) = known.filter(|(since, _)| since.elapsed() < NAME) {
            return Ok(address);
        }
        let found = tokio::net::lookup_host((host, port))
            .await
            .map_err(Error::Unknown)?
            .next();
        let address = found.ok_or(Error::Address)?;
        self.names.lock().insert(name, (Instant::now(), address));
        Ok(address)
    }
}

/// Returns `None` if the response is too large.
async fn exchange(session: &mut HttpSession, question: &Question) -> pingora_core::Result<Option<Answer>> {
    let path = question.uri.path_and_query().map_or("/", |path| path.as_str());
    let size = question.headers.len() + 2;
    let mut request = RequestHeader::build(question.method.clone(), path.as_bytes(), Some(size))?;
    for (header, value) in &question.headers {
        request.append_header(header, value)?;
    }
    // A subrequest has no body, even if the client's request has one.
    request.remove_header(&CONTENT_LENGTH);
    if !question.headers.contains_key(HOST) {
        request.insert_header(HOST, question.uri.authority().map_or("", |name| name.as_str()))?;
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
    while let Some(part) = session.read_response_body().await? {
        body.extend_from_slice(&part);
        if body.len() > ENOUGH {
            return Ok(None);
        }
    }
    Ok(Some(Answer {
        status: head.status,
        headers: head.headers.clone(),
        body: body.freeze(),
    }))
}
