//! Groups labels by router, service and middleware, using the list of known labels ([`known_labels`]).
//! Reports unknown, unsupported and duplicate labels.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::value_parser::Fields;
use crate::feed::Labels;
use crate::known_labels::{self, Section, Support};
use crate::label_problem::{LabelError, Problem, Severity, invalid};

#[derive(Debug, Default)]
pub struct GroupedLabels {
    /// Labels that belong to no router, service or middleware, by key without `traefik.`.
    pub general: Fields,
    pub routers: Vec<LabelGroup>,
    pub services: Vec<LabelGroup>,
    pub middlewares: Vec<Arc<MiddlewareSpec>>,
    /// Whether the service has a `skep.http.*` label that does not define a middleware.
    pub has_skep_labels: bool,
    pub problems: Vec<Problem>,
}

/// The labels of one router, service or middleware.
#[derive(Clone, Debug, Default)]
pub struct LabelGroup {
    /// The name of the router, service or middleware, as spelled in its first label.
    pub name: String,
    /// The common prefix of the labels, such as `traefik.http.routers.web`.
    pub label: String,
    pub fields: Fields,
    /// The error if one of the labels is unknown or not supported.
    pub refused: Option<LabelError>,
}

/// A middleware as its labels define it. Two middlewares with equal names and fields are the same.
pub type MiddlewareSpec = LabelGroup;

/// The groups that have been found so far, by lower-case name.
#[derive(Default)]
struct Groups {
    routers: BTreeMap<String, LabelGroup>,
    services: BTreeMap<String, LabelGroup>,
    middlewares: BTreeMap<String, LabelGroup>,
}

impl Groups {
    /// Returns the named group, and creates it if necessary. [`Section::Other`] has no groups.
    fn entry(&mut self, section: Section, name: &str) -> Option<&mut LabelGroup> {
        let groups = match section {
            Section::Routers => &mut self.routers,
            Section::Services => &mut self.services,
            Section::Middlewares => &mut self.middlewares,
            Section::Other => return None,
        };
        Some(groups.entry(name.to_string()).or_default())
    }
}

pub fn group_labels(labels: &Labels) -> GroupedLabels {
    let mut grouped = GroupedLabels::default();
    let mut groups = Groups::default();
    // If an option is set with both prefixes, the `skep.` label wins: it sorts before the `traefik.` label,
    // and is read first.
    for (label, value) in labels {
        let key = label.to_lowercase();
        if !key.starts_with("traefik.") && !key.starts_with("skep.http.") {
            continue;
        }
        let Some(found) = known_labels::find(&key) else {
            grouped.problems.push(unknown(label, &key));
            refuse(&mut groups, &key);
            continue;
        };
        grouped.has_skep_labels |= key.starts_with("skep.") && found.section != Section::Middlewares;
        let value = value.trim().to_string();
        let Some(named) = groups.entry(found.section, found.name) else {
            grouped.problems.extend(remark(label, found.label));
            grouped.general.insert(found.field.to_string(), value);
            continue;
        };
        if named.name.is_empty() {
            let end = key.len() - found.field.len() - 1;
            // Take the prefix from `label`, to keep the user's spelling. `end` is an offset in the lower-case
            // `key`, and may be invalid in `label` if lowercasing changed the length.
            named.label = label.get(..end).unwrap_or(&key[..end]).to_string();
            named.name = named.label.rsplit('.').next().unwrap_or_default().to_string();
        }
        if named.fields.contains_key(found.field) {
            let text = "is written twice; the value of `skep.` counts";
            grouped
                .problems
                .push(Problem::new(Severity::Warning, label, text));
            continue;
        }
        grouped.problems.extend(remark(label, found.label));
        if found.label.support == Support::No {
            named
                .refused
                .get_or_insert_with(|| invalid!("`{}` is not supported", found.field));
        }
        named.fields.insert(found.field.to_string(), value);
    }
    GroupedLabels {
        routers: groups.routers.into_values().collect(),
        services: groups.services.into_values().collect(),
        middlewares: groups.middlewares.into_values().map(Arc::new).collect(),
        ..grouped
    }
}

/// Disables a router, service or middleware that has an unknown label. The label could be a misspelt
/// `middlewares`, and the route would then be served without its password check.
fn refuse(groups: &mut Groups, key: &str) {
    let (section, name, field) = known_labels::split_key(key);
    let Some(named) = groups.entry(section, name) else {
        return;
    };
    if named.name.is_empty() {
        named.name = name.to_string();
        named.label = key
            .strip_suffix(field)
            .unwrap_or(key)
            .trim_end_matches('.')
            .to_string();
    }
    named
        .refused
        .get_or_insert_with(|| invalid!("there is no label `{field}`"));
}

fn unknown(label: &str, key: &str) -> Problem {
    let text = match known_labels::nearest(key) {
        Some(near) => format!("there is no such label; is it `{near}`?"),
        None => "there is no such label".to_string(),
    };
    Problem::new(Severity::Error, label, text)
}

fn remark(label: &str, known: &known_labels::Label) -> Option<Problem> {
    let (severity, text) = match known.support {
        Support::Partly => (Severity::Note, known.remark.to_string()),
        Support::No if known.remark.is_empty() => (Severity::Error, "is not supported".to_string()),
        Support::No => (Severity::Error, format!("is not supported. {}", known.remark)),
        // `traefik_v1.rs` reports the labels of Traefik v1.
        Support::Yes | Support::V1 => return None,
    };
    Some(Problem::new(severity, label, text))
}
