//! Finds the router that a request goes to. `table/build.rs` builds the table from the services' labels. `table/merge.rs` resolves
//! names that several services define, and `table/link.rs` decides whether a router serves or is closed. `table/index.rs` keeps
//! look-ups fast.

mod build;
mod index;
mod link;
mod merge;

use std::collections::HashMap;
use std::sync::Arc;

use http::Uri;

use super::chain::Chain;
use super::meter::{Meter, Meters};
use super::problem::Problem;
use super::request::Request;
use super::rule::Subject;
use crate::feed::{Backend, Feed};
pub use build::Listed;
use index::Index;
pub use link::State;

/// Made anew whenever the feed changes. Look-ups by host do not slow down with the number of routers.
#[derive(Debug, Default)]
pub struct Table {
    index: Index,
    /// By the key that `table/merge.rs` gives them.
    targets: HashMap<String, Arc<Target>>,
    build: build::Memory,
    /// The same in all tables that follow each other.
    pub meters: Arc<Meters>,
}

#[derive(Debug)]
pub struct Router {
    /// As in its labels.
    pub name: String,
    pub chain: Chain,
    pub target: Arc<Target>,
    /// Why it answers 503 in place of its service, for users: a middleware of it is missing or invalid, or its service cannot be
    /// reached. Never its authentication alone is left out.
    pub closed: Option<String>,
    pub meter: Arc<Meter>,
}

/// The tasks that answer, and how they are spoken to.
#[derive(Debug, PartialEq, Eq)]
pub struct Target {
    /// As in its labels.
    pub name: String,
    /// Of the swarm.
    pub service: String,
    /// Empty: 503.
    pub backends: Vec<Backend>,
    pub port: u16,
    pub scheme: Scheme,
    /// The task gets the client's `Host` header; else its own address.
    pub passes_host: bool,
    pub sticky: Option<Sticky>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    Http,
    /// The task's certificate is not checked: nobody could know it.
    Https,
    /// HTTP/2 without TLS.
    H2c,
}

/// A cookie that leads a client to the same task again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sticky {
    pub name: String,
    /// What follows `NAME=VALUE` in `Set-Cookie`, such as `; Path=/; HttpOnly`.
    pub attributes: String,
}

/// Where a request goes.
#[derive(Debug)]
pub enum Way<'a> {
    Router(&'a Arc<Router>),
    /// A router has it on HTTPS only.
    ToHttps(Uri),
    /// 404.
    Nowhere,
}

impl Table {
    /// `former`: what is unchanged is taken from it, with all counters.
    pub fn new(feed: &Feed, former: Option<&Table>) -> Table {
        build::build(feed, former)
    }

    /// The router with the highest priority whose rule matches, as in Traefik. Unlike there, nobody gets around a router that guards
    /// its service by another spelling of the path (see [`super::path`]) or by plain HTTP.
    pub fn find(&self, request: &Request<'_>) -> Way<'_> {
        let Some(subject) = Subject::new(request) else {
            return Way::Nowhere;
        };
        let https = || self.index.find(&subject, true);
        if request.is_tls {
            return https().map_or(Way::Nowhere, |route| Way::Router(&route.router));
        }
        let redirects = self.build.settings.redirects;
        match self.index.find(&subject, false) {
            None if redirects && https().is_some() => self.to_https(request),
            None => Way::Nowhere,
            Some(route) => {
                let is_stricter =
                    |other: &index::Route| other.is_guarded && !other.on_http && other.order < route.order;
                // Few tables have such routers; others need no second look-up.
                if redirects && self.index.guards_https && https().is_some_and(is_stricter) {
                    return self.to_https(request);
                }
                Way::Router(&route.router)
            }
        }
    }

    /// By the key in [`super::chain::Page`].
    pub fn target(&self, key: &str) -> Option<&Arc<Target>> {
        self.targets.get(key)
    }

    /// All routers, also those that are not served.
    pub fn listed(&self) -> &[Listed] {
        &self.build.listed
    }

    pub fn problems(&self) -> impl Iterator<Item = &Problem> {
        self.build
            .problems
            .iter()
            .chain(self.build.asked().flat_map(|asked| &asked.problems))
    }

    fn to_https(&self, request: &Request<'_>) -> Way<'_> {
        let authority = request.authority();
        let host = authority
            .rfind(':')
            .filter(|at| !authority[*at..].contains(']'))
            .map_or(&*authority, |at| &authority[..at]);
        let port = self.build.settings.https_port;
        let authority = if port == 443 {
            host.to_string()
        } else {
            format!("{host}:{port}")
        };
        let uri = Uri::builder()
            .scheme("https")
            .authority(authority)
            .path_and_query(request.path_and_query.clone());
        uri.build().map_or(Way::Nowhere, Way::ToHttps)
    }
}

#[cfg(test)]
mod tests;
