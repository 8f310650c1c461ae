//! Stores a repository's files in an S3 bucket. Sets the timeouts and retries, and explains the server's
//! errors. `rusty-s3` signs the requests. Requests use path-style URLs, which nearly all servers support.

mod credentials;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use backon::BlockingRetryable;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use md5::{Digest, Md5};
use reqwest::{Body, Client, StatusCode, Url};
use rusty_s3::signing::sign;
use rusty_s3::{Bucket, Method, UrlStyle};
use serde::Deserialize;
use skep_http_client::{HttpError, chain};
use skep_model::RepositoryAssignment;
use skep_storage::Error;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};

use self::credentials::Provider;
use crate::storage::Storage;

/// A request may take this long, plus the time that its data takes at [`MIN_BYTES_PER_SECOND`].
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MIN_BYTES_PER_SECOND: u64 = 100_000;
/// A server that has never responded is probably misconfigured, so the user learns that soon.
const RETRY_DELAYS_S: [u64; 3] = [1, 3, 6];
/// Once the server has responded, a request is repeated for this long, as in restic.
const MAX_OUTAGE: Duration = Duration::from_secs(15 * 60);
const OUTAGE_RETRY_DELAY: Duration = Duration::from_secs(15);
/// How long a signature is valid, in seconds. This equals the clock skew that S3 tolerates.
const SIGNATURE_LIFETIME_S: u64 = 15 * 60;
/// The max size of a response body. Only indexes, snapshots and keys are read in a single request.
const MAX_RESPONSE_BYTES: usize = 1 << 30;
const TYPICAL_RESPONSE_BYTES: u64 = 8 << 20;

pub struct S3 {
    config: RepositoryAssignment,
    bucket: Bucket,
    /// The key prefix. It is empty or ends with a slash.
    prefix: String,
    credentials: Provider,
    client: Client,
    runtime: Handle,
    has_responded: AtomicBool,
}

struct Request<'a> {
    method: Method,
    url: Url,
    /// The query parameters, sorted by name.
    query: Vec<(&'a str, &'a str)>,
    range: Option<Range<u64>>,
    body: Bytes,
}

/// One response to ListObjectsV2.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListResponse {
    #[serde(default)]
    contents: Vec<Object>,
    is_truncated: bool,
    next_continuation_token: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Object {
    key: String,
    size: u64,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ErrorResponse {
    code: Option<String>,
    message: Option<String>,
}

impl ErrorResponse {
    /// Parses an error body. A body that is not XML, such as a proxy's, yields neither a code nor a message.
    fn parse(body: &[u8]) -> ErrorResponse {
        quick_xml::de::from_reader(body).unwrap_or_default()
    }
}

fn is_transient(status: StatusCode, body: &[u8]) -> bool {
    match status {
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => true,
        // AWS closes an upload that is idle with this error.
        StatusCode::BAD_REQUEST => ErrorResponse::parse(body).code.as_deref() == Some("RequestTimeout"),
        StatusCode::NOT_IMPLEMENTED | StatusCode::INSUFFICIENT_STORAGE => false,
        status => status.is_server_error(),
    }
}

fn retry_delays(goes_on: impl Fn() -> bool) -> impl Iterator<Item = Duration> {
    let later = std::iter::from_fn(move || goes_on().then_some(OUTAGE_RETRY_DELAY));
    RETRY_DELAYS_S.map(Duration::from_secs).into_iter().chain(later)
}

/// The bucket and the prefix of `s3://BUCKET/PREFIX`.
fn parse_location(location: &str) -> Option<(String, String)> {
    let path = location.strip_prefix("s3://")?;
    let is_unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    let is_plain = |segment: &str| !["", ".", ".."].contains(&segment) && segment.bytes().all(is_unreserved);
    let (bucket, prefix) = path
        .split_once('/')
        .map_or((path, String::new()), |(bucket, rest)| {
            (bucket, format!("{rest}/"))
        });
    path.split('/')
        .all(is_plain)
        .then(|| (bucket.to_string(), prefix))
}

/// The names and sizes in one response to ListObjectsV2, and the token for the next response.
type Page = (Vec<(String, u64)>, Option<String>);

/// Returns `None` if the response is not a complete list.
fn parse_page(xml: &str) -> Option<Page> {
    let list: ListResponse = quick_xml::de::from_str(xml).ok()?;
    let next = match list.is_truncated {
        true => Some(list.next_continuation_token.filter(|token| !token.is_empty())?),
        false => None,
    };
    let file = |object: &Object| Some((object.key.rsplit('/').next()?.to_string(), object.size));
    Some((list.contents.iter().map(file).collect::<Option<_>>()?, next))
}

impl S3 {
    /// The [`Storage`] methods must be called from threads outside `runtime`.
    pub fn new(config: &RepositoryAssignment, runtime: Handle) -> Result<S3, Error> {
        let location = &config.location;
        let (name, prefix) = parse_location(location).ok_or_else(|| {
            Error::Backup(format!("{location:?} is neither an absolute path nor s3://BUCKET/PREFIX with letters, digits, dots, dashes and underscores"))
        })?;
        let bucket = Url::parse(&config.endpoint)
            .ok()
            .filter(|url| url.path() == "/" && !config.endpoint.contains(['@', '?']))
            .and_then(|url| Bucket::new(url, UrlStyle::Path, name, config.region.clone()).ok())
            .ok_or_else(|| {
                Error::Backup("the endpoint must look like https://HOST or https://HOST:PORT".into())
            })?;
        let roots = Some(config.roots.as_bytes()).filter(|roots| !roots.is_empty());
        let client =
            skep_http_client::client(&config.endpoint, roots).and_then(|builder| Ok(builder.build()?));
        Ok(S3 {
            config: config.clone(),
            bucket,
            prefix,
            credentials: Provider::new(config),
            client: client.map_err(|error| Error::Backup(chain(&error)))?,
            runtime,
            has_responded: AtomicBool::new(false),
        })
    }

    fn request(&self, method: Method, name: &str) -> Request<'static> {
        Request {
            method,
            url: self.bucket.object_url(&format!("{}{name}", self.prefix)),
            query: Vec::new(),
            range: None,
            body: Bytes::new(),
        }
    }

    /// Retries while the server is unreachable or overloaded. All requests are idempotent.
    fn send_with_retry(&self, request: &Request) -> Result<(StatusCode, Bytes), Error> {
        // An `Err` from this closure triggers a retry. The `Err` wraps the attempt's whole result, so that
        // the last result can be returned if all attempts fail.
        let attempt = || match self.runtime.block_on(self.send(request)) {
            Ok((status, body)) if !is_transient(status, &body) => {
                self.has_responded.store(true, Ordering::Relaxed);
                Ok((status, body))
            }
            failure => Err(failure),
        };
        let (start, has_responded) = (Instant::now(), self.has_responded.load(Ordering::Relaxed));
        let delays = retry_delays(move || has_responded && start.elapsed() < MAX_OUTAGE);
        attempt.retry(delays).call().or_else(|failure| failure)
    }

    async fn send(&self, request: &Request<'_>) -> Result<(StatusCode, Bytes), Error> {
        let credentials = self.credentials.get().await?;
        let mut headers = Vec::new();
        // The signature covers `content-md5`, and thereby the body. Buckets with Object Lock also require
        // this header.
        if request.method == Method::Put {
            headers.push(("content-md5", BASE64_STANDARD.encode(Md5::digest(&request.body))));
        }
        let url = sign(
            &jiff::Timestamp::now(),
            request.method,
            request.url.clone(),
            credentials.key(),
            credentials.secret(),
            credentials.token(),
            self.bucket.region(),
            SIGNATURE_LIFETIME_S,
            request.query.iter().copied(),
            headers.iter().map(|(name, value)| (*name, value.as_str())),
        );
        let mut builder = match request.method {
            Method::Put => self.client.put(url).body(request.body.clone()),
            Method::Delete => self.client.delete(url),
            _ => self.client.get(url),
        };
        let mut expected_bytes = TYPICAL_RESPONSE_BYTES;
        if let Some(Range { start, end }) = request.range {
            headers.push(("range", format!("bytes={start}-{}", end.saturating_sub(1))));
            expected_bytes = end - start;
        }
        for (name, value) in headers {
            builder = builder.header(name, value);
        }
        let limit = |bytes: u64| REQUEST_TIMEOUT + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND);
        let response = skep_http_client::send(builder, limit(request.body.len() as u64)).await;
        let response = response.map_err(|error| self.unreachable(&error))?;
        let status = response.status();
        let body = Limited::new(Body::from(response), MAX_RESPONSE_BYTES).collect();
        match timeout(limit(expected_bytes), body).await {
            Ok(Ok(body)) => Ok((status, body.to_bytes())),
            Ok(Err(error)) => Err(self.unreachable(&*error)),
            Err(_) => Err(self.unreachable(&HttpError::Timeout(limit(expected_bytes)))),
        }
    }

    fn unreachable(&self, error: &(dyn std::error::Error + 'static)) -> Error {
        let reason = chain(error);
        let hint = match reason.contains("UnknownIssuer") {
            true => ". Give the server's root certificate to 'skep volume backup on' with --ca-file",
            false => "",
        };
        Error::Backup(format!("cannot reach {}: {reason}{hint}", self.config.endpoint))
    }

    /// Builds the error for a failed request. It shows only the error's code and message, because some
    /// servers also quote the request.
    fn request_error(&self, action: &str, status: StatusCode, body: &[u8]) -> Error {
        let error = ErrorResponse::parse(body);
        let code = error.code.as_deref().unwrap_or(status.as_str());
        let message = error.message.as_deref().or(status.canonical_reason());
        let reason = match (code, message.unwrap_or_default()) {
            ("SignatureDoesNotMatch", _) => "the secret key is wrong",
            ("InvalidAccessKeyId", _) => "the server does not know the key's id",
            ("ExpiredToken", _) => "the session token has expired: set the repository again",
            ("NoSuchBucket", _) => "the bucket does not exist",
            (
                "PermanentRedirect" | "AuthorizationHeaderMalformed" | "AuthorizationQueryParametersError",
                _,
            ) => "the bucket may be in another region: see --region",
            ("RequestTimeTooSkewed", _)
            | (_, "Request has expired" | "Request is not valid yet" | "Request is not yet valid") => {
                "this node's clock is wrong"
            }
            (_, message) => message,
        };
        let location = &self.config.location;
        Error::Backup(format!("cannot {action} in {location}: {reason} ({code})"))
    }

    /// Deletes an object. Returns `None` if the access key has no permission to delete.
    fn delete(&self, name: &str) -> Result<Option<()>, Error> {
        match self.send_with_retry(&self.request(Method::Delete, name))? {
            (status, _) if status.is_success() || status == StatusCode::NOT_FOUND => Ok(Some(())),
            (StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED, _) => Ok(None),
            (status, body) => Err(self.request_error(&format!("remove {name}"), status, &body)),
        }
    }
}

impl Storage for S3 {
    fn location(&self) -> String {
        self.config.location.clone()
    }

    fn list(&self, dir: &str) -> Result<Vec<(String, u64)>, Error> {
        let prefix = format!("{}{dir}/", self.prefix);
        let mut files = Vec::new();
        let mut token: Option<String> = None;
        loop {
            let mut query = Vec::from_iter(token.as_deref().map(|token| ("continuation-token", token)));
            query.extend([("list-type", "2"), ("prefix", prefix.as_str())]);
            let (status, body) = self.send_with_retry(&Request {
                url: self.bucket.base_url().clone(),
                query,
                ..self.request(Method::Get, "")
            })?;
            if status != StatusCode::OK {
                return Err(self.request_error(&format!("list {dir}"), status, &body));
            }
            let listed = parse_page(&String::from_utf8_lossy(&body));
            let endpoint = &self.config.endpoint;
            let (page, next) =
                listed.ok_or_else(|| Error::Backup(format!("{endpoint} did not return a list of files")))?;
            files.extend(page);
            match next {
                Some(next) => token = Some(next),
                None => return Ok(files),
            }
        }
    }

    fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Vec<u8>>, Error> {
        let length = range.as_ref().map(|range| range.end - range.start);
        let (status, body) = self.send_with_retry(&Request {
            range,
            ..self.request(Method::Get, name)
        })?;
        if status.is_success() && length.is_none_or(|length| length == body.len() as u64) {
            Ok(Some(body.into()))
        } else if status.is_success() {
            let message = format!("{name} in {} has the wrong length", self.config.location);
            Err(Error::Backup(message))
        } else if ErrorResponse::parse(&body).code.as_deref() == Some("NoSuchKey") {
            Ok(None)
        } else {
            Err(self.request_error(&format!("read {name}"), status, &body))
        }
    }

    fn write(&self, name: &str, content: Vec<u8>) -> Result<(), Error> {
        match self.send_with_retry(&Request {
            body: content.into(),
            ..self.request(Method::Put, name)
        })? {
            (status, _) if status.is_success() => Ok(()),
            (status, body) => Err(self.request_error("write", status, &body)),
        }
    }

    fn remove(&self, name: &str) -> Result<(), Error> {
        let denied = || Error::Backup(format!("the key may not remove {name} in {}", self.location()));
        self.delete(name)?.ok_or_else(denied)
    }

    /// Checks the permission by deleting a file that does not exist.
    fn may_remove(&self) -> Result<bool, Error> {
        Ok(self.delete("snapshots/may-skep-delete")?.is_some())
    }
}
