//! Stores all middlewares that labels define. Middlewares from the gateway's settings (`Feed::settings`)
//! correspond to Traefik's `@file`. The others come from the labels of services. `resolve.rs` looks
//! middlewares up by name.

use std::collections::HashMap;
use std::sync::Arc;

use super::context::{Middleware, Scope};
use crate::feed::Hosts;
use crate::label_problem::{LabelError, Problem, Severity};
use crate::labels::{MiddlewareSpec, Options, lookup_key};
use crate::settings::Settings;

#[derive(Debug, Default)]
pub struct Registry {
    pub entries: Vec<Entry>,
    /// The position of each middleware in `entries`, keyed by its service and its lower-case name.
    positions: HashMap<(String, String), usize>,
}

/// The service on which a label is set.
#[derive(Clone, Copy, Debug, Default)]
pub struct Owner<'a> {
    /// The service's name. Empty for the gateway.
    pub service: &'a str,
    /// The service's stack. Empty if it is in none.
    pub stack: &'a str,
    /// The middleware names that must not resolve to another stack. See
    /// [`crate::feed::ExposedService::bound_middlewares`].
    pub bound_middlewares: &'a [String],
    pub bound_load_balancers: &'a [String],
}

/// A middleware in the labels of one service.
#[derive(Clone, Copy, Debug)]
pub struct Definition<'a> {
    pub owner: Owner<'a>,
    pub hosts: &'a Hosts,
    pub spec: &'a Arc<MiddlewareSpec>,
}

#[derive(Debug)]
pub struct Entry {
    service: String,
    stack: String,
    bound_middlewares: Vec<String>,
    pub spec: Arc<MiddlewareSpec>,
    /// The middleware as built from its labels, before any names in them are resolved. It is reused when the
    /// registry is rebuilt.
    built: Result<Kind, LabelError>,
    /// The middleware with the names in its labels resolved, or the reason why no router can use it.
    pub kind: Result<Kind, LabelError>,
    /// Identifies the services that the middleware's references resolved to. See
    /// [`super::context::BoundMiddleware::resolved_to`].
    pub resolved_to: String,
}

#[derive(Clone, Debug)]
pub enum Kind {
    Single(Arc<dyn Middleware>),
    /// A chain: the names in `chain.middlewares`.
    Chain(Vec<String>),
}

impl Registry {
    /// Builds the registry. Unchanged middlewares are reused from the previous registry, with their counters
    /// and caches. The callback `target` takes a load balancer's name and the service that refers to it, and
    /// returns the load balancer's lookup key.
    pub fn new(
        definitions: &[Definition<'_>],
        settings: &Settings,
        target: &dyn Fn(&str, Owner<'_>) -> Result<String, LabelError>,
        previous: Option<&Registry>,
    ) -> (Registry, Vec<Problem>) {
        let mut registry = Registry::default();
        let mut problems = Vec::new();
        for Definition { owner, hosts, spec } in definitions.iter().copied() {
            let name = lookup_key(&spec.name);
            let before =
                previous.and_then(|previous| previous.entries.get(previous.position(owner.service, &name)?));
            let same =
                before.filter(|entry| entry.spec.fields == spec.fields && entry.spec.refused == spec.refused);
            let built = same.map_or_else(|| build(spec, settings), |entry| entry.built.clone());
            let mut entry = Entry {
                service: owner.service.to_string(),
                stack: owner.stack.to_string(),
                bound_middlewares: owner.bound_middlewares.to_vec(),
                spec: Arc::clone(spec),
                kind: built.clone(),
                built,
                resolved_to: String::new(),
            };
            let warning = entry.bind(&Scope {
                hosts,
                target: &|name| target(name, owner),
            });
            let problem = match &entry.built {
                Err(error) => Some(Problem::new(Severity::Error, &spec.label, error)),
                Ok(_) => warning.map(|text| Problem::new(Severity::Warning, &spec.label, text)),
            };
            problems.extend(problem.map(|problem| problem.for_service(owner.service)));
            registry
                .positions
                .insert((entry.service.clone(), name), registry.entries.len());
            registry.entries.push(entry);
        }
        (registry, problems)
    }

    /// Returns the position in `entries` of a middleware that `service` defines. `name` must be in lower
    /// case.
    pub fn position(&self, service: &str, name: &str) -> Option<usize> {
        self.positions
            .get(&(service.to_string(), name.to_string()))
            .copied()
    }
}

impl Entry {
    pub fn owner(&self) -> Owner<'_> {
        Owner {
            service: &self.service,
            stack: &self.stack,
            bound_middlewares: &self.bound_middlewares,
            // No load balancer is looked up through this `Owner`, because the entry's load balancer is
            // already resolved.
            bound_load_balancers: &[],
        }
    }

    /// Looks up the names in the middleware's labels. Returns a warning for users, if there is one.
    fn bind(&mut self, scope: &Scope<'_>) -> Option<String> {
        let Ok(Kind::Single(middleware)) = &self.built else {
            return None;
        };
        match middleware.bind(scope)? {
            Ok(bound) => {
                self.kind = Ok(Kind::Single(bound.middleware));
                self.resolved_to = bound.resolved_to;
                bound.warning
            }
            Err(error) => {
                self.kind = Err(error);
                None
            }
        }
    }
}

fn build(spec: &MiddlewareSpec, settings: &Settings) -> Result<Kind, LabelError> {
    if let Some(reason) = &spec.refused {
        return Err(reason.clone());
    }
    if super::kind(&spec.fields)? == "chain" {
        let names = Options::new(&spec.fields, "chain.").strings("middlewares");
        return Ok(Kind::Chain(names));
    }
    super::build(&spec.fields, settings).map(Kind::Single)
}
