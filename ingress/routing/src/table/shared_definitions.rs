//! Handles routers and load balancers (*targets*) that several services define under the same name. As in
//! Traefik (`pkg/provider/merge.go`), equal definitions are merged, and conflicting definitions are all
//! dropped.
//!
//! Unlike in Traefik, a target's name is local to its stack. If two stacks both have a target `web`, their
//! tasks are combined only for a router that both stacks define.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::router::Target;
use crate::feed::{Backend, ExposedService};
use crate::label_problem::{LabelError, invalid};
use crate::labels::{ParsedLabels, RouterSpec, TargetSpec, lookup_key};
use crate::middlewares::registry::{Definition, Owner};

/// A routed service, with the configuration parsed from its labels.
#[derive(Clone, Copy, Debug)]
pub struct RoutedService<'a> {
    pub service: &'a ExposedService,
    pub config: &'a ParsedLabels,
}

impl<'a> RoutedService<'a> {
    pub fn owner(&self) -> Owner<'a> {
        Owner {
            service: &self.service.name,
            stack: &self.service.stack,
            bound_middlewares: &self.service.bound_middlewares,
            bound_load_balancers: &self.service.bound_load_balancers,
        }
    }

    pub fn middlewares(&self) -> impl Iterator<Item = Definition<'a>> + use<'a> {
        let owner = self.owner();
        let hosts = &self.service.hosts;
        let specs = self.config.middlewares.iter();
        specs.map(move |spec| Definition { owner, hosts, spec })
    }
}

/// A merged target, with the reason if it cannot receive requests.
#[derive(Clone, Debug)]
pub struct MergedTarget {
    pub target: Arc<Target>,
    pub error: Option<String>,
}

/// All targets, indexed by lowercase name and then by stack.
#[derive(Debug)]
pub struct Targets<'a>(BTreeMap<String, BTreeMap<&'a str, Group<'a>>>);

/// The definitions of one name in one stack.
#[derive(Debug)]
struct Group<'a> {
    /// The lookup key for [`super::Table::target`]. It is the target's name, qualified with the stack if
    /// other stacks use the same name.
    key: String,
    definitions: Definitions<'a>,
    merged: MergedTarget,
}

type Definitions<'a> = Vec<(RoutedService<'a>, &'a TargetSpec)>;

impl<'a> Targets<'a> {
    /// Collects and merges the targets of all services. `previous` looks up a target of the previous table by
    /// key, so that unchanged targets are reused.
    pub fn new(served: &[RoutedService<'a>], previous: impl Fn(&str) -> Option<Arc<Target>>) -> Targets<'a> {
        let mut names: BTreeMap<String, BTreeMap<&str, Definitions<'a>>> = BTreeMap::new();
        for routed in served {
            for spec in &routed.config.targets {
                let stacks = names.entry(lookup_key(&spec.name)).or_default();
                stacks
                    .entry(routed.owner().stack)
                    .or_default()
                    .push((*routed, spec));
            }
        }
        let names = names.into_iter().map(|(name, stacks)| {
            let is_shared = stacks.len() > 1;
            let groups = stacks.into_iter().map(|(stack, definitions)| {
                // Names in labels never contain a dot, so `NAME.STACK` cannot collide with another target's
                // name.
                let key = if is_shared {
                    format!("{name}.{stack}")
                } else {
                    name.clone()
                };
                let mut merged = merge(&definitions);
                if let Some(same) = previous(&key).filter(|previous| *previous == merged.target) {
                    merged.target = same;
                }
                let group = Group {
                    key,
                    definitions,
                    merged,
                };
                (stack, group)
            });
            let groups: BTreeMap<_, _> = groups.collect();
            (name, groups)
        });
        Targets(names.collect())
    }

    /// Looks up a target by name, first in the owner's stack. Falls back to another stack only if exactly one
    /// stack defines the name.
    fn find(&self, name: &str, owner: Owner<'_>) -> Result<&Group<'a>, LabelError> {
        let missing = || invalid!("there is no service `{name}`");
        let stacks = self.0.get(&lookup_key(name)).ok_or_else(missing)?;
        match stacks.get(owner.stack) {
            Some(own) => Ok(own),
            None if owner.bound_load_balancers.contains(&name.to_lowercase()) => Err(invalid!(
                "the service `{name}` was defined in the same stack, and is gone"
            )),
            None if stacks.len() == 1 => stacks.values().next().ok_or_else(missing),
            None => {
                let services =
                    summarize_names(stacks.values().map(|group| group.merged.target.service.as_str()));
                Err(invalid!(
                    "the name `{name}` is ambiguous: the services {services} of other stacks define it"
                ))
            }
        }
    }

    /// Returns the lookup key of the target that `name` refers to.
    ///
    /// # Errors
    /// The name is unknown or ambiguous.
    pub fn key(&self, name: &str, owner: Owner<'_>) -> Result<String, LabelError> {
        self.find(name, owner).map(|group| group.key.clone())
    }

    /// Returns the merged target for a router that `owners` define.
    ///
    /// # Errors
    /// The name is unknown or ambiguous.
    pub fn for_router(&self, name: &str, owners: &[Owner<'_>]) -> Result<MergedTarget, LabelError> {
        let mut groups = BTreeMap::new();
        for owner in owners {
            let group = self.find(name, *owner)?;
            groups.insert(&group.key, group);
        }
        let groups: Vec<&Group<'_>> = groups.into_values().collect();
        if let [group] = groups[..] {
            return Ok(group.merged.clone());
        }
        let all = groups.iter().flat_map(|group| group.definitions.iter().copied());
        Ok(merge(&all.collect::<Vec<_>>()))
    }

    pub fn by_key(&self) -> HashMap<String, Arc<Target>> {
        let groups = self.0.values().flat_map(BTreeMap::values);
        groups
            .map(|group| (group.key.clone(), Arc::clone(&group.merged.target)))
            .collect()
    }
}

/// Lists only the first few names for an error message, because the full list may have a thousand entries.
fn summarize_names<'a>(names: impl ExactSizeIterator<Item = &'a str>) -> String {
    const MAX_NAMES: usize = 3;
    let others = names.len().saturating_sub(MAX_NAMES);
    let listed = names.take(MAX_NAMES).map(|name| format!("`{name}`"));
    let names_text: Vec<String> = listed
        .chain((others > 0).then(|| format!("{others} more")))
        .collect();
    names_text.join(" and ")
}

/// Merges the definitions of one name. `group` is not empty.
fn merge(group: &[(RoutedService<'_>, &TargetSpec)]) -> MergedTarget {
    let (first, spec) = group[0];
    let key = |spec: &TargetSpec| {
        (
            spec.port.clone().ok(),
            spec.scheme,
            spec.passes_host,
            spec.sticky.clone(),
        )
    };
    let other = group.iter().find(|(_, other)| key(other) != key(spec));
    let conflict = other.map(|(other, _)| {
        let first = &first.service.name;
        let second = &other.service.name;
        format!(
            "the services `{first}` and `{second}` define `{}` with different labels",
            spec.name
        )
    });
    let mut backends: Vec<Backend> = group.iter().flat_map(|(routed, _)| backends(*routed)).collect();
    let unreachable = group
        .iter()
        .map(|(routed, _)| &routed.service.error)
        .find(|error| !error.is_empty());
    let unreachable = unreachable.filter(|_| backends.is_empty()).cloned();
    let no_port = spec.port.as_ref().err().map(LabelError::to_string);
    let error = conflict.or(no_port).or(unreachable);
    if error.is_some() {
        backends.clear();
    }
    let target = Target {
        name: spec.name.clone(),
        service: first.service.name.clone(),
        backends,
        port: spec.port.clone().unwrap_or_default(),
        scheme: spec.scheme,
        passes_host: spec.passes_host,
        sticky: spec.sticky.clone(),
    };
    MergedTarget {
        target: Arc::new(target),
        error,
    }
}

fn backends(routed: RoutedService<'_>) -> Vec<Backend> {
    let service = routed.service;
    if !service.error.is_empty() {
        return Vec::new();
    }
    match service.vip {
        Some(address) if routed.config.by_vip && !service.tasks.is_empty() => vec![Backend {
            task_id: service.id.clone(),
            address,
        }],
        _ => service.tasks.clone(),
    }
}

/// A router, with the services that define it in the same way.
#[derive(Debug)]
pub struct RouterDefinition<'a> {
    /// The services that define the router; never empty.
    pub owners: Vec<Owner<'a>>,
    pub spec: &'a Arc<RouterSpec>,
    /// The error if other services define the router differently.
    pub conflict: Option<String>,
}

/// Collects the routers of all services. Equal definitions are merged; conflicting ones are returned
/// separately, each with an error.
pub fn routers<'a>(served: &[RoutedService<'a>]) -> Vec<RouterDefinition<'a>> {
    // Routers are grouped by name, then by rule.
    let mut names: BTreeMap<String, BTreeMap<&str, Vec<RouterDefinition<'a>>>> = BTreeMap::new();
    for routed in served {
        for spec in &routed.config.routers {
            let rules = names.entry(lookup_key(&spec.name)).or_default();
            let group = rules.entry(&spec.text).or_default();
            match group.iter_mut().find(|other| other.spec.is_equivalent(spec)) {
                Some(other) => other.owners.push(routed.owner()),
                None => group.push(RouterDefinition {
                    owners: vec![routed.owner()],
                    spec,
                    conflict: None,
                }),
            }
        }
    }
    let mut all = Vec::new();
    for rules in names.into_values() {
        let mut group: Vec<RouterDefinition<'a>> = rules.into_values().flatten().collect();
        group.sort_by_key(|defined| defined.owners[0].service);
        let conflict = (group.len() > 1).then(|| {
            let services = summarize_names(group.iter().map(|defined| defined.owners[0].service));
            format!("the services {services} define it with different labels")
        });
        all.extend(group.into_iter().map(|defined| RouterDefinition {
            conflict: conflict.clone(),
            ..defined
        }));
    }
    all
}
