//! Connects a router to its middlewares and its service. Decides whether the router serves requests, responds
//! with 503, or is dropped.
//!
//! A router that Traefik would drop is dropped here too, for example when two services define one name
//! differently. Other routers then get its requests. But a router with access control stays and responds with
//! 503. Otherwise, a mistake in its labels would expose the service.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::router::{Router, Target};
use super::shared_definitions::{MergedTarget, RouterDefinition, Targets};
use crate::label_problem::{LabelError, invalid};
use crate::labels::{Scheme, ServiceRef};
use crate::middleware_chain::Chain;
use crate::middlewares::registry::Owner;
use crate::middlewares::resolve::Resolver;
use crate::request_counters::Meters;
use crate::settings::{Ports, TrustedProxies};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    Serves,
    /// The router responds with 503, for this reason.
    Closed(String),
    /// The router takes no requests, for this reason.
    NotServed(String),
}

#[derive(Debug)]
pub struct Linker<'a> {
    pub resolver: Resolver<'a>,
    pub targets: &'a Targets<'a>,
    pub trusted: &'a TrustedProxies,
    pub meters: &'a Meters,
}

impl<'a> Linker<'a> {
    /// Builds the router, and returns it with its state. The router is `None` if it is not served.
    pub fn link(&mut self, defined: &RouterDefinition<'a>, ports: &Ports) -> (Option<Router>, State) {
        let RouterDefinition {
            owners,
            spec,
            conflict,
        } = defined;
        if !ports.http && !ports.https {
            let text = format!(
                "the gateway does not serve the entry point `{}`",
                spec.entry_points.join(", ")
            );
            return (None, State::NotServed(text));
        }
        let middlewares = match &spec.refused {
            Some(reason) => Err(reason.clone()),
            None => self.resolver.resolve(&spec.middlewares, owners),
        };
        let guards = middlewares.as_ref().map_or(true, |all| {
            all.iter().any(|middleware| middleware.restricts_access())
        });
        if let Err(error) = &spec.rule
            && !guards
        {
            return (None, State::NotServed(error.to_string()));
        }
        let middlewares = match &spec.estimate {
            Some(estimate) if guards => Err(estimate.error.clone()),
            _ => middlewares,
        };
        // A router with a redirect middleware works even if its service is missing or invalid.
        let redirects = middlewares
            .as_ref()
            .is_ok_and(|all| all.iter().any(|middleware| middleware.redirects()));
        let (target, fault) = match self.target(&spec.service, owners) {
            Ok(merged) => (Some(merged.target), merged.error),
            Err(fault) => (None, Some(fault.to_string())),
        };
        let is_dropped = conflict.is_some() || target.is_none();
        let fault = conflict.clone().or_else(|| fault.filter(|_| !redirects));
        let closed = match (&middlewares, fault) {
            (Err(error), _) => Some(error.to_string()),
            (_, Some(fault)) if is_dropped && !guards => return (None, State::NotServed(fault)),
            (_, fault) => fault,
        };
        let target = target.unwrap_or_else(|| Arc::new(empty_target(owners[0].service)));
        let router = Router {
            name: spec.name.clone(),
            meter: self.meters.get_or_create(&spec.name, &target.service),
            chain: match (&closed, middlewares) {
                (None, Ok(middlewares)) => Chain::new(middlewares, self.trusted.clone()),
                _ => Chain::closed(),
            },
            target,
            closed: closed.clone(),
        };
        (Some(router), closed.map_or(State::Serves, State::Closed))
    }

    fn target(&self, service_ref: &ServiceRef, owners: &[Owner<'_>]) -> Result<MergedTarget, LabelError> {
        match service_ref {
            ServiceRef::Ambiguous => Err(invalid!(
                "its service has several ports: write which one is meant into the label `service`"
            )),
            ServiceRef::Named(name) if name.to_lowercase().ends_with("@internal") => Err(invalid!(
                "`{name}` is a part of Traefik, and not needed with this gateway"
            )),
            ServiceRef::Named(name) => self.targets.for_router(name, owners),
        }
    }
}

/// Returns a target without tasks. Requests that are not redirected get 503.
fn empty_target(service: &str) -> Target {
    Target {
        name: String::new(),
        service: service.to_string(),
        backends: Vec::new(),
        port: 0,
        scheme: Scheme::Http,
        passes_host: true,
        sticky: None,
    }
}
