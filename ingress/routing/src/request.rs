//! Requests and responses, as rules and middlewares see them.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri};

use crate::feed::Host;
use crate::label_problem::{LabelError, invalid};

/// The parts of a request that rules and middlewares inspect.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    pub method: &'a Method,
    /// The host name in lower case, without port.
    pub host: &'a str,
    /// The path and query as the client sent them. If they are rewritten for the task, the new value is in
    /// [`RequestChanges::path_and_query`].
    pub path_and_query: &'a PathAndQuery,
    /// The client's headers, before the gateway adds its own. Forwarding headers such as `X-Forwarded-For`
    /// may be trusted only if `client` is a trusted proxy.
    pub headers: &'a HeaderMap,
    /// The remote address of the connection. If there is another proxy in front, this is that proxy's
    /// address.
    pub client: IpAddr,
    pub is_tls: bool,
}

/// A response that the gateway generates itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    pub status: StatusCode,
    pub headers: Vec<(HeaderName, HeaderValue)>,
    pub body: Bytes,
}

/// A change of one header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeaderEdit {
    /// Replaces all headers with this name.
    Set(HeaderName, HeaderValue),
    /// Adds a header and keeps others with this name.
    Add(HeaderName, HeaderValue),
    Remove(HeaderName),
}

/// The changes to apply to a request before it is sent to a task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestChanges {
    /// If set, replaces the client's request target.
    pub path_and_query: Option<PathAndQuery>,
    /// The header edits, in the order in which they are applied.
    pub headers: Vec<HeaderEdit>,
    /// Max size of the request body in bytes. A larger request gets 413.
    pub max_body: Option<u64>,
    /// Max size of the response body in bytes. For a larger response, the client gets 500 instead.
    pub max_response_body: Option<u64>,
    /// How many times the request may be retried on another task if a task does not accept it.
    pub retries: u32,
    /// Whether the response may be compressed.
    pub compress: bool,
}

/// The changes to apply to a task's response before it is sent to the client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResponseChanges {
    pub headers: Vec<HeaderEdit>,
    /// The error page to send instead of the task's body, if any (the `errors` middleware). The task's status
    /// is kept.
    pub page: Option<ErrorPage>,
}

/// An error page that another service serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorPage {
    /// The service that has the page, as a key for [`super::table::Table::target`].
    pub service: String,
    /// The page's path and query.
    pub path: String,
}

/// A request that a middleware sends before it decides (`forwardauth`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subrequest {
    pub method: Method,
    pub uri: Uri,
    /// What the host of `uri` resolves to in the swarm. `None` if the host is an address, or a name outside
    /// the swarm.
    pub host: Option<Arc<Host>>,
    pub headers: HeaderMap,
}

/// The response to a [`Subrequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subresponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Request<'_> {
    /// The host, with the port if the client wrote one.
    pub fn authority(&self) -> Cow<'_, str> {
        let written = self
            .headers
            .get(HOST)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default();
        // Use the `Host` header, with its port, only if it names `self.host`. The two may differ, because a
        // host in the request line takes precedence over the header (RFC 9112, 3.2.2).
        let port = written
            .get(self.host.len()..)
            .filter(|port| port.is_empty() || port.starts_with(':'));
        if port.is_some() && written[..self.host.len()].eq_ignore_ascii_case(self.host) {
            return Cow::Borrowed(written);
        }
        if self.host.contains(':') && !self.host.starts_with('[') {
            return Cow::Owned(format!("[{}]", self.host));
        }
        Cow::Borrowed(self.host)
    }
}

impl Reply {
    /// A reply whose text is the name of the status.
    pub fn new(status: StatusCode) -> Reply {
        Reply::with_text(status, status.canonical_reason().unwrap_or_default())
    }

    pub fn with_text(status: StatusCode, text: impl Into<Bytes>) -> Reply {
        Reply {
            status,
            headers: vec![(
                CONTENT_TYPE,
                HeaderValue::from_static("text/plain; charset=utf-8"),
            )],
            body: text.into(),
        }
    }

    pub fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Reply {
        self.headers.push((name, value));
        self
    }
}

pub fn apply(edits: &[HeaderEdit], headers: &mut HeaderMap) {
    for edit in edits {
        match edit {
            HeaderEdit::Set(name, value) => drop(headers.insert(name, value.clone())),
            HeaderEdit::Add(name, value) => drop(headers.append(name, value.clone())),
            HeaderEdit::Remove(name) => drop(headers.remove(name)),
        }
    }
}

/// The values of a header after `edits`.
pub fn edited<'a>(
    headers: &'a HeaderMap,
    edits: &'a [HeaderEdit],
    name: &HeaderName,
) -> Vec<&'a HeaderValue> {
    let mut values: Vec<&HeaderValue> = headers.get_all(name).iter().collect();
    for edit in edits {
        match edit {
            HeaderEdit::Set(edited, value) if edited == name => values = vec![value],
            HeaderEdit::Add(edited, value) if edited == name => values.push(value),
            HeaderEdit::Remove(edited) if edited == name => values.clear(),
            _ => (),
        }
    }
    values
}

/// The items of a header whose value is a comma-separated list.
pub fn list_values(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lines = headers
        .get_all(name)
        .into_iter()
        .filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim)
}

/// Splits `example.com:8080` or `[::1]:8080` into the host and the port. The port keeps its colon, and is
/// empty if the authority has none.
pub fn split_port(authority: &str) -> (&str, &str) {
    let colon = authority.rfind(':').filter(|at| !authority[*at..].contains(']'));
    authority.split_at(colon.unwrap_or(authority.len()))
}

pub fn header_name(text: &str) -> Result<HeaderName, LabelError> {
    HeaderName::from_bytes(text.as_bytes()).map_err(|_| invalid!("`{text}` is not a header name"))
}

/// Joins the lines of a value by spaces, as Traefik does.
pub fn header_value(text: &str) -> Result<HeaderValue, LabelError> {
    HeaderValue::from_bytes(text.replace(['\r', '\n'], " ").trim_ascii().as_bytes())
        .map_err(|_| invalid!("`{text}` has characters that no header may have"))
}
