//! The HTTPS client that the ACME library uses. Remembers the retry time that the server asks for.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use hyper::header::CONTENT_TYPE;
use hyper::{Request, StatusCode};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use reqwest::{Body, Client, RequestBuilder};
use skep_http_client::{HttpError, retry_at};
use skep_manager::Clock;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// An HTTP error status whose body is not an ACME problem document. It comes from a proxy, or from a server
/// that does not speak ACME.
#[derive(Debug, thiserror::Error)]
#[error("the response is {0}, without an explanation")]
struct UnexpectedStatus(StatusCode);

/// The HTTPS client. Clones share their state.
#[derive(Clone)]
pub struct Http {
    client: Client,
    clock: Clock,
    /// The retry time that the server requested, in Unix seconds. 0 if the last response had none.
    retry_at: Arc<AtomicI64>,
}

impl Http {
    /// Creates the client. If `roots` (PEM) is set, it replaces the host's root certificates.
    ///
    /// # Errors
    /// There are no root certificates to verify a server with.
    pub fn new(url: &str, roots: Option<&[u8]>, clock: Clock) -> Result<Http, HttpError> {
        Ok(Http {
            client: skep_http_client::client(url, roots)?.https_only(true).build()?,
            clock,
            retry_at: Arc::default(),
        })
    }

    /// The earliest retry time in Unix seconds, if the last response was an error that specified one.
    pub fn retry_at(&self) -> Option<i64> {
        Some(self.retry_at.load(Ordering::Relaxed)).filter(|at| *at != 0)
    }
}

impl HttpClient for Http {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let http = self.clone();
        Box::pin(async move {
            http.retry_at.store(0, Ordering::Relaxed);
            let request = reqwest::Request::try_from(request.map(Body::wrap));
            let request = request.map_err(|error| Error::Other(error.into()))?;
            let response =
                skep_http_client::send(RequestBuilder::from_parts(http.client, request), REQUEST_TIMEOUT)
                    .await;
            let response = response.map_err(|error| Error::Other(error.into()))?;
            let status = response.status();
            let headers = response.headers();
            if status.is_client_error() || status.is_server_error() {
                let requested = retry_at(headers, http.clock.now_s());
                http.retry_at.store(requested.unwrap_or(0), Ordering::Relaxed);
                let kind = headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
                if !kind.is_some_and(|kind| kind.contains("json")) {
                    return Err(Error::Other(UnexpectedStatus(status).into()));
                }
            }
            Ok(BytesResponse::from(hyper::Response::from(response)))
        })
    }
}
