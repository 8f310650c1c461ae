//! Builds the table of routers, and finds the router for a request. `table/label_catalog.rs` reads the
//! services' labels. `table/shared_definitions.rs` resolves names that several services define.
//! `table/router_linker.rs` decides whether a router can serve requests. `table/host_index.rs` keeps lookups
//! fast. `table/invalid_routers.rs` closes the paths of routers that cannot be parsed.

mod host_index;
mod invalid_routers;
mod label_catalog;
mod router;
mod router_linker;
mod shared_definitions;

use std::collections::HashMap;
use std::sync::Arc;

use http::Uri;

use super::label_problem::Problem;
use super::labels::ParsedLabels;
pub use super::labels::{Scheme, Sticky};
use super::middlewares::resolve::Resolver;
use super::request::{Request, split_port};
use super::request_counters::Meters;
use super::rule::MatchInput;
use super::settings::Settings;
use crate::feed::{ExposedService, Feed};
use host_index::{Index, Route};
use invalid_routers::InvalidRoutes;
use label_catalog::Catalog;
pub use label_catalog::RouterStatus;
pub use router::{Router, Target};
use router_linker::Linker;
pub use router_linker::State;
use shared_definitions::{RoutedService, Targets};

/// The routing table. It is rebuilt whenever the feed changes. Lookups by host do not slow down with the
/// number of routers.
#[derive(Debug, Default)]
pub struct Table {
    index: Index,
    invalid: InvalidRoutes,
    /// The targets, by the key that `table/shared_definitions.rs` gives them.
    targets: HashMap<String, Arc<Target>>,
    /// The routers by name. A name has several routers if services define it differently.
    routers: HashMap<String, Vec<Arc<Router>>>,
    catalog: Catalog,
    /// The request counters. Each table inherits them from its predecessor.
    pub meters: Arc<Meters>,
}

/// The routing decision for a request.
#[derive(Debug)]
pub enum RouteDecision<'a> {
    Router(&'a Arc<Router>),
    /// Redirect to this URI, because the request's router accepts only HTTPS.
    RedirectToHttps(Uri),
    /// No router matches. The client gets 404.
    NotFound,
}

impl Table {
    /// Builds the table. Unchanged parts are reused from the previous table, with their counters.
    pub fn new(feed: &Feed, previous: Option<&Table>) -> Table {
        let previous_catalog = previous.map(|table| &table.catalog);
        let mut catalog = Catalog::new(feed, previous_catalog);
        let mut services: Vec<&ExposedService> = feed.services.iter().collect();
        services.sort_by_key(|service| (&service.name, &service.id));
        let parsed: Vec<Arc<ParsedLabels>> = services
            .iter()
            .map(|service| catalog.parse_labels(service, previous_catalog))
            .collect();
        let all = services
            .iter()
            .zip(&parsed)
            .map(|(service, parsed)| RoutedService {
                service,
                config: parsed,
            });
        let (served, excluded): (Vec<_>, Vec<_>) =
            all.partition(|routed| catalog.exclusion_reason(routed).is_none());
        for routed in &excluded {
            catalog.record_excluded(routed);
        }
        let targets = Targets::new(&served, |key| previous?.targets.get(key).cloned());
        let registry = catalog.build_registry(feed, &served, &excluded, &targets, previous_catalog);
        let meters = previous
            .map(|table| Arc::clone(&table.meters))
            .unwrap_or_default();
        let trusted = catalog.settings.trusted.clone();
        let mut linker = Linker {
            resolver: Resolver::new(&registry),
            targets: &targets,
            trusted: &trusted,
            meters: &meters,
        };
        let mut routes = Vec::new();
        for defined in shared_definitions::routers(&served) {
            let ports = catalog.ports(defined.spec);
            let (router, state) = linker.link(&defined, &ports);
            routes.extend(router.map(|router| Route::new(router, &defined, &ports)));
            catalog.record_router(defined.owners[0], defined.spec, state, defined.conflict.is_some());
        }
        catalog.registry = registry;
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
            catalog,
            meters,
        }
    }

    /// Finds the matching router with the highest priority, as in Traefik. Unlike in Traefik, a client cannot
    /// bypass a router with access control by using plain HTTP or another spelling of the path (see
    /// [`super::path`]).
    pub fn find(&self, request: &Request<'_>) -> RouteDecision<'_> {
        let Some(subject) = MatchInput::new(request) else {
            return RouteDecision::NotFound;
        };
        let https = || self.index.find(&subject, true);
        let take = |route| RouteDecision::Router(&self.invalid.intercept(route, &subject).router);
        if request.is_tls {
            return https().map_or(RouteDecision::NotFound, take);
        }
        let redirects = self.catalog.settings.redirects;
        match self.index.find(&subject, false) {
            None if redirects && https().is_some() => self.to_https(request),
            None => RouteDecision::NotFound,
            Some(route) => {
                let is_stricter =
                    |other: &Route| other.is_guarded && !other.on_http && other.order < route.order;
                // An HTTP request is redirected if an HTTPS-only router with access control outranks `route`.
                // Such routers are rare, so skip the HTTPS lookup if the table has none.
                if redirects && self.index.has_https_only_guard && https().is_some_and(is_stricter) {
                    return self.to_https(request);
                }
                take(route)
            }
        }
    }

    /// Returns the target with this key, as in [`super::request::ErrorPage`].
    pub fn target(&self, key: &str) -> Option<&Arc<Target>> {
        self.targets.get(key)
    }

    /// Returns this table's version of `router`, which comes from an earlier table. Returns `None` if the
    /// router is gone or now has another target.
    pub fn current_router(&self, router: &Router) -> Option<&Arc<Router>> {
        let mut same_name = self.routers.get(&router.name)?.iter();
        same_name.find(|other| {
            other.target.name == router.target.name && other.target.service == router.target.service
        })
    }

    /// Returns all routers, including those that are not served.
    pub fn router_statuses(&self) -> &[RouterStatus] {
        &self.catalog.router_statuses
    }

    pub fn settings(&self) -> &Settings {
        &self.catalog.settings
    }

    pub fn problems(&self) -> impl Iterator<Item = &Problem> {
        self.catalog
            .problems
            .iter()
            .chain(self.catalog.parsed_labels().flat_map(|labels| &labels.problems))
    }

    fn to_https(&self, request: &Request<'_>) -> RouteDecision<'_> {
        let authority = request.authority();
        let (host, _) = split_port(&authority);
        let port = self.catalog.settings.https_port;
        let authority = if port == 443 {
            host.to_string()
        } else {
            format!("{host}:{port}")
        };
        let uri = Uri::builder()
            .scheme("https")
            .authority(authority)
            .path_and_query(request.path_and_query.clone());
        uri.build()
            .map_or(RouteDecision::NotFound, RouteDecision::RedirectToHttps)
    }
}

#[cfg(test)]
mod tests;
