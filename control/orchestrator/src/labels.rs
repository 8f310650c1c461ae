//! Validates and reads `skep.*` labels, based on the table in `labels/table.rs`.
//!
//! A label that is unknown or on the wrong object has no effect, and may leave a port open. The API refuses
//! such a label when a user adds it. A label that is already stored, for example after a migration, only
//! causes warnings.

mod scope;
mod table;
#[cfg(test)]
mod tests;
mod value;

use skep_model::{EGRESS_LABEL, INGRESS_LABEL, InvalidValue, Labels, Nanos, ServiceSpec, invalid};
use strsim::osa_distance;

use crate::gateway::{is_gateway, starts_with_ignore_case};
use crate::state::{ClusterState, node_name};
pub use scope::Scope;
pub use table::{LABELS, Label};

const PREFIX: &str = "skep.";
const SEPARATORS: [char; 3] = ['.', '_', '-'];
/// The max length of a key for which a correction is suggested. Comparing longer keys is slow.
const MAX_SUGGESTION_KEY_LEN: usize = 128;
/// The max number of labels in the warnings about one object.
const MAX_WARNINGS: usize = 5;
/// Other words for the directions of network policy. The most similar key would have another meaning.
const SYNONYMS: [(&str, &str); 5] = [
    ("skep.network.allow", INGRESS_LABEL),
    ("skep.network.in", INGRESS_LABEL),
    ("skep.network.ingress", INGRESS_LABEL),
    ("skep.network.out", EGRESS_LABEL),
    ("skep.network.to", EGRESS_LABEL),
];

fn find(key: &str) -> Option<&'static Label> {
    LABELS.iter().find(|label| match label.name.strip_suffix('*') {
        Some(prefix) => starts_with_ignore_case(key, prefix),
        None => label.name == key,
    })
}

/// Reads a boolean label. Returns `None` if the label is absent or invalid.
pub fn flag(labels: &Labels, key: &str) -> Option<bool> {
    labels.get(key)?.parse().ok()
}

/// Reads a duration label. Returns `None` if the label is absent or invalid, or if its value is a keyword
/// such as `never`.
pub fn duration(labels: &Labels, key: &str) -> Option<Nanos> {
    parse_duration(key, labels.get(key)?)
}

/// Parses a duration within the limits of the label `key`.
pub fn parse_duration(key: &str, text: &str) -> Option<Nanos> {
    find(key)?.value.duration(text)
}

/// One label, and the kind of object that has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry<'a> {
    pub scope: Scope,
    pub key: &'a str,
    pub value: &'a str,
}

pub fn entries(scope: Scope, labels: &Labels) -> impl Iterator<Item = Entry<'_>> {
    labels.iter().map(move |(key, value)| Entry { scope, key, value })
}

/// The labels of a service, of its containers and of its volumes.
pub fn service_entries(spec: &ServiceSpec) -> impl Iterator<Item = Entry<'_>> {
    let scope = if is_gateway(spec) {
        Scope::Gateway
    } else {
        Scope::Service
    };
    let container = &spec.task.container;
    let volumes = container
        .mounts
        .iter()
        .flat_map(|mount| entries(Scope::Volume, &mount.volume.labels));
    entries(scope, &spec.labels)
        .chain(entries(Scope::TaskContainer, &container.labels))
        .chain(volumes)
}

impl Entry<'_> {
    /// Checks that the label's key is valid on this kind of object.
    ///
    /// # Errors
    /// The key begins with `skep.`, and is unknown or belongs on another kind of object.
    pub fn check_key(self) -> Result<(), InvalidValue> {
        let key = self.key;
        if !starts_with_ignore_case(key, PREFIX) {
            return Ok(());
        }
        let Some(label) = find(key) else {
            return Err(InvalidValue(match suggestion(key) {
                Some(suggested) => format!("unknown label {key} (did you mean {suggested}?)"),
                None => format!("unknown label {key} (docs/reference/labels.md lists all labels)"),
            }));
        };
        if self.scope.is_among(label.scopes) {
            return Ok(());
        }
        Err(invalid!(
            "label {key} has no effect on {}: {}",
            self.scope.noun(),
            label.scopes[0].advice()
        ))
    }

    /// Checks the label's value.
    ///
    /// # Errors
    /// The label applies to this object, and its value is invalid.
    pub fn check_value(self) -> Result<(), InvalidValue> {
        let Entry { scope, key, value } = self;
        let Some(label) = find(key).filter(|label| scope.is_among(label.scopes)) else {
            return Ok(());
        };
        let checked = label.value.check(label.keywords, value);
        checked.map_err(|reason| invalid!("invalid label {key}={value}: {reason}"))
    }

    /// Returns a warning if the prefix looks like a typo of `skep`, or if the key has other separators, as in
    /// `skep_network_isolate`. Such a label is never refused, because it may belong to another tool.
    fn misspelled_prefix(self) -> Option<String> {
        let (prefix, rest) = self.key.split_once(SEPARATORS)?;
        let is_close =
            prefix.len() <= PREFIX.len() && osa_distance(&prefix.to_ascii_lowercase(), "skep") <= 1;
        if !is_close || self.key.starts_with(PREFIX) {
            return None;
        }
        let key = format!("{PREFIX}{rest}");
        let with_dots = |key: &str| key.replace(SEPARATORS, ".").to_ascii_lowercase();
        let mut names = LABELS.iter().map(|label| label.name);
        let suggested = match find(&key) {
            Some(_) => &key,
            None => names.find(|name| with_dots(name) == with_dots(&key))?,
        };
        Some(format!(
            "label {} has no effect (did you mean {suggested}?)",
            self.key
        ))
    }
}

/// Checks that no driver option of a network is meant as one of Skep's labels.
///
/// # Errors
/// An option begins with `skep.`.
pub fn check_options(options: &Labels) -> Result<(), InvalidValue> {
    match options.keys().find(|key| starts_with_ignore_case(key, PREFIX)) {
        Some(key) => Err(invalid!(
            "{key} has no effect as a driver option: set it with --label"
        )),
        None => Ok(()),
    }
}

/// Suggests a valid key for a typo: the key that is most similar to `key`, or else a key with the same last
/// segment.
fn suggestion(key: &str) -> Option<String> {
    if key.len() > MAX_SUGGESTION_KEY_LEN {
        return None;
    }
    let key = key.to_ascii_lowercase();
    if let Some((_, label)) = SYNONYMS.iter().find(|(synonym, _)| *synonym == key) {
        return Some(label.to_string());
    }
    let name_and_option = key.splitn(4, '.').nth(3).unwrap_or("NAME.OPTION");
    let candidate = LABELS
        .iter()
        .map(|label| label.name.replace('*', name_and_option));
    let scored = candidate.map(|candidate| (osa_distance(&key, &candidate), candidate));
    let similar = scored.filter(|(distance, candidate)| {
        *distance <= key.len() / 4
            || (!candidate.starts_with("skep.http.")
                && candidate.rsplit('.').next() == key.rsplit('.').next())
    });
    similar.min().map(|(_, candidate)| candidate)
}

/// Describes the labels that have no effect.
pub fn warnings<'a>(entries: impl Iterator<Item = Entry<'a>>) -> Vec<String> {
    let key_error = |entry: Entry| entry.check_key().err().map(|error| error.0);
    let warnings = entries.filter_map(|entry| key_error(entry).or_else(|| entry.misspelled_prefix()));
    warnings.take(MAX_WARNINGS).collect()
}

/// Warns about Traefik labels on containers. Such labels are not refused, because a Traefik instance that
/// watches containers may read them.
pub fn traefik_warning(spec: &ServiceSpec) -> Option<String> {
    let mut keys = spec.task.container.labels.keys();
    let key = keys.find(|key| starts_with_ignore_case(key, "traefik.") && !spec.labels.contains_key(*key))?;
    Some(format!(
        "the gateway ignores the container label {key}: {}",
        Scope::Service.advice()
    ))
}

/// Lists the services, nodes, networks and the swarm itself if they have labels without effect. Each entry
/// has a title, such as `service web`, and a warning.
pub fn stored_warnings(state: &ClusterState) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut add = |kind: &str, name: &str, warnings: Vec<String>| {
        if !warnings.is_empty() {
            found.push((format!("{kind} {name}"), warnings.join("; ")));
        }
    };
    let has_gateway = crate::gateway::gateway(state).is_some();
    for spec in state.services.values().map(|service| &service.spec) {
        let mut all = warnings(service_entries(spec));
        all.extend(traefik_warning(spec).filter(|_| has_gateway));
        add("service", &spec.name, all);
    }
    for node in state.nodes.values() {
        add(
            "node",
            node_name(node),
            warnings(entries(Scope::Node, &node.spec.labels)),
        );
    }
    for spec in state.networks.values().map(|network| &network.spec) {
        add(
            "network",
            &spec.name,
            warnings(entries(Scope::Network, &spec.labels)),
        );
    }
    if let Some(cluster) = &state.cluster {
        add(
            "swarm",
            &cluster.id,
            warnings(entries(Scope::Swarm, &cluster.spec.labels)),
        );
    }
    found
}
