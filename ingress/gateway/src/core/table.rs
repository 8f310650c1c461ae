//! Builds the table of routers, and finds the router for a request. `table/memory.rs` reads the services' labels. `table/merge.rs`
//! resolves names that several services define. `table/link.rs` decides whether a router can serve requests. `table/index.rs` keeps
//! look-ups fast. `table/invalid.rs` closes the paths of routers that cannot be parsed.

mod index;
mod invalid;
mod link;
mod memory;
mod merge;
mod router;

use std::collections::HashMap;
use std::sync::Arc;

use http::Uri;

use super::labels::Asked;
pub use super::labels::{Scheme, Sticky};
use super::meter::Meters;
use super::middlewares::find::Finder;
use super::problem::Problem;
use super::request::Request;
use super::rule::Subject;
use crate::feed::{Exposed, Feed};
use index::{Index, Route};
use invalid::InvalidRoutes;
use link::Linker;
pub use link::State;
pub use memory::Listed;
use memory::Memory;
use merge::{Served, Targets};
pub use router::{Router, Target};

/// The routing table. It is rebuilt whenever the feed changes. Look-ups by host do not slow down with the number of routers.
#[derive(Debug, Default)]
pub struct Table {
    index: Index,
    invalid: InvalidRoutes,
    /// The targets, by the key that `table/merge.rs` gives them.
    targets: HashMap<String, Arc<Target>>,
    /// The routers by name. A name has several routers if services define it differently.
    routers: HashMap<String, Vec<Arc<Router>>>,
    memory: Memory,
    /// The request counters. Each table inherits them from its predecessor.
    pub meters: Arc<Meters>,
}

/// The routing decision for a request.
#[derive(Debug)]
pub enum Way<'a> {
    Router(&'a Arc<Router>),
    /// Redirect to this URI, because the request's router accepts only HTTPS.
    ToHttps(Uri),
    /// No router matches. The client gets 404.
    Nowhere,
}

impl Table {
    /// Builds the table. Unchanged parts are taken from `former`, with their counters.
    pub fn new(feed: &Feed, former: Option<&Table>) -> Table {
        let former_memory = former.map(|table| &table.memory);
        let mut memory = Memory::new(feed, former_memory);
        let mut services: Vec<&Exposed> = feed.services.iter().collect();
        services.sort_by_key(|service| (&service.name, &service.id));
        let asked: Vec<Arc<Asked>> = services
            .iter()
            .map(|service| memory.read(service, former_memory))
            .collect();
        let all = services
            .iter()
            .zip(&asked)
            .map(|(service, asked)| Served { service, asked });
        let (served, left): (Vec<_>, Vec<_>) = all.partition(|one| memory.refusal(one).is_none());
        for one in &left {
            memory.list_left(one);
        }
        let targets = Targets::new(&served, |key| former?.targets.get(key).cloned());
        let shelf = memory.new_shelf(feed, &served, &left, &targets, former_memory);
        let meters = former.map(|table| Arc::clone(&table.meters)).unwrap_or_default();
        let trusted = memory.settings.trusted.clone();
        let mut linker = Linker {
            finder: Finder::new(&shelf),
            targets: &targets,
            trusted: &trusted,
            meters: &meters,
        };
        let mut routes = Vec::new();
        for defined in merge::routers(&served) {
            let ports = memory.ports(defined.spec);
            let (router, state) = linker.link(&defined, &ports);
            routes.extend(router.map(|router| Route::new(router, &defined, &ports)));
            memory.list(defined.owners[0], defined.spec, state, defined.conflict.is_some());
        }
        memory.shelf = shelf;
        let mut routers: HashMap<String, Vec<Arc<Router>>> = HashMap::new();
        for Route { router, .. } in &routes {
            routers
                .entry(router.name.clone())
                .or_default()
                .push(Arc::clone(router));
        }
        let invalid = InvalidRoutes::new(&routes);
        routes.retain(|route| route.spec.rule.is_ok());
        Table {
            index: Index::new(routes),
            invalid,
            targets: targets.by_key(),
            routers,
            memory,
            meters,
        }
    }

    /// Finds the matching router with the highest priority, as in Traefik. Unlike in Traefik, neither another spelling of the path (see [`super::path`]) nor plain HTTP bypasses a router with access control.
    pub fn find(&self, request: &Request<'_>) -> Way<'_> {
        let Some(subject) = Subject::new(request) else {
            return Way::Nowhere;
        };
        let https = || self.index.find(&subject, true);
        let take = |route| Way::Router(&self.invalid.intercept(route, &subject).router);
        if request.is_tls {
            return https().map_or(Way::Nowhere, take);
        }
        let redirects = self.memory.settings.redirects;
        match self.index.find(&subject, false) {
            None if redirects && https().is_some() => self.to_https(request),
            None => Way::Nowhere,
            Some(route) => {
                let is_stricter =
                    |other: &Route| other.is_guarded && !other.on_http && other.order < route.order;
                // Only tables with an HTTPS-only router with access control need the second look-up, and those are rare.
                if redirects && self.index.guards_https && https().is_some_and(is_stricter) {
                    return self.to_https(request);
                }
                take(route)
            }
        }
    }

    /// Returns the target with this key, as in [`super::request::Page`].
    pub fn target(&self, key: &str) -> Option<&Arc<Target>> {
        self.targets.get(key)
    }

    /// Returns this table's version of the target of a router from an earlier table. `None` if the router is gone or now has another target.
    pub fn renewed(&self, router: &Router) -> Option<&Arc<Target>> {
        let namesakes = self.routers.get(&router.name)?;
        let mut targets = namesakes.iter().map(|namesake| &namesake.target);
        targets.find(|target| target.name == router.target.name && target.service == router.target.service)
    }

    /// Returns all routers, including those that are not served.
    pub fn listed(&self) -> &[Listed] {
        &self.memory.listed
    }

    pub fn problems(&self) -> impl Iterator<Item = &Problem> {
        self.memory
            .problems
            .iter()
            .chain(self.memory.asked().flat_map(|asked| &asked.problems))
    }

    fn to_https(&self, request: &Request<'_>) -> Way<'_> {
        let authority = request.authority();
        let host = authority
            .rfind(':')
            .filter(|at| !authority[*at..].contains(']'))
            .map_or(&*authority, |at| &authority[..at]);
        let port = self.memory.settings.https_port;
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
