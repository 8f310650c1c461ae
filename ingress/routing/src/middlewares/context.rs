//! The [`Middleware`] trait, and the parts of a request and a response that a middleware can read and change.

use std::borrow::Cow;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};

use crate::feed::{Host, Hosts};
use crate::forwarded::FORWARDED_PROTO;
use crate::label_problem::LabelError;
use crate::request::{
    HeaderEdit, Reply, Request, RequestChanges, ResponseChanges, Subrequest, Subresponse, edited,
};
use crate::settings::TrustedProxies;
use crate::{path, request};

/// Time since the gateway started.
pub type Uptime = Duration;

pub trait Middleware: Debug + Send + Sync {
    fn request(&self, context: &mut RequestContext<'_>) -> Flow;

    /// Changes the response. Called only if this middleware let the request pass.
    fn response(&self, _context: &mut ResponseContext<'_>) {}

    /// Whether the middleware restricts which clients may pass. If so, its router also matches other
    /// spellings of its path, such as `/ADMIN` for `/admin`; see [`path`].
    fn restricts_access(&self) -> bool {
        false
    }

    /// The address of the service in the swarm that the middleware asks about each request, and what its host
    /// name resolves to.
    fn auth_service(&self) -> Option<(&Uri, &Host)> {
        None
    }

    /// Whether the middleware responds with a redirect, so that its route needs no service.
    fn redirects(&self) -> bool {
        false
    }

    /// Whether handling this request needs a slow password check. See
    /// [`crate::middleware_chain::Chain::is_slow`].
    fn is_slow(&self, _request: &Request<'_>) -> bool {
        false
    }

    /// Resolves the names of other services in the middleware's labels. Returns `None` if the labels name no
    /// service.
    fn bind(&self, _scope: &Scope<'_>) -> Option<Result<BoundMiddleware, LabelError>> {
        None
    }
}

/// Resolves names from the viewpoint of the service that defines a middleware.
pub struct Scope<'a> {
    pub hosts: &'a Hosts,
    /// Resolves the `NAME` in `traefik.http.services.NAME` to the key that
    /// [`crate::table::Table::target`] expects.
    pub target: &'a dyn Fn(&str) -> Result<String, LabelError>,
}

/// A middleware whose references to other services have been resolved.
#[derive(Debug)]
pub struct BoundMiddleware {
    pub middleware: Arc<dyn Middleware>,
    /// A string that identifies the services that the middleware's references resolved to. Two middlewares
    /// with equal labels are equivalent only if this string is equal too.
    pub resolved_to: String,
    pub warning: Option<String>,
}

/// A middleware's decision about a request.
#[derive(Debug)]
pub enum Flow {
    Next,
    Reply(Reply),
    /// The middleware needs the response to this subrequest, and is then called again.
    Subrequest(Subrequest),
}

/// A request, as one middleware sees it.
#[derive(Debug)]
pub struct RequestContext<'a> {
    pub request: &'a Request<'a>,
    pub now: Uptime,
    pub trusted: &'a TrustedProxies,
    /// The changes by earlier middlewares.
    pub changes: &'a mut RequestChanges,
    pub state: &'a mut RequestState,
    /// The response to this middleware's subrequest. `Some(None)` means that the subrequest got no response.
    pub subresponse: Option<Option<Subresponse>>,
}

/// A response, as one middleware sees it.
#[derive(Debug)]
pub struct ResponseContext<'a> {
    pub status: StatusCode,
    pub headers: &'a HeaderMap,
    pub state: &'a RequestState,
    pub changes: ResponseChanges,
}

/// Per-request state that middlewares need later, when the response arrives.
#[derive(Debug, Default)]
pub struct RequestState {
    pub is_tls: bool,
    pub origin: Option<HeaderValue>,
    /// The request's URL if an error page needs it; otherwise empty.
    pub url: String,
    /// The `Set-Cookie` values from authentication services.
    pub cookies: Vec<HeaderValue>,
    /// Values that are dropped when the request ends, such as its slot in `inflightreq`.
    pub guards: Vec<Box<dyn Debug + Send + Sync>>,
}

impl RequestContext<'_> {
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

    /// Like [`RequestContext::set_path`], for a path that was derived from the client's path, such as by
    /// stripping a prefix. If the result is not a normalized path, the client gets 400, as in Traefik. An
    /// example is stripping `/api` from `/api../x`.
    pub fn set_checked_path(&mut self, rest: &str) -> Flow {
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

    /// Removes client-supplied headers that the service would trust to identify the user. Variants with
    /// underscores are removed too, because CGI programs read `Remote_User` as `Remote-User`.
    pub fn remove_client_headers(&mut self, is_trusted_name: impl Fn(&str) -> bool) {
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

    /// Returns a header as it arrived, but only if the request comes from a trusted proxy.
    pub fn trusted_header(&self, name: &HeaderName) -> Option<&HeaderValue> {
        let value = self.request.headers.get(name);
        value.filter(|_| self.trusted.contains(self.request.client))
    }

    /// Whether the client speaks HTTPS with the gateway, or with a trusted proxy in front.
    pub fn is_https(&self) -> bool {
        let proto = self.trusted_header(&FORWARDED_PROTO);
        let proto = proto.map(|proto| proto.as_bytes().to_ascii_lowercase());
        match proto.as_deref() {
            Some(b"https" | b"wss") => true,
            Some(b"http" | b"ws") => false,
            _ => self.request.is_tls,
        }
    }

    /// The URL that the client requested, with the current path.
    pub fn url(&self) -> String {
        let scheme = if self.request.is_tls { "https" } else { "http" };
        format!("{scheme}://{}{}", self.request.authority(), self.path_and_query())
    }
}
