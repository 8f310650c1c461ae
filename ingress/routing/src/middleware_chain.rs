//! Runs the middlewares of a router in order.

use std::slice;
use std::sync::Arc;

use http::{HeaderMap, StatusCode, Uri};

use super::feed::Host;
use super::middlewares::context::{Flow, Middleware, RequestContext, RequestState, ResponseContext, Uptime};
use super::path;
use super::request::{self, Reply, Request, RequestChanges, ResponseChanges, Subrequest, Subresponse};
use super::settings::TrustedProxies;

/// The middlewares of a router, shared by all its requests. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Chain {
    middlewares: Arc<[Arc<dyn Middleware>]>,
    trusted: TrustedProxies,
}

/// The state of one request as it passes through the middlewares. Keep this value until the client has the
/// complete response, because the `inflightreq` middleware counts the request as open until this value is
/// dropped.
#[derive(Debug, Default)]
pub struct ChainRun {
    chain: Chain,
    /// How many middlewares have let the request pass.
    passed: usize,
    is_started: bool,
    changes: RequestChanges,
    state: RequestState,
    subresponse: Option<Option<Subresponse>>,
}

/// What the caller must do next.
#[derive(Debug)]
pub enum Step {
    /// Send this response to the client.
    Reply(Reply),
    /// Send this subrequest, pass its response to [`ChainRun::set_subresponse`], and then call
    /// [`ChainRun::next`] again.
    Subrequest(Subrequest),
    /// Forward the request to a task, with these changes.
    Forward(RequestChanges),
}

impl Chain {
    pub fn new(middlewares: Vec<Arc<dyn Middleware>>, trusted: TrustedProxies) -> Chain {
        Chain {
            middlewares: middlewares.into(),
            trusted,
        }
    }

    /// Returns a chain that responds to every request with 503.
    pub fn closed() -> Chain {
        Chain::new(vec![Arc::new(Closed)], TrustedProxies::default())
    }

    pub fn start(&self) -> ChainRun {
        ChainRun {
            chain: self.clone(),
            ..ChainRun::default()
        }
    }

    /// See [`Middleware::auth_service`].
    pub(crate) fn auth_services(&self) -> impl Iterator<Item = (&Uri, &Host)> {
        self.middlewares
            .iter()
            .filter_map(|middleware| middleware.auth_service())
    }

    /// Whether the chain restricts which clients may pass.
    pub fn restricts_access(&self) -> bool {
        self.middlewares
            .iter()
            .any(|middleware| middleware.restricts_access())
    }

    /// Whether [`ChainRun::next`] has to check a password, which takes from milliseconds to half a second.
    /// Such a call must run on a blocking thread. Returns false if the password was verified earlier.
    pub fn is_slow(&self, request: &Request<'_>) -> bool {
        self.middlewares
            .iter()
            .any(|middleware| middleware.is_slow(request))
    }
}

/// A middleware that responds to every request with 503. It replaces all middlewares of a router that must
/// not serve. See [`super::table::Router::closed`].
#[derive(Debug)]
struct Closed;

impl Middleware for Closed {
    fn request(&self, _: &mut RequestContext<'_>) -> Flow {
        Flow::Reply(Reply::new(StatusCode::SERVICE_UNAVAILABLE))
    }

    fn restricts_access(&self) -> bool {
        true
    }
}

impl ChainRun {
    /// Runs the remaining middlewares. Call this until it returns [`Step::Reply`] or [`Step::Forward`].
    pub fn next(&mut self, request: &Request<'_>, now: Uptime) -> Step {
        if !self.is_started {
            self.is_started = true;
            self.state.is_tls = request.is_tls;
            if !self.clean_path(request) {
                return Step::Reply(Reply::new(StatusCode::BAD_REQUEST));
            }
        }
        while let Some(middleware) = self.chain.middlewares.get(self.passed) {
            let mut context = RequestContext {
                request,
                now,
                trusted: &self.chain.trusted,
                changes: &mut self.changes,
                state: &mut self.state,
                subresponse: self.subresponse.take(),
            };
            match middleware.request(&mut context) {
                Flow::Next => self.passed += 1,
                Flow::Subrequest(subrequest) => return Step::Subrequest(subrequest),
                Flow::Reply(reply) => return Step::Reply(self.finish(reply)),
            }
        }
        Step::Forward(std::mem::take(&mut self.changes))
    }

    /// Stores the response to a [`Step::Subrequest`]. `None` means that the subrequest got no response.
    pub fn set_subresponse(&mut self, response: Option<Subresponse>) {
        self.subresponse = Some(response);
    }

    /// Returns the changes to apply to a response with this status and these headers. The response is the
    /// task's, or the gateway's own 502, 503 or 504.
    pub fn response(&self, status: StatusCode, headers: &HeaderMap) -> ResponseChanges {
        self.response_changes(&self.chain.middlewares[..self.passed], status, headers)
    }

    /// Applies the middlewares' header changes to a reply that the gateway generates itself, as if it were a
    /// task's response. Only the middlewares that have let the request pass take part.
    pub fn finish(&self, reply: Reply) -> Reply {
        self.edit_reply(&self.chain.middlewares[..self.passed], reply)
    }

    /// Like [`ChainRun::finish`], for an error page. As in Traefik, only the middlewares before `errors` in
    /// the chain see the page. Those after `errors` have already seen the original response.
    pub fn finish_page(&self, page: Reply) -> Reply {
        let passed = &self.chain.middlewares[..self.passed];
        let position = passed.iter().position(|middleware| {
            let changes = self.response_changes(slice::from_ref(middleware), page.status, &HeaderMap::new());
            changes.page.is_some()
        });
        self.edit_reply(&passed[..position.unwrap_or(passed.len())], page)
    }

    fn response_changes(
        &self,
        middlewares: &[Arc<dyn Middleware>],
        status: StatusCode,
        headers: &HeaderMap,
    ) -> ResponseChanges {
        let mut context = ResponseContext {
            status,
            headers,
            state: &self.state,
            changes: ResponseChanges::default(),
        };
        // The last middleware that saw the request sees the response first.
        for middleware in middlewares.iter().rev() {
            middleware.response(&mut context);
        }
        context.changes
    }

    /// Normalizes the path, so that tasks get the same path that the rules matched (see [`path`]). Returns
    /// false for a path that no rule accepts.
    fn clean_path(&mut self, request: &Request<'_>) -> bool {
        let original = request.path_and_query;
        let Some(clean) = path::clean(original.path()) else {
            return false;
        };
        if clean != original.path() {
            self.changes.path_and_query = path::with_query(&clean, original.query());
        }
        true
    }

    fn edit_reply(&self, middlewares: &[Arc<dyn Middleware>], mut reply: Reply) -> Reply {
        if middlewares.is_empty() {
            return reply;
        }
        let mut headers: HeaderMap = reply.headers.into_iter().collect();
        let changes = self.response_changes(middlewares, reply.status, &headers);
        request::apply(&changes.headers, &mut headers);
        reply.headers = headers
            .iter()
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        reply
    }
}

#[cfg(test)]
mod tests;
