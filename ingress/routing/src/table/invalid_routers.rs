//! Handles invalid routers that have access control. Their requests must not fall through to other routers of
//! the same stack.
//!
//! Such a router responds with 503 to every request that it may have been meant to match. It never takes a
//! request from another stack, because one typo could then close every site of the swarm.

use std::collections::HashMap;

use super::host_index::{Origin, Route};
use crate::rule::{MatchInput, MatchMode};

/// The invalid routers with access control, by stack.
#[derive(Debug, Default)]
pub struct InvalidRoutes(HashMap<String, Vec<Route>>);

impl InvalidRoutes {
    pub fn new(routes: &[Route]) -> InvalidRoutes {
        let mut stacks: HashMap<String, Vec<Route>> = HashMap::new();
        for route in routes
            .iter()
            .filter(|route| route.is_guarded && route.spec.estimate.is_some())
        {
            for origin in &route.origins {
                stacks
                    .entry(origin.stack.clone())
                    .or_default()
                    .push(route.clone());
            }
        }
        InvalidRoutes(stacks)
    }

    /// Returns the route that gets the request. This is `found`, unless an invalid route may have been meant
    /// to match instead.
    pub fn intercept<'a>(&'a self, found: &'a Route, subject: &MatchInput<'_>) -> &'a Route {
        let invalid = found.origins.iter().find_map(|origin| {
            let mut routes = self.0.get(&origin.stack)?.iter();
            routes.find(|invalid| overrides(invalid, origin, found.spec.priority, subject))
        });
        invalid.unwrap_or(found)
    }
}

fn overrides(invalid: &Route, origin: &Origin, priority: i64, subject: &MatchInput<'_>) -> bool {
    invalid.spec.estimate.as_ref().is_some_and(|estimate| {
        // Services without a stack are unrelated to each other. An invalid router of such a service therefore
        // overrides another service's route only if the invalid router's rule names specific hosts.
        let is_related = !origin.stack.is_empty()
            || estimate.rule.hosts().is_some()
            || invalid.origins.iter().any(|own| own.service == origin.service);
        is_related && estimate.priority >= priority && estimate.rule.matches(subject, MatchMode::Guarded)
    })
}
