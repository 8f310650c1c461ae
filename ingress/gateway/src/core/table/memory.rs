//! Reads the labels of all services, and decides which services are served. Keeps the results for reports and for the next table.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use super::link::State;
use super::merge::{Served, Targets};
use crate::core::labels::{self, Asked, Exposure, RouterSpec};
use crate::core::middlewares::shelf::{Definition, Owner, Shelf};
use crate::core::problem::{Grade, Problem};
use crate::core::settings::{Ports, Settings};
use crate::feed::{Exposed, Feed};

/// The parsed labels and settings that a table keeps for the next table and for reports.
#[derive(Debug, Default)]
pub struct Memory {
    pub settings: Settings,
    pub listed: Vec<Listed>,
    /// Problems with settings, and with labels that conflict with other services' labels.
    pub problems: Vec<Problem>,
    /// The parsed labels, by service name.
    read: HashMap<String, Read>,
    keys: [RandomState; 2],
    pub shelf: Shelf,
}

/// A service's parsed labels, and a hash that shows whether the labels have changed.
#[derive(Debug)]
struct Read {
    mark: [u64; 2],
    asked: Arc<Asked>,
}

/// A router and its state.
#[derive(Debug)]
pub struct Listed {
    /// The name of the swarm's service.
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

impl Memory {
    pub fn new(feed: &Feed, former: Option<&Memory>) -> Memory {
        let (settings, problems) = Settings::read(&feed.settings);
        Memory {
            settings,
            problems,
            keys: former.map(|former| former.keys.clone()).unwrap_or_default(),
            ..Memory::default()
        }
    }

    /// Parses a service's labels. Reuses the result from `former` if they are unchanged, because a new feed arrives with every change of any task.
    pub fn read(&mut self, service: &Exposed, former: Option<&Memory>) -> Arc<Asked> {
        let mark = self
            .keys
            .each_ref()
            .map(|key| key.hash_one((&service.name, &service.labels)));
        let same = former
            .and_then(|former| former.read.get(&service.name))
            .filter(|read| read.mark == mark);
        let asked = same.map_or_else(
            || Arc::new(labels::read(&service.name, &service.labels)),
            |read| Arc::clone(&read.asked),
        );
        let read = Read {
            mark,
            asked: Arc::clone(&asked),
        };
        self.read.insert(service.name.clone(), read);
        asked
    }

    /// Returns the reason why the entire service is not served, if any. The reason is empty if the service asks for no route.
    pub fn refusal(&self, one: &Served<'_>) -> Option<String> {
        let not_enabled = || Some("its service has no label traefik.enable=true".to_string());
        match one.asked.exposure {
            Exposure::No => Some(String::new()),
            Exposure::Forgotten => not_enabled(),
            Exposure::Implied if self.settings.is_strict => not_enabled(),
            Exposure::Implied | Exposure::Yes => self
                .unmet_constraint(one)
                .map(|wanted| format!("its service has no label traefik.constraint-label={wanted}")),
        }
    }

    fn unmet_constraint(&self, one: &Served<'_>) -> Option<&String> {
        let wanted = self.settings.constraint.as_ref();
        wanted.filter(|wanted| one.asked.constraint.as_ref() != Some(*wanted))
    }

    pub fn list_left(&mut self, one: &Served<'_>) {
        let reason = self.refusal(one).unwrap_or_default();
        if !reason.is_empty() {
            for spec in &one.asked.routers {
                self.list(one.owner(), spec, State::NotServed(reason.clone()), false);
            }
        }
        if one.asked.exposure == Exposure::Implied && self.settings.is_strict {
            let text = "is missing, and the gateway is strict. 'skep gateway on --strict=false' serves all services whose labels name a router";
            let problem = Problem::new(Grade::Error, "traefik.enable", text);
            self.problems.push(Problem {
                service: one.service.name.clone(),
                ..problem.instead(["traefik.enable=true".to_string()])
            });
        }
    }

    pub fn list(&mut self, owner: Owner<'_>, spec: &Arc<RouterSpec>, state: State, has_conflict: bool) {
        let read = self.read.get(owner.service);
        self.listed.push(Listed {
            service: owner.service.to_string(),
            stack: owner.stack.to_string(),
            is_implied: read.is_some_and(|read| read.asked.exposure == Exposure::Implied),
            has_conflict,
            spec: Arc::clone(spec),
            ports: self.ports(spec),
            state,
        });
    }

    /// Collects all middlewares. A service without a route can still define middlewares for others: with Skep's labels, or with Traefik's
    /// if the gateway is not strict.
    pub fn new_shelf(
        &mut self,
        feed: &Feed,
        served: &[Served<'_>],
        left: &[Served<'_>],
        targets: &Targets<'_>,
        former: Option<&Memory>,
    ) -> Shelf {
        let own = labels::sort(&feed.settings);
        self.problems.extend(own.problems);
        let own = own.middlewares.iter().map(|spec| Definition {
            owner: Owner::default(),
            hosts: &feed.hosts,
            spec,
        });
        let mut definitions: Vec<Definition<'_>> = own.collect();
        definitions.extend(served.iter().flat_map(Served::middlewares));
        for one in left {
            let all_count =
                !self.settings.is_strict && !one.asked.is_disabled && self.unmet_constraint(one).is_none();
            let counts = |definition: &Definition<'_>| {
                all_count || definition.spec.label.to_lowercase().starts_with("skep.")
            };
            definitions.extend(one.middlewares().filter(counts));
        }
        // Some middlewares depend on the settings, so none is reused after the settings have changed.
        let former = former
            .filter(|former| former.settings == self.settings)
            .map(|former| &former.shelf);
        let target = |name: &str, owner: Owner<'_>| targets.key(name, owner);
        let (shelf, problems) = Shelf::new(&definitions, &self.settings, &target, former);
        self.problems.extend(problems);
        shelf
    }

    /// A router with TLS takes only HTTPS. A router without TLS or entry points takes only HTTP, because in Traefik it does not compete
    /// with routers that have TLS.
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
    pub fn asked(&self) -> impl Iterator<Item = &Asked> {
        self.read.values().map(|read| &*read.asked)
    }
}
