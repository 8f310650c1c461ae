//! A request and an answer, as rules and middlewares see them.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri};

use crate::feed::Host;

/// What rules and middlewares look at.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    pub method: &'a Method,
    /// The host name in lower case, without port.
    pub host: &'a str,
    /// The target as the client wrote it. If a task gets another target, that is in [`Changes::path_and_query`].
    pub path_and_query: &'a PathAndQuery,
    /// The client's headers, before the gateway adds its own. Forwarding headers count only if `client` is a trusted proxy.
    pub headers: &'a HeaderMap,
    /// The other end of the connection: with another proxy in front, that proxy.
    pub client: IpAddr,
    pub is_tls: bool,
}

/// An answer that the gateway gives by itself.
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

/// What becomes of a request on its way to a task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Replaces the client's target.
    pub path_and_query: Option<PathAndQuery>,
    /// Applied in this order.
    pub headers: Vec<HeaderEdit>,
    /// Largest body in bytes; a larger one is answered with 413.
    pub max_body: Option<u64>,
    /// Largest body of the answer in bytes; in place of a larger one, the client gets 500.
    pub max_answer: Option<u64>,
    /// How often the request may go to another task if one does not take it.
    pub attempts: u32,
    /// The answer may be compressed.
    pub compress: bool,
}

/// What becomes of a task's answer on its way to the client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResponseChanges {
    pub headers: Vec<HeaderEdit>,
    /// The client gets the body of this page, with the task's status (`errors`).
    pub page: Option<Page>,
}

/// A page of another service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The service's key for [`super::table::Table::target`].
    pub service: String,
    /// The page's path and query.
    pub path: String,
}

/// A request that a middleware wants answered before it decides (`forwardauth`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    pub method: Method,
    pub uri: Uri,
    /// What the host of `uri` stands for in the swarm. `None`: the host is an address, or a name outside of the swarm.
    pub host: Option<Arc<Host>>,
    pub headers: HeaderMap,
}

/// The answer to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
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
        // If the request line has a host, it counts, and the header may differ (RFC 9112, 3.2.2).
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

    pub fn with_text(status: StatusCode, text: &'static str) -> Reply {
        Reply {
            status,
            headers: vec![(
                CONTENT_TYPE,
                HeaderValue::from_static("text/plain; charset=utf-8"),
            )],
            body: Bytes::from_static(text.as_bytes()),
        }
    }

    pub fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Reply {
        self.headers.push((name, value));
        self
    }
}

impl HeaderEdit {
    /// An empty value removes the header.
    pub fn set_or_remove(name: HeaderName, value: HeaderValue) -> HeaderEdit {
        if value.is_empty() {
            HeaderEdit::Remove(name)
        } else {
            HeaderEdit::Set(name, value)
        }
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

pub fn header_name(text: &str) -> Result<HeaderName, String> {
    HeaderName::from_bytes(text.as_bytes()).map_err(|_| format!("`{text}` is no name of a header"))
}

pub fn header_value(text: &str) -> Result<HeaderValue, String> {
    HeaderValue::from_str(text).map_err(|_| format!("`{text}` has characters that no header may have"))
}
