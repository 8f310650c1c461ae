//! Sends HTTP requests to servers outside the swarm, such as Let's Encrypt. Chooses the trusted root
//! certificates, sets the timeout, and reads `Retry-After`.

use std::net::IpAddr;
use std::time::Duration;

use reqwest::header::{HeaderMap, RETRY_AFTER};
use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, ClientBuilder, RequestBuilder, Response, Url};
use skep_common::crypto_provider;

#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("there is no certificate in PEM among the roots for the server")]
    NoRoots,
    #[error("no response within {} s", .0.as_secs())]
    Timeout(Duration),
    #[error("{}", causes(.0))]
    Client(reqwest::Error),
}

impl From<reqwest::Error> for HttpError {
    /// Drops the URL, because the URLs of webhooks and of S3 requests contain secrets.
    fn from(error: reqwest::Error) -> HttpError {
        HttpError::Client(error.without_url())
    }
}

/// Formats an error with its causes on one line, without hyper's wrapper messages.
pub fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    skep_common::chain_without(error, skep_common::http::is_wrapper)
}

/// Formats the error's causes. Omits reqwest's own message, such as "error sending request", which only
/// repeats the context.
fn causes(error: &reqwest::Error) -> String {
    chain(std::error::Error::source(error).unwrap_or(error))
}

/// Prepares a client for the server at `url`. The client follows no redirects. It uses the proxies in
/// `HTTPS_PROXY` and `HTTP_PROXY`, unless the server is on this host's loopback interface.
/// `roots` is in PEM, and replaces the host's root certificates.
///
/// # Errors
/// Fails if `roots` has no valid certificate.
pub fn client(url: &str, roots: Option<&[u8]>) -> Result<ClientBuilder, HttpError> {
    // reqwest panics unless rustls has a default crypto provider. Installing one fails only if one is already
    // installed.
    crypto_provider().install_default().ok();
    let mut builder = Client::builder()
        // ACME requires this header (RFC 8555, 6.1).
        .user_agent(format!("skep/{}", skep_common::version::get()))
        .redirect(Policy::none());
    if is_loopback(url) {
        builder = builder.no_proxy();
    }
    match roots.map(Certificate::from_pem_bundle).transpose()? {
        None => Ok(builder),
        Some(roots) if roots.is_empty() => Err(HttpError::NoRoots),
        Some(roots) => Ok(builder.tls_certs_only(roots)),
    }
}

fn is_loopback(url: &str) -> bool {
    let url = Url::parse(url).ok();
    let host = url.as_ref().and_then(Url::host_str).unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

/// Sends a request, and waits at most `timeout` for the head of the response.
///
/// # Errors
/// Fails if the server is unreachable, or does not respond in time.
pub async fn send(request: RequestBuilder, timeout: Duration) -> Result<Response, HttpError> {
    let response = tokio::time::timeout(timeout, request.send()).await;
    Ok(response.map_err(|_| HttpError::Timeout(timeout))??)
}

/// The earliest retry time from the `Retry-After` header, if there is one. Times are Unix seconds.
pub fn retry_at(headers: &HeaderMap, now: i64) -> Option<i64> {
    parse_retry_after(headers.get(RETRY_AFTER)?.to_str().ok()?, now)
}

/// Parses a `Retry-After` value (RFC 9110, 10.2.3), which is a number of seconds or a date. Returns Unix
/// seconds.
fn parse_retry_after(text: &str, now: i64) -> Option<i64> {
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
    use super::*;

    #[test]
    fn parses_retry_after_seconds_and_dates() {
        assert_eq!(parse_retry_after("120", 1000), Some(1120));
        assert_eq!(
            parse_retry_after("Fri, 31 Dec 1999 23:59:59 GMT", 1000),
            Some(946_684_799)
        );
        assert_eq!(parse_retry_after("soon", 1000), None);
    }

    #[test]
    fn only_loopback_servers_bypass_the_proxy() {
        for url in [
            "http://localhost:9000",
            "http://127.0.0.2/hook",
            "https://[::1]:8443",
        ] {
            assert!(is_loopback(url), "{url}");
        }
        for url in ["http://localhost.example.com", "http://192.0.2.1", "no URL"] {
            assert!(!is_loopback(url), "{url}");
        }
    }

    #[test]
    fn ca_bundle_without_roots_is_refused() {
        assert!(matches!(
            client("https://a.test", Some(b"no PEM")),
            Err(HttpError::NoRoots)
        ));
    }

    #[tokio::test]
    async fn an_error_names_the_cause_but_not_the_url() {
        let client = client("http://localhost", None).unwrap().build().unwrap();
        let request = client.get(format!("http://{}/secret", skep_sim::free_address()));
        let error = chain(&send(request, Duration::from_secs(30)).await.unwrap_err());
        assert!(error.ends_with("connection refused"), "{error}");
        assert!(!error.contains("secret"), "{error}");
    }
}
