//! Finds routes by host, so that a lookup among 5,000 routers is as fast as among ten.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use super::router::Router;
use super::shared_definitions::RouterDefinition;
use crate::labels::RouterSpec;
use crate::rule::{HostKey, MatchInput, MatchMode};
use crate::settings::Ports;

#[derive(Debug, Default)]
pub struct Index {
    /// All routes, in matching order.
    pub routes: Vec<Route>,
    http: HostIndex,
    https: HostIndex,
    /// Whether any route with access control is on HTTPS only.
    pub has_https_only_guard: bool,
}

/// A router that takes requests.
#[derive(Clone, Debug)]
pub struct Route {
    pub router: Arc<Router>,
    pub spec: Arc<RouterSpec>,
    /// The services that define the router.
    pub origins: Vec<Origin>,
    pub on_http: bool,
    pub on_https: bool,
    /// Whether the router restricts access, or responds to every request with 503.
    pub is_guarded: bool,
    /// The route's position among all routes. The lowest position among the matching routes wins.
    pub order: u32,
}

#[derive(Clone, Debug)]
pub struct Origin {
    pub stack: String,
    pub service: String,
}

/// Maps hosts to the positions of their routes, in ascending order.
#[derive(Debug, Default)]
struct HostIndex {
    exact: HashMap<String, Vec<u32>>,
    /// The wildcard routes, by the part of the host after the first dot.
    wildcard: HashMap<String, Vec<u32>>,
    /// The routes that may match any host.
    any_host: Vec<u32>,
}

impl Route {
    pub fn new(router: Router, defined: &RouterDefinition<'_>, ports: &Ports) -> Route {
        let origins = defined.owners.iter().map(|owner| Origin {
            stack: owner.stack.to_string(),
            service: owner.service.to_string(),
        });
        Route {
            is_guarded: router.chain.restricts_access(),
            router: Arc::new(router),
            spec: Arc::clone(defined.spec),
            origins: origins.collect(),
            on_http: ports.http,
            on_https: ports.https,
            order: 0,
        }
    }

    /// Returns the only hosts that the route can match, or `None` if it may match any host.
    fn hosts(&self) -> Option<&BTreeSet<HostKey>> {
        self.spec.rule.as_ref().ok()?.hosts()
    }
}

impl HostIndex {
    fn add(&mut self, route: &Route) {
        let Some(keys) = route.hosts() else {
            self.any_host.push(route.order);
            return;
        };
        for key in keys {
            let (map, name) = match key {
                HostKey::Exact(name) => (&mut self.exact, name),
                HostKey::Wildcard(name) => (&mut self.wildcard, name),
            };
            map.entry(name.clone()).or_default().push(route.order);
        }
    }
}

impl Index {
    /// Sorts the routes by priority. At equal priority, routes with access control come first, so that a
    /// route with the same rule cannot bypass them. Next, exact hosts come before wildcards, and wildcards
    /// before all other rules. Remaining ties are broken by name, so that all nodes have the same order.
    pub fn new(mut routes: Vec<Route>) -> Index {
        routes.sort_by_cached_key(|route| {
            let width = match route.hosts() {
                Some(keys) if keys.iter().all(|key| matches!(key, HostKey::Exact(_))) => 0,
                Some(_) => 1,
                None => 2,
            };
            let target = &route.router.target;
            (
                Reverse(route.spec.priority),
                !route.is_guarded,
                width,
                route.router.name.clone(),
                target.service.clone(),
            )
        });
        let mut index = Index::default();
        for (order, route) in (0..).zip(&mut routes) {
            route.order = order;
            index.has_https_only_guard |= route.is_guarded && !route.on_http;
            if route.on_http {
                index.http.add(route);
            }
            if route.on_https {
                index.https.add(route);
            }
        }
        Index { routes, ..index }
    }

    pub fn find(&self, subject: &MatchInput<'_>, is_tls: bool) -> Option<&Route> {
        let hosts = if is_tls { &self.https } else { &self.http };
        let parent = subject.host.split_once('.').map_or("", |(_, parent)| parent);
        let exact = hosts.exact.get(subject.host).map_or(&[][..], Vec::as_slice);
        let wildcard = hosts.wildcard.get(parent).map_or(&[][..], Vec::as_slice);
        let mut lists = [exact, wildcard, &hosts.any_host];
        loop {
            // Merge the sorted lists: take the lowest remaining position.
            let next = lists
                .iter_mut()
                .filter(|list| !list.is_empty())
                .min_by_key(|list| list[0])?;
            let route = &self.routes[next[0] as usize];
            *next = &next[1..];
            let mode = if route.is_guarded {
                MatchMode::Guarded
            } else {
                MatchMode::Open
            };
            if let Ok(rule) = &route.spec.rule
                && rule.matches(subject, mode)
            {
                return Some(route);
            }
        }
    }
}
