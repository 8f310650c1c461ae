//! Runs the middlewares of a router in order.

use std::sync::Arc;

use http::{HeaderMap, StatusCode};

use super::middlewares::pass::{Flow, Middleware, Moment, Notes, Pass, Passed};
use super::request::*;
use super::settings::Trusted;
use super::{path, request};

/// The middlewares of a router, shared by all its requests. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Chain {
    middlewares: Arc<[Arc<dyn Middleware>]>,
    trusted: Trusted,
}

/// A request on its way through the middlewares. Keep this value until the client has the whole answer, because `inflightreq` counts the
/// request that long.
#[derive(Debug, Default)]
pub struct Run {
    chain: Chain,
    /// How many middlewares have let the request pass.
    passed: usize,
    is_started: bool,
    changes: Changes,
    notes: Notes,
    answer: Option<Option<Answer>>,
}

/// What is to be done next.
#[derive(Debug)]
pub enum Step {
    /// The client gets this answer.
    Reply(Reply),
    /// Ask, call [`Run::answered`], and then [`Run::next`] again.
    Ask(Question),
    /// The request goes to a task.
    Forward(Changes),
}

impl Chain {
    pub fn new(middlewares: Vec<Arc<dyn Middleware>>, trusted: Trusted) -> Chain {
        Chain {
            middlewares: middlewares.into(),
            trusted,
        }
    }

    /// A chain that answers 503 to everybody.
    pub fn closed() -> Chain {
        Chain::new(vec![Arc::new(Closed)], Trusted::default())
    }

    pub fn start(&self) -> Run {
        Run {
            chain: self.clone(),
            ..Run::default()
        }
    }

    /// Whether the chain lets only some clients pass.
    pub fn guards(&self) -> bool {
        self.middlewares.iter().any(|middleware| middleware.guards())
    }

    /// Whether [`Run::next`] has to check a password, which takes from milliseconds to half a second. Such a call belongs on a thread
    /// that serves nobody else. False once the password is known to be right.
    pub fn is_slow(&self, request: &Request<'_>) -> bool {
        self.middlewares
            .iter()
            .any(|middleware| middleware.is_slow(request))
    }
}

/// The only middleware of a router that must not serve. See [`super::table::Router::closed`].
#[derive(Debug)]
struct Closed;

impl Middleware for Closed {
    fn request(&self, _: &mut Pass<'_>) -> Flow {
        Flow::Reply(Reply::new(StatusCode::SERVICE_UNAVAILABLE))
    }

    fn guards(&self) -> bool {
        true
    }
}

impl Run {
    /// Runs the remaining middlewares. Call this until it returns [`Step::Reply`] or [`Step::Forward`].
    pub fn next(&mut self, request: &Request<'_>, now: Moment) -> Step {
        if !self.is_started {
            self.is_started = true;
            self.notes.is_tls = request.is_tls;
            if !self.clean_path(request) {
                return Step::Reply(Reply::new(StatusCode::BAD_REQUEST));
            }
        }
        while let Some(middleware) = self.chain.middlewares.get(self.passed) {
            let mut pass = Pass {
                request,
                now,
                trusted: &self.chain.trusted,
                changes: &mut self.changes,
                notes: &mut self.notes,
                answer: self.answer.take(),
            };
            match middleware.request(&mut pass) {
                Flow::Next => self.passed += 1,
                Flow::Ask(question) => return Step::Ask(question),
                Flow::Reply(reply) => return Step::Reply(self.finish(reply)),
            }
        }
        Step::Forward(std::mem::take(&mut self.changes))
    }

    /// Stores the answer to a [`Step::Ask`]. `None`: nobody answered.
    pub fn answered(&mut self, answer: Option<Answer>) {
        self.answer = Some(answer);
    }

    /// The changes to an answer with this head. The answer is the task's, or the gateway's 502, 503 or 504 in its place.
    pub fn response(&self, status: StatusCode, headers: &HeaderMap) -> ResponseChanges {
        let mut passed = Passed {
            status,
            headers,
            notes: &self.notes,
            changes: ResponseChanges::default(),
        };
        // The last middleware that saw the request sees the answer first.
        for middleware in self.chain.middlewares[..self.passed].iter().rev() {
            middleware.response(&mut passed);
        }
        passed.changes
    }

    /// Gives tasks the path as the rules saw it (see [`path`]). Returns false for a path that no rule accepts.
    fn clean_path(&mut self, request: &Request<'_>) -> bool {
        let written = request.path_and_query;
        let Some(clean) = path::clean(written.path()) else {
            return false;
        };
        if clean != written.path() {
            self.changes.path_and_query = path::with_query(&clean, written.query());
        }
        true
    }

    /// Lets the earlier middlewares change a middleware's reply, as they would change a task's answer.
    fn finish(&self, mut reply: Reply) -> Reply {
        if self.passed == 0 {
            return reply;
        }
        let mut headers: HeaderMap = reply.headers.into_iter().collect();
        request::apply(&self.response(reply.status, &headers).headers, &mut headers);
        reply.headers = headers
            .iter()
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        reply
    }
}

#[cfg(test)]
mod tests;
