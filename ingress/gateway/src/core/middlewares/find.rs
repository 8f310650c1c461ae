//! Finds the middlewares that a label names. The search begins in the service that has the label, and continues in that service's
//! stack. Last come all other services and the gateway. If several middlewares match, they must behave alike; otherwise the name is
//! ambiguous.
//!
//! `NAME@file` prefers the gateway's middleware, and `NAME@swarm` prefers a service's middleware. A name that the managers have
//! bound to its stack is never looked up in other stacks.

use std::collections::HashMap;
use std::sync::Arc;

use super::pass::Middleware;
use super::shelf::{Kind, Owner, Shelf};
use crate::core::labels::plain;

/// Max middlewares per router, and max nesting depth of chains.
const LIMIT: usize = 100;

/// The registry positions of middlewares, with all chains expanded, or an error message for users.
type Found = Result<Vec<usize>, String>;

/// Finds middlewares and caches the results, because thousands of routers may name the same middleware.
#[derive(Debug)]
pub struct Finder<'a> {
    shelf: &'a Shelf,
    /// The positions of all definitions, by lower-case name and search scope.
    defined: HashMap<(String, Among<'a>), Vec<usize>>,
    found: HashMap<(String, Among<'a>), Found>,
    /// The chains that are being expanded, to detect cycles.
    open: Vec<usize>,
}

/// A scope in which a name is looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Among<'a> {
    Service(&'a str),
    Stack(&'a str),
    Services,
    Gateway,
    All,
}

impl<'a> Finder<'a> {
    pub fn new(shelf: &'a Shelf) -> Finder<'a> {
        let mut defined: HashMap<_, Vec<usize>> = HashMap::new();
        for (position, item) in shelf.items.iter().enumerate() {
            let Owner { service, stack, .. } = item.owner();
            let places = match service {
                "" => vec![Among::Gateway, Among::All],
                _ => vec![
                    Among::Service(service),
                    Among::Stack(stack),
                    Among::Services,
                    Among::All,
                ],
            };
            for among in places {
                defined
                    .entry((plain(&item.spec.name), among))
                    .or_default()
                    .push(position);
            }
        }
        Finder {
            shelf,
            defined,
            found: HashMap::new(),
            open: Vec::new(),
        }
    }

    /// Resolves the names in a router's `middlewares` label, in order. `owners` are the services that define the router.
    ///
    /// # Errors
    /// Returns a message for users if a middleware is missing, invalid or ambiguous. The router must then reject all requests.
    pub fn take(
        &mut self,
        names: &[String],
        owners: &[Owner<'a>],
    ) -> Result<Vec<Arc<dyn Middleware>>, String> {
        let Some((first, others)) = owners.split_first() else {
            return Err("no service defines it".to_string());
        };
        let found = self.list(names, *first)?;
        for other in others {
            let theirs = self.list(names, *other)?;
            if !self.are_alike(&found, &theirs) {
                let (first, other) = (first.service, other.service);
                return Err(format!(
                    "it is ambiguous: the services `{first}` and `{other}` both define it, and mean different middlewares"
                ));
            }
        }
        let middlewares = found
            .into_iter()
            .filter_map(|position| match &self.shelf.items[position].kind {
                Ok(Kind::One(middleware)) => Some(Arc::clone(middleware)),
                Ok(Kind::List(_)) | Err(_) => None,
            });
        Ok(middlewares.collect())
    }

    fn list(&mut self, references: &[String], owner: Owner<'a>) -> Found {
        let mut all = Vec::new();
        for reference in references {
            all.extend(self.one(reference, owner)?);
            if all.len() > LIMIT {
                return Err(too_many());
            }
        }
        Ok(all)
    }

    fn one(&mut self, reference: &str, owner: Owner<'a>) -> Found {
        let (service, stack) = (Among::Service(owner.service), Among::Stack(owner.stack));
        let place = reference.split_once('@').map_or("", |(_, place)| place.trim());
        let is_bound = owner.bound_middlewares.contains(&reference.to_lowercase());
        let order = match (place, owner.service) {
            ("" | "swarm" | "docker", _) if is_bound => vec![service, stack],
            _ if is_bound => vec![Among::Gateway, service, stack],
            ("swarm" | "docker", "") => vec![Among::Services, Among::Gateway],
            (_, "") => vec![Among::Gateway, Among::Services],
            ("", _) => vec![service, stack, Among::All],
            ("swarm" | "docker", _) => vec![service, stack, Among::Services, Among::Gateway],
            _ => vec![Among::Gateway, service, stack, Among::Services],
        };
        let mut keys = order.into_iter().map(|among| (plain(reference), among));
        let Some(key) = keys.find(|key| self.defined.contains_key(key)) else {
            let why = if is_bound {
                " any more, and no other stack may replace it"
            } else {
                ""
            };
            return Err(format!("there is no middleware `{reference}`{why}"));
        };
        if let Some(found) = self.found.get(&key) {
            return found.clone();
        }
        let positions = self.defined.get(&key).cloned().unwrap_or_default();
        let found = self.agreed(reference, &positions);
        self.found.insert(key, found.clone());
        found
    }

    /// Expands all definitions of one name, and fails unless they are equivalent. `positions` is not empty.
    fn agreed(&mut self, reference: &str, positions: &[usize]) -> Found {
        let shelf = self.shelf;
        let found = self.expand(reference, positions[0])?;
        for position in &positions[1..] {
            let theirs = self.expand(reference, *position)?;
            if self.are_alike(&found, &theirs) {
                continue;
            }
            let (first, other) = (&shelf.items[positions[0]], &shelf.items[*position]);
            let why = match (first.owner().service, other.owner().service) {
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
            return Err(format!("its middleware `{reference}` is ambiguous: {why}"));
        }
        Ok(found)
    }

    fn expand(&mut self, reference: &str, position: usize) -> Found {
        let shelf = self.shelf;
        let item = &shelf.items[position];
        match &item.kind {
            Err(error) => Err(format!("its middleware `{reference}` is wrong: {error}")),
            Ok(Kind::One(_)) => Ok(vec![position]),
            Ok(Kind::List(_)) if self.open.contains(&position) => {
                Err(format!("its middleware `{reference}` contains itself"))
            }
            Ok(Kind::List(_)) if self.open.len() >= LIMIT => Err(too_many()),
            Ok(Kind::List(references)) => {
                self.open.push(position);
                let found = self.list(references, item.owner());
                self.open.pop();
                found
            }
        }
    }

    fn are_alike(&self, left: &[usize], right: &[usize]) -> bool {
        let essence = |position: &usize| {
            let item = &self.shelf.items[*position];
            (&item.spec.fields, &item.meaning)
        };
        left.iter().map(essence).eq(right.iter().map(essence))
    }
}

fn too_many() -> String {
    format!("it has more than {LIMIT} middlewares")
}
