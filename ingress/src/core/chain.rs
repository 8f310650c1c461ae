//! Runs the middlewares of a router in order.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, StatusCode};

use super::middlewares::{Flow, Middleware, Notes, Pass, Passed};
use super::request::*;
use super::settings::Trusted;
use super::{path, request};

/// Time since the gateway started.
pub type Moment = Duration;

/// Shared by all requests of a router. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Chain {
    middlewares: Arc<[Arc<dyn Middleware>]>,
    trusted: Trusted,
}

/// A request on its way through the middlewares. Keep it until the client has the whole answer: `inflightreq` counts by it.
#[derive(Debug, Default)]
pub struct Run {
    chain: Chain,
    /// How many middlewares let it pass.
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
    /// Name in [`super::table::Table::target`].
    pub service: String,
    /// With its query.
    pub path: String,
}

impl Chain {
    pub fn new(middlewares: Vec<Arc<dyn Middleware>>, trusted: Trusted) -> Chain {
        Chain {
            middlewares: middlewares.into(),
            trusted,
        }
    }

    /// Answers 503 to everybody.
    pub fn closed() -> Chain {
        Chain::new(vec![Arc::new(Closed)], Trusted::default())
    }

    pub fn start(&self) -> Run {
        Run {
            chain: self.clone(),
            ..Run::default()
        }
    }

    /// Whether it lets only some clients pass.
    pub fn guards(&self) -> bool {
        self.middlewares.iter().any(|middleware| middleware.guards())
    }

    /// Whether [`Run::next`] may compute for milliseconds, or for half a second if a password's bcrypt hash is that strong. Then call
    /// it where that holds up nobody else, such as in `tokio::task::block_in_place`. False once the password is known to be right.
    pub fn is_slow(&self, request: &Request<'_>) -> bool {
        self.middlewares
            .iter()
            .any(|middleware| middleware.is_slow(request))
    }
}

/// Of a router that must not serve. See [`super::table::Router::closed`].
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
    /// To be called until it answers [`Step::Reply`] or [`Step::Forward`].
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

    /// `None`: nobody answered.
    pub fn answered(&mut self, answer: Option<Answer>) {
        self.answer = Some(answer);
    }

    /// Call it with the head of the task's answer, or of what the gateway answers in its place (502, 503 or 504).
    pub fn response(&self, status: StatusCode, headers: &HeaderMap) -> ResponseChanges {
        let mut passed = Passed {
            status,
            headers,
            notes: &self.notes,
            changes: ResponseChanges::default(),
        };
        // The last one that saw the request sees the answer first.
        for middleware in self.chain.middlewares[..self.passed].iter().rev() {
            middleware.response(&mut passed);
        }
        passed.changes
    }

    /// Tasks get the path as the rules saw it. See [`path`]. `false`: no rule can have seen it.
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

    /// The middlewares before the one that replies change its answer as they would a task's.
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
