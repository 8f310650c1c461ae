//! Finds the middlewares that a label names. The search begins in the service that has the label, and
//! continues in that service's stack. All other services and the gateway are searched last. If several
//! middlewares match, they must behave alike; otherwise the name is ambiguous.
//!
//! `NAME@file` prefers the gateway's middleware, and `NAME@swarm` prefers a service's middleware. The
//! managers can restrict a name to the service's own stack (`bound_middlewares`). Such a name is never looked
//! up in other stacks.

use std::collections::HashMap;
use std::sync::Arc;

use super::context::Middleware;
use super::registry::{Kind, Owner, Registry};
use crate::label_problem::{LabelError, invalid};
use crate::labels::lookup_key;

/// Max middlewares per router, and max nesting depth of chains.
const MAX_MIDDLEWARES: usize = 100;

/// The result of a lookup: the positions of the middlewares in the registry, with all chains expanded.
type Resolved = Result<Vec<usize>, LabelError>;

/// Finds middlewares and caches the results, because thousands of routers may name the same middleware.
#[derive(Debug)]
pub struct Resolver<'a> {
    registry: &'a Registry,
    /// The positions of all definitions, by lower-case name and search scope.
    defined: HashMap<(String, SearchScope<'a>), Vec<usize>>,
    cache: HashMap<(String, SearchScope<'a>), Resolved>,
    /// The chains that are being expanded, to detect cycles.
    expanding: Vec<usize>,
}

/// A scope in which a name is looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum SearchScope<'a> {
    Service(&'a str),
    Stack(&'a str),
    Services,
    Gateway,
    All,
}

impl<'a> Resolver<'a> {
    pub fn new(registry: &'a Registry) -> Resolver<'a> {
        let mut defined: HashMap<_, Vec<usize>> = HashMap::new();
        for (position, entry) in registry.entries.iter().enumerate() {
            let Owner { service, stack, .. } = entry.owner();
            let scopes = match service {
                "" => vec![SearchScope::Gateway, SearchScope::All],
                _ => vec![
                    SearchScope::Service(service),
                    SearchScope::Stack(stack),
                    SearchScope::Services,
                    SearchScope::All,
                ],
            };
            for scope in scopes {
                defined
                    .entry((lookup_key(&entry.spec.name), scope))
                    .or_default()
                    .push(position);
            }
        }
        Resolver {
            registry,
            defined,
            cache: HashMap::new(),
            expanding: Vec::new(),
        }
    }

    /// Resolves the names in a router's `middlewares` label, in order. `owners` are the services that define
    /// the router.
    ///
    /// # Errors
    /// A middleware is missing, invalid or ambiguous. The router must then reject all requests.
    pub fn resolve(
        &mut self,
        names: &[String],
        owners: &[Owner<'a>],
    ) -> Result<Vec<Arc<dyn Middleware>>, LabelError> {
        let Some((first, others)) = owners.split_first() else {
            return Err(invalid!("no service defines it"));
        };
        let found = self.resolve_list(names, *first)?;
        for other in others {
            let theirs = self.resolve_list(names, *other)?;
            if !self.are_equivalent(&found, &theirs) {
                let first = first.service;
                let other = other.service;
                return Err(invalid!(
                    "it is ambiguous: the services `{first}` and `{other}` both define it, and mean different middlewares"
                ));
            }
        }
        let middlewares =
            found
                .into_iter()
                .filter_map(|position| match &self.registry.entries[position].kind {
                    Ok(Kind::Single(middleware)) => Some(Arc::clone(middleware)),
                    Ok(Kind::Chain(_)) | Err(_) => None,
                });
        Ok(middlewares.collect())
    }

    fn resolve_list(&mut self, references: &[String], owner: Owner<'a>) -> Resolved {
        let mut all = Vec::new();
        for reference in references {
            all.extend(self.resolve_one(reference, owner)?);
            if all.len() > MAX_MIDDLEWARES {
                return Err(too_many());
            }
        }
        Ok(all)
    }

    fn resolve_one(&mut self, reference: &str, owner: Owner<'a>) -> Resolved {
        let service = SearchScope::Service(owner.service);
        let stack = SearchScope::Stack(owner.stack);
        let provider = reference
            .split_once('@')
            .map_or("", |(_, provider)| provider.trim());
        let is_bound = owner.bound_middlewares.contains(&reference.to_lowercase());
        let scopes = match (provider, owner.service) {
            ("" | "swarm" | "docker", _) if is_bound => vec![service, stack],
            _ if is_bound => vec![SearchScope::Gateway, service, stack],
            ("swarm" | "docker", "") => vec![SearchScope::Services, SearchScope::Gateway],
            (_, "") => vec![SearchScope::Gateway, SearchScope::Services],
            ("", _) => vec![service, stack, SearchScope::All],
            ("swarm" | "docker", _) => vec![service, stack, SearchScope::Services, SearchScope::Gateway],
            _ => vec![SearchScope::Gateway, service, stack, SearchScope::Services],
        };
        let mut keys = scopes.into_iter().map(|scope| (lookup_key(reference), scope));
        let Some(key) = keys.find(|key| self.defined.contains_key(key)) else {
            let detail = if is_bound {
                " any more, and no other stack may replace it"
            } else {
                ""
            };
            return Err(invalid!("there is no middleware `{reference}`{detail}"));
        };
        if let Some(found) = self.cache.get(&key) {
            return found.clone();
        }
        let positions = self.defined.get(&key).cloned().unwrap_or_default();
        let found = self.expand_all(reference, &positions);
        self.cache.insert(key, found.clone());
        found
    }

    /// Expands all definitions of one name, and fails unless they are equivalent. `positions` is not empty.
    fn expand_all(&mut self, reference: &str, positions: &[usize]) -> Resolved {
        let registry = self.registry;
        let found = self.expand(reference, positions[0])?;
        for position in &positions[1..] {
            let theirs = self.expand(reference, *position)?;
            if self.are_equivalent(&found, &theirs) {
                continue;
            }
            let first = &registry.entries[positions[0]];
            let other = &registry.entries[*position];
            let reason = match (first.owner().service, other.owner().service) {
                ("", service) | (service, "") => format!(
                    "the gateway and the service `{service}` both define it; write `{reference}@file` or `{reference}@swarm`"
                ),
                (one, two) if first.spec.fields == other.spec.fields => {
                    format!(
                        "the services `{one}` and `{two}` both define it, and a name in it means something else for each"
                    )
                }
                (one, two) => format!("the services `{one}` and `{two}` define it with different labels"),
            };
            return Err(invalid!("its middleware `{reference}` is ambiguous: {reason}"));
        }
        Ok(found)
    }

    fn expand(&mut self, reference: &str, position: usize) -> Resolved {
        let registry = self.registry;
        let entry = &registry.entries[position];
        match &entry.kind {
            Err(error) => Err(invalid!("its middleware `{reference}` is wrong: {error}")),
            Ok(Kind::Single(_)) => Ok(vec![position]),
            Ok(Kind::Chain(_)) if self.expanding.contains(&position) => {
                Err(invalid!("its middleware `{reference}` contains itself"))
            }
            Ok(Kind::Chain(_)) if self.expanding.len() >= MAX_MIDDLEWARES => Err(too_many()),
            Ok(Kind::Chain(references)) => {
                self.expanding.push(position);
                let found = self.resolve_list(references, entry.owner());
                self.expanding.pop();
                found
            }
        }
    }

    fn are_equivalent(&self, left: &[usize], right: &[usize]) -> bool {
        let identity = |position: &usize| {
            let entry = &self.registry.entries[*position];
            (&entry.spec.fields, &entry.resolved_to)
        };
        left.iter().map(identity).eq(right.iter().map(identity))
    }
}

fn too_many() -> LabelError {
    invalid!("it has more than {MAX_MIDDLEWARES} middlewares")
}
