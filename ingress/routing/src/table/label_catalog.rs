//! Reads the labels of all services, and decides which services are served. Keeps the results for reports and
//! for the next table.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use super::router_linker::State;
use super::shared_definitions::{RoutedService, Targets};
use crate::feed::{ExposedService, Feed};
use crate::label_problem::{Problem, Severity};
use crate::labels::{self, Exposure, ParsedLabels, RouterSpec};
use crate::middlewares::registry::{Definition, Owner, Registry};
use crate::settings::{Ports, Settings};

/// The parsed labels and settings that a table keeps for the next table and for reports.
#[derive(Debug, Default)]
pub struct Catalog {
    pub settings: Settings,
    pub router_statuses: Vec<RouterStatus>,
    /// Problems with settings, and with labels that conflict with other services' labels.
    pub problems: Vec<Problem>,
    /// The parsed labels, by service name.
    parsed: HashMap<String, CachedLabels>,
    keys: [RandomState; 2],
    pub registry: Registry,
}

/// A service's parsed labels, and a hash that shows whether the labels have changed.
#[derive(Debug)]
struct CachedLabels {
    hash: [u64; 2],
    labels: Arc<ParsedLabels>,
}

/// A router and its state.
#[derive(Debug)]
pub struct RouterStatus {
    /// The name of the swarm service that defines the router.
    pub service: String,
    /// The service's stack. Empty if it is in none.
    pub stack: String,
    /// Whether the service has neither `traefik.enable` nor `skep.http.*`.
    pub is_implied: bool,
    /// Whether another service has a different router with the same name.
    pub has_conflict: bool,
    pub spec: Arc<RouterSpec>,
    pub ports: Ports,
    pub state: State,
}

impl Catalog {
    pub fn new(feed: &Feed, previous: Option<&Catalog>) -> Catalog {
        let (mut settings, problems) = Settings::read(&feed.settings);
        settings.trusted.exclude(&feed.internal_networks);
        Catalog {
            settings,
            problems,
            keys: previous.map(|previous| previous.keys.clone()).unwrap_or_default(),
            ..Catalog::default()
        }
    }

    /// Parses a service's labels. Reuses the previous catalog's result if they are unchanged, because a new
    /// feed arrives with every change of any task.
    pub fn parse_labels(
        &mut self,
        service: &ExposedService,
        previous: Option<&Catalog>,
    ) -> Arc<ParsedLabels> {
        let hash = self
            .keys
            .each_ref()
            .map(|key| key.hash_one((&service.name, &service.labels)));
        let same = previous
            .and_then(|previous| previous.parsed.get(&service.name))
            .filter(|cached| cached.hash == hash);
        let parsed = same.map_or_else(
            || Arc::new(labels::parse(&service.name, &service.labels)),
            |cached| Arc::clone(&cached.labels),
        );
        let cached = CachedLabels {
            hash,
            labels: Arc::clone(&parsed),
        };
        self.parsed.insert(service.name.clone(), cached);
        parsed
    }

    /// Returns the reason why the entire service is not served, if any. The reason is empty if the service
    /// defines no route.
    pub fn exclusion_reason(&self, routed: &RoutedService<'_>) -> Option<String> {
        let not_enabled = || Some("its service has no label traefik.enable=true".to_string());
        match routed.config.exposure {
            Exposure::No => Some(String::new()),
            Exposure::Misconfigured => not_enabled(),
            Exposure::Implied if self.settings.is_strict => not_enabled(),
            Exposure::Implied | Exposure::Yes => self
                .unmet_constraint(routed)
                .map(|required| format!("its service has no label traefik.constraint-label={required}")),
        }
    }

    fn unmet_constraint(&self, routed: &RoutedService<'_>) -> Option<&String> {
        let required = self.settings.constraint.as_ref();
        required.filter(|required| routed.config.constraint.as_ref() != Some(*required))
    }

    pub fn record_excluded(&mut self, routed: &RoutedService<'_>) {
        let reason = self.exclusion_reason(routed).unwrap_or_default();
        if !reason.is_empty() {
            for spec in &routed.config.routers {
                self.record_router(routed.owner(), spec, State::NotServed(reason.clone()), false);
            }
        }
        if routed.config.exposure == Exposure::Implied && self.settings.is_strict {
            let text = "is missing, and the gateway is strict. 'skep gateway on --strict=false' serves all services whose labels name a router";
            let problem = Problem::new(Severity::Error, "traefik.enable", text);
            let problem = problem.with_suggestions(["traefik.enable=true".to_string()]);
            self.problems.push(problem.for_service(&routed.service.name));
        }
    }

    pub fn record_router(
        &mut self,
        owner: Owner<'_>,
        spec: &Arc<RouterSpec>,
        state: State,
        has_conflict: bool,
    ) {
        let cached = self.parsed.get(owner.service);
        self.router_statuses.push(RouterStatus {
            service: owner.service.to_string(),
            stack: owner.stack.to_string(),
            is_implied: cached.is_some_and(|cached| cached.labels.exposure == Exposure::Implied),
            has_conflict,
            spec: Arc::clone(spec),
            ports: self.ports(spec),
            state,
        });
    }

    /// Collects all middlewares. A service without a route can still define middlewares for other services.
    /// It can always do so with `skep.http.*` labels. Its `traefik.*` labels count only if the gateway is not
    /// in strict mode.
    pub fn build_registry(
        &mut self,
        feed: &Feed,
        served: &[RoutedService<'_>],
        excluded: &[RoutedService<'_>],
        targets: &Targets<'_>,
        previous: Option<&Catalog>,
    ) -> Registry {
        let gateway_labels = labels::group_labels(&feed.settings);
        self.problems.extend(gateway_labels.problems);
        let gateway_labels = gateway_labels.middlewares.iter().map(|spec| Definition {
            owner: Owner::default(),
            hosts: &feed.hosts,
            spec,
        });
        let mut definitions: Vec<Definition<'_>> = gateway_labels.collect();
        definitions.extend(served.iter().flat_map(RoutedService::middlewares));
        for routed in excluded {
            let all_count = !self.settings.is_strict
                && !routed.config.is_disabled
                && self.unmet_constraint(routed).is_none();
            let counts = |definition: &Definition<'_>| {
                all_count || definition.spec.label.to_lowercase().starts_with("skep.")
            };
            definitions.extend(routed.middlewares().filter(counts));
        }
        // Some middlewares depend on the settings, so none is reused after the settings have changed.
        let previous = previous
            .filter(|previous| previous.settings == self.settings)
            .map(|previous| &previous.registry);
        let target = |name: &str, owner: Owner<'_>| targets.key(name, owner);
        let (registry, problems) = Registry::new(&definitions, &self.settings, &target, previous);
        self.problems.extend(problems);
        registry
    }

    /// Returns the ports that a router listens on. A router with TLS accepts only HTTPS. A router with
    /// neither TLS nor entry points accepts only HTTP, because in Traefik a router without TLS never gets
    /// requests that arrive over TLS.
    pub fn ports(&self, spec: &RouterSpec) -> Ports {
        let mut ports = self.settings.ports(&spec.entry_points);
        if spec.tls.is_some() && (ports.http || ports.https) {
            (ports.http, ports.https) = (false, true);
        } else if spec.entry_points.is_empty() {
            ports.https = false;
        }
        ports
    }

    /// Returns the parsed labels of each service.
    pub fn parsed_labels(&self) -> impl Iterator<Item = &ParsedLabels> {
        self.parsed.values().map(|cached| &*cached.labels)
    }
}
