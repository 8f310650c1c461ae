//! Sends HTTP requests to servers outside the swarm, such as Let's Encrypt. Chooses the trusted root certificates, sets the timeout,
//! and reads `Retry-After`.

use std::sync::Arc;
use std::time::Duration;

use hyper::body::{Body, Incoming};
use hyper::header::{HeaderMap, HeaderValue, RETRY_AFTER, USER_AGENT};
use hyper::{Request, Response};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio::time::timeout;

/// ACME servers ask clients to name themselves (RFC 8555, 6.1).
const NAME: &str = concat!("skep/", env!("CARGO_PKG_VERSION"));

#[derive(Debug, thiserror::Error)]
pub enum WebError {
    #[error("read the roots that the server's certificate is to be checked with")]
    Roots(#[source] rustls::pki_types::pem::Error),
    #[error("there is no certificate in PEM among the roots for the server")]
    NoRoots,
    #[error("use the roots for the server")]
    Tls(#[from] rustls::Error),
    #[error("read this host's root certificates")]
    Host(#[source] std::io::Error),
    #[error("no answer within {} s", .0.as_secs())]
    Late(Duration),
    #[error(transparent)]
    Client(#[from] hyper_util::client::legacy::Error),
}

/// Which addresses are allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schemes {
    Https,
    HttpAndHttps,
}

/// A client for requests with bodies of the type `B`. Clones are the same client.
pub struct Web<B> {
    client: Client<HttpsConnector<HttpConnector>, B>,
    deadline: Duration,
}

/// Bodies need not be clones.
impl<B> Clone for Web<B> {
    fn clone(&self) -> Web<B> {
        Web {
            client: self.client.clone(),
            deadline: self.deadline,
        }
    }
}

impl<B> Web<B>
where
    B: Body + Send + Unpin + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    /// `roots`: in PEM, in place of those of this host. `deadline`: for the head of an answer.
    ///
    /// # Errors
    /// If there are no roots to check a server with.
    pub fn new(roots: Option<&[u8]>, schemes: Schemes, deadline: Duration) -> Result<Web<B>, WebError> {
        let builder = HttpsConnectorBuilder::new();
        let builder = match roots {
            None => builder
                .with_provider_and_platform_verifier(default_provider())
                .map_err(WebError::Host)?,
            Some(pem) => builder.with_tls_config(trusting(pem)?),
        };
        let builder = match schemes {
            Schemes::Https => builder.https_only(),
            Schemes::HttpAndHttps => builder.https_or_http(),
        };
        Ok(Web {
            client: Client::builder(TokioExecutor::new()).build(builder.enable_http1().build()),
            deadline,
        })
    }

    /// # Errors
    /// If the server cannot be reached, or does not answer in time.
    pub async fn send(&self, mut request: Request<B>) -> Result<Response<Incoming>, WebError> {
        let headers = request.headers_mut();
        headers.insert(USER_AGENT, HeaderValue::from_static(NAME));
        let answer = timeout(self.deadline, self.client.request(request)).await;
        Ok(answer.map_err(|_| WebError::Late(self.deadline))??)
    }
}

fn trusting(pem: &[u8]) -> Result<ClientConfig, WebError> {
    let mut roots = RootCertStore::empty();
    for root in CertificateDer::pem_slice_iter(pem) {
        roots.add(root.map_err(WebError::Roots)?)?;
    }
    if roots.is_empty() {
        return Err(WebError::NoRoots);
    }
    let config = ClientConfig::builder_with_provider(Arc::new(default_provider()));
    let config = config.with_safe_default_protocol_versions()?;
    Ok(config.with_root_certificates(roots).with_no_client_auth())
}

/// Unix seconds before which the server wants no other try, if it says so. `now`: Unix seconds.
pub fn retry_at(headers: &HeaderMap, now: i64) -> Option<i64> {
    moment(headers.get(RETRY_AFTER)?.to_str().ok()?, now)
}

/// Unix seconds of a `Retry-After` (RFC 9110, 10.2.3): a number of seconds, or a date.
fn moment(text: &str, now: i64) -> Option<i64> {
    match text.trim().parse::<u32>() {
        Ok(seconds) => Some(now + i64::from(seconds)),
        Err(_) => {
            let date = jiff::fmt::rfc2822::parse(text.trim()).ok()?;
            Some(date.timestamp().as_second())
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http_body_util::Full;

    use super::*;

    #[test]
    fn pauses_are_numbers_or_dates() {
        assert_eq!(moment("120", 1000), Some(1120));
        assert_eq!(moment("Fri, 31 Dec 1999 23:59:59 GMT", 1000), Some(946_684_799));
        assert_eq!(moment("soon", 1000), None);
    }

    #[test]
    fn a_server_needs_a_root() {
        let made = Web::<Full<Bytes>>::new(Some(b"no PEM"), Schemes::Https, Duration::ZERO);
        assert!(matches!(made, Err(WebError::NoRoots)));
    }
}
