//! Groups labels by subject, using the list of known labels ([`supported`]). Reports unknown, unsupported and duplicate labels.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::options::Fields;
use crate::core::problem::{Grade, Problem};
use crate::core::supported::{self, Section, Support};
use crate::feed::Labels;

#[derive(Debug, Default)]
pub struct Sorted {
    /// Labels that belong to no router, service or middleware, by key without `traefik.`.
    pub general: Fields,
    pub routers: Vec<Named>,
    pub services: Vec<Named>,
    pub middlewares: Vec<Arc<MiddlewareSpec>>,
    /// Whether there is a `skep.http.*` label other than those of middlewares.
    pub has_own: bool,
    pub problems: Vec<Problem>,
}

/// The labels of one router, service or middleware.
#[derive(Clone, Debug, Default)]
pub struct Named {
    /// The name as the first label spells it.
    pub name: String,
    /// The common prefix of the labels, such as `traefik.http.routers.web`.
    pub label: String,
    pub fields: Fields,
    /// The error if one of the labels is unknown or not supported.
    pub refused: Option<String>,
}

/// A middleware as its labels define it. Two middlewares with equal names and fields are the same.
pub type MiddlewareSpec = Named;

pub fn sort(labels: &Labels) -> Sorted {
    let mut sorted = Sorted::default();
    let mut groups: [BTreeMap<String, Named>; 3] = Default::default();
    // `skep.` sorts before `traefik.`, so a `skep.` label is read first and wins.
    for (label, value) in labels {
        let key = label.to_lowercase();
        if !key.starts_with("traefik.") && !key.starts_with("skep.http.") {
            continue;
        }
        let Some(found) = supported::find(&key) else {
            sorted.problems.push(unknown(label, &key));
            refuse(&mut groups, &key);
            continue;
        };
        let is_own = key.starts_with("skep.");
        let group = match found.section {
            Section::Routers => 0,
            Section::Services => 1,
            Section::Middlewares => 2,
            Section::Other => {
                sorted.has_own |= is_own;
                sorted.problems.extend(remark(label, found.label));
                sorted
                    .general
                    .insert(found.field.to_string(), value.trim().to_string());
                continue;
            }
        };
        sorted.has_own |= is_own && group != 2;
        let named = groups[group].entry(found.name.to_string()).or_default();
        if named.name.is_empty() {
            let end = key.len() - found.field.len() - 1;
            // The prefix has the same length in `label`, unless lower case changed the length.
            named.label = label.get(..end).unwrap_or(&key[..end]).to_string();
            named.name = named.label.rsplit('.').next().unwrap_or_default().to_string();
        }
        if named.fields.contains_key(found.field) {
            let text = "is written twice; the value of `skep.` counts";
            sorted.problems.push(Problem::new(Grade::Warning, label, text));
            continue;
        }
        sorted.problems.extend(remark(label, found.label));
        if found.label.support == Support::No {
            named
                .refused
                .get_or_insert_with(|| format!("`{}` is not supported", found.field));
        }
        named
            .fields
            .insert(found.field.to_string(), value.trim().to_string());
    }
    let [routers, services, middlewares] = groups.map(BTreeMap::into_values);
    Sorted {
        routers: routers.collect(),
        services: services.collect(),
        middlewares: middlewares.map(Arc::new).collect(),
        ..sorted
    }
}

/// Disables a router, service or middleware that has an unknown label. The label could be a misspelt `middlewares`, and the route would then be served without its password check.
fn refuse(groups: &mut [BTreeMap<String, Named>; 3], key: &str) {
    let (section, name, field) = supported::parts(key);
    let group = match section {
        Section::Routers => 0,
        Section::Services => 1,
        Section::Middlewares => 2,
        Section::Other => return,
    };
    let named = groups[group].entry(name.to_string()).or_default();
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
        .get_or_insert_with(|| format!("there is no label `{field}`"));
}

fn unknown(label: &str, key: &str) -> Problem {
    match supported::nearest(key) {
        Some(near) => Problem::new(
            Grade::Error,
            label,
            format!("there is no such label; is it `{near}`?"),
        ),
        None => Problem::new(Grade::Error, label, "there is no such label"),
    }
}

fn remark(label: &str, known: &supported::Label) -> Option<Problem> {
    let (grade, text) = match known.support {
        Support::Partly => (Grade::Note, known.remark.to_string()),
        Support::No if known.remark.is_empty() => (Grade::Error, "is not supported".to_string()),
        Support::No => (Grade::Error, format!("is not supported. {}", known.remark)),
        // `v1.rs` reports the labels of Traefik v1.
        Support::Yes | Support::V1 => return None,
    };
    Some(Problem::new(grade, label, text))
}
