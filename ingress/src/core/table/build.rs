//! Makes the table: reads the labels of all services, leaves out those that are not to be served, and links the routers of the others
//! (`table/link.rs`).

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use super::Table;
use super::index::{Index, Route};
use super::link::{Linker, State};
use super::merge::{self, Served, Targets};
use crate::core::labels::{self, Asked, Exposure, RouterSpec};
use crate::core::middlewares::find::Finder;
use crate::core::middlewares::shelf::{Definition, Owner, Shelf};
use crate::core::problem::{Grade, Problem};
use crate::core::settings::{Ports, Settings};
use crate::feed::{Exposed, Feed};

/// What a table keeps for its successor and for reports.
#[derive(Debug, Default)]
pub struct Memory {
    pub settings: Settings,
    pub listed: Vec<Listed>,
    /// About settings, and about labels that are wrong only beside those of other services.
    pub problems: Vec<Problem>,
    /// By the service's name.
    read: HashMap<String, Read>,
    keys: [RandomState; 2],
    shelf: Shelf,
}

/// Labels that were read, and by what they are known again.
#[derive(Debug)]
struct Read {
    mark: [u64; 2],
    asked: Arc<Asked>,
}

/// A router and what became of it.
#[derive(Debug)]
pub struct Listed {
    /// Of the swarm.
    pub service: String,
    /// Empty: the service is in no stack.
    pub stack: String,
    /// The service has neither `traefik.enable` nor `skep.http.*`.
    pub is_implied: bool,
    /// Another service has a different router with the same name.
    pub has_conflict: bool,
    pub spec: Arc<RouterSpec>,
    pub ports: Ports,
    pub state: State,
}

pub fn build(feed: &Feed, former: Option<&Table>) -> Table {
    let former_memory = former.map(|table| &table.build);
    let (settings, problems) = Settings::read(&feed.settings);
    let mut memory = Memory {
        settings,
        problems,
        keys: former_memory
            .map(|former| former.keys.clone())
            .unwrap_or_default(),
        ..Memory::default()
    };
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
        routes.extend(router.map(|router| Route::new(router, Arc::clone(defined.spec), &ports)));
        memory.list(defined.owners[0], defined.spec, state, defined.conflict.is_some());
    }
    memory.shelf = shelf;
    Table {
        index: Index::new(routes),
        targets: targets.by_key(),
        build: memory,
        meters,
    }
}

impl Memory {
    /// Labels are read again only if they changed: the feed comes with each change of any task.
    fn read(&mut self, service: &Exposed, former: Option<&Memory>) -> Arc<Asked> {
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

    /// Why the whole service is not served.
    fn refusal(&self, one: &Served<'_>) -> Option<String> {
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

    fn list_left(&mut self, one: &Served<'_>) {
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

    fn list(&mut self, owner: Owner<'_>, spec: &Arc<RouterSpec>, state: State, has_conflict: bool) {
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

    /// A service without a route can still define middlewares for others: with our own labels, or with Traefik's if the gateway is
    /// not strict.
    fn new_shelf(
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
        // Some middlewares are made with settings in mind.
        let former = former
            .filter(|former| former.settings == self.settings)
            .map(|former| &former.shelf);
        let target = |name: &str, stack: &str| targets.key(name, stack);
        let (shelf, problems) = Shelf::new(&definitions, &self.settings, &target, former);
        self.problems.extend(problems);
        shelf
    }

    /// A router with TLS takes only HTTPS. One without TLS that names no entry points takes only HTTP: in Traefik, it does not compete
    /// with those that have TLS.
    fn ports(&self, spec: &RouterSpec) -> Ports {
        let mut ports = self.settings.ports(&spec.entry_points);
        if spec.tls.is_some() && (ports.http || ports.https) {
            (ports.http, ports.https) = (false, true);
        } else if spec.entry_points.is_empty() {
            ports.https = false;
        }
        ports
    }

    /// The labels of each service, as they were read.
    pub fn asked(&self) -> impl Iterator<Item = &Asked> {
        self.read.values().map(|read| &*read.asked)
    }
}
