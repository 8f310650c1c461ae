//! The [`Middleware`] trait, and the parts of a request and a response that a middleware can read and change.

use std::borrow::Cow;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use crate::core::path;
use crate::core::request::{
    self, Answer, Changes, HeaderEdit, Question, Reply, Request, ResponseChanges, edited,
};
use crate::core::settings::Trusted;
use crate::feed::Hosts;

/// Time since the gateway started.
pub type Moment = Duration;

pub trait Middleware: Debug + Send + Sync {
    fn request(&self, pass: &mut Pass<'_>) -> Flow;

    /// Changes the response. Called only if this middleware let the request pass.
    fn response(&self, _passed: &mut Passed<'_>) {}

    /// Whether the middleware restricts which clients may pass. Its router then matches every spelling of its path; see [`path`].
    fn guards(&self) -> bool {
        false
    }

    /// Whether the middleware responds with a redirect, so that its route needs no service.
    fn redirects(&self) -> bool {
        false
    }

    /// See [`crate::core::chain::Chain::is_slow`].
    fn is_slow(&self, _request: &Request<'_>) -> bool {
        false
    }

    /// Resolves the other services that the middleware's labels name. Returns `None` if they name none. The error is a message for users.
    fn bind(&self, _scope: &Scope<'_>) -> Option<Result<Bound, String>> {
        None
    }
}

/// Resolves names from the viewpoint of the service that defines a middleware.
pub struct Scope<'a> {
    pub hosts: &'a Hosts,
    /// Maps a name, as in `traefik.http.services.NAME`, to the key for [`crate::core::table::Table::target`].
    pub target: &'a dyn Fn(&str) -> Result<String, String>,
}

/// A middleware whose references to other services have been resolved.
#[derive(Debug)]
pub struct Bound {
    pub middleware: Arc<dyn Middleware>,
    /// Identifies what the names resolved to. Two middlewares with equal labels are equivalent only if this is equal too.
    pub meaning: String,
    pub warning: Option<String>,
}

/// A middleware's decision about a request.
#[derive(Debug)]
pub enum Flow {
    Next,
    Reply(Reply),
    /// The middleware needs the response to this subrequest, and is then called again.
    Ask(Question),
}

/// A request, as one middleware sees it.
#[derive(Debug)]
pub struct Pass<'a> {
    pub request: &'a Request<'a>,
    pub now: Moment,
    pub trusted: &'a Trusted,
    /// The changes by earlier middlewares.
    pub changes: &'a mut Changes,
    pub notes: &'a mut Notes,
    /// The response to this middleware's subrequest. `Some(None)` means that the subrequest got no response.
    pub answer: Option<Option<Answer>>,
}

/// A response, as one middleware sees it.
#[derive(Debug)]
pub struct Passed<'a> {
    pub status: StatusCode,
    pub headers: &'a HeaderMap,
    pub notes: &'a Notes,
    pub changes: ResponseChanges,
}

/// Per-request state that middlewares need later, when the response arrives.
#[derive(Debug, Default)]
pub struct Notes {
    pub is_tls: bool,
    pub origin: Option<HeaderValue>,
    /// The request's URL if an error page needs it; otherwise empty.
    pub url: String,
    /// The `Set-Cookie` values from authentication services.
    pub cookies: Vec<HeaderValue>,
    /// Values that are dropped when the request ends, such as its slot in `inflightreq`.
    pub held: Vec<Box<dyn Debug + Send + Sync>>,
}

impl Pass<'_> {
    pub fn path_and_query(&self) -> &PathAndQuery {
        self.changes
            .path_and_query
            .as_ref()
            .unwrap_or(self.request.path_and_query)
    }

    /// Replaces the path and keeps the query. `path` may hold any characters.
    pub fn set_path(&mut self, path: &str) -> Flow {
        match path::with_query(path, self.path_and_query().query()) {
            Some(path_and_query) => {
                self.changes.path_and_query = Some(path_and_query);
                Flow::Next
            }
            None => Flow::Reply(Reply::new(StatusCode::BAD_REQUEST)),
        }
    }

    /// As [`Pass::set_path`], for the remainder of a client's path. If the remainder is not a clean path, as when `/api` is taken from
    /// `/api../x`, the client gets 400, as in Traefik.
    pub fn set_rest(&mut self, rest: &str) -> Flow {
        let rest = if rest.starts_with('/') {
            Cow::Borrowed(rest)
        } else {
            Cow::Owned(format!("/{rest}"))
        };
        match path::clean(&rest) {
            Some(clean) if clean == rest => self.set_path(&rest),
            _ => Flow::Reply(Reply::new(StatusCode::BAD_REQUEST)),
        }
    }

    pub fn edit(&mut self, edit: HeaderEdit) {
        self.changes.headers.push(edit);
    }

    /// Removes the client's headers whose names the service trusts to identify the client. Names with underscores count too, because CGI
    /// programs read `Remote_User` as `Remote-User`.
    pub fn distrust(&mut self, is_trusted_name: impl Fn(&str) -> bool) {
        let headers = self.headers();
        let names = headers
            .keys()
            .filter(|name| is_trusted_name(&name.as_str().replace('_', "-")));
        self.changes
            .headers
            .extend(names.cloned().map(HeaderEdit::Remove));
    }

    pub fn header(&self, name: &HeaderName) -> Option<&HeaderValue> {
        edited(self.request.headers, &self.changes.headers, name)
            .first()
            .copied()
    }

    /// Returns the request's headers with all changes so far.
    pub fn headers(&self) -> HeaderMap {
        let mut headers = self.request.headers.clone();
        request::apply(&self.changes.headers, &mut headers);
        headers
    }

    /// Whether the client speaks HTTPS with the gateway, or with a trusted proxy in front.
    pub fn is_https(&self) -> bool {
        const PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
        let proto = self
            .request
            .headers
            .get(PROTO)
            .filter(|_| self.trusted.contains(self.request.client));
        match proto
            .map(|proto| proto.as_bytes().to_ascii_lowercase())
            .as_deref()
        {
            Some(b"https" | b"wss") => true,
            Some(b"http" | b"ws") => false,
            _ => self.request.is_tls,
        }
    }

    /// The URL that the client asked for, with the current path.
    pub fn url(&self) -> String {
        let scheme = if self.request.is_tls { "https" } else { "http" };
        format!("{scheme}://{}{}", self.request.authority(), self.path_and_query())
    }
}
