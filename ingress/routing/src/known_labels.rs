//! Describes the known labels and whether the gateway supports them. Both the label parser and the table in
//! `docs/reference/gateway-labels.md` use the list in `known_labels/list.rs`, so they always agree.

mod list;

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::label_problem::{LabelError, invalid};
use list::LABELS;
pub use list::{Label, Support};
use strsim::levenshtein as distance;

/// A user's label, matched to a known label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LabelMatch<'a> {
    pub label: &'static Label,
    pub section: Section,
    /// The name that the user gave to a router, service or middleware; otherwise empty.
    pub name: &'a str,
    /// The part of the key after `name`, or the entire key if there is no name.
    pub field: &'a str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    Routers,
    Services,
    Middlewares,
    Other,
}

static BY_KEY: LazyLock<HashMap<&str, &Label>> =
    LazyLock::new(|| LABELS.iter().map(|label| (label.key, label)).collect());

/// Returns all known labels, in the order of `docs/reference/gateway-labels.md`.
pub fn all() -> &'static [Label] {
    LABELS
}

/// Finds the known label for `key`, which must be in lower case.
pub fn find(key: &str) -> Option<LabelMatch<'_>> {
    let body = without_prefix(key);
    let (section, name, field) = split(body);
    let kind = pattern(body);
    // A known key may end in `*` (one user-chosen name, such as a header's) or in `**` (any suffix).
    let named = || BY_KEY.get(format!("{}.*", kind.rsplit_once('.')?.0).as_str());
    let below = || {
        let mut parents = kind.match_indices('.').map(|(at, _)| &kind[..at]);
        parents.find_map(|parent| BY_KEY.get(format!("{parent}.**").as_str()))
    };
    let label = BY_KEY
        .get(kind.as_str())
        .or_else(named)
        .or_else(below)
        .or_else(|| find_v1_segment(body))?;
    Some(LabelMatch {
        label,
        section,
        name,
        field,
    })
}

/// Checks that a `skep.http.*` label is known. Other labels always pass.
///
/// # Errors
/// Fails if the key begins with `skep.http.` and is unknown.
pub fn check_skep_label(key: &str) -> Result<(), LabelError> {
    let lower = key.to_lowercase();
    if !lower.starts_with("skep.http.") || find(&lower).is_some() {
        return Ok(());
    }
    Err(match nearest(&lower) {
        Some(known) => invalid!("unknown label {key} (did you mean {known}?)"),
        None => invalid!("unknown label {key} (docs/reference/gateway-labels.md lists all options)"),
    })
}

/// Returns the known key that is closest to `key`, with the user's names filled in. Used for the hint after a
/// typo.
pub fn nearest(key: &str) -> Option<String> {
    let body = without_prefix(key);
    let kind = pattern(body);
    // No known label is close to such a long key, and the comparison would take seconds.
    if kind.len() > 256 {
        return None;
    }
    let known = LABELS
        .iter()
        .filter(|label| !label.key.contains("**") && label.support != Support::V1);
    // Prefer keys with the same last component, because users are more likely to omit a component in the
    // middle than to get the last one wrong.
    let last = |key: &str| key.rsplit('.').next().map(str::to_string);
    let weight = |key| distance(&kind, key) + if last(key) == last(&kind) { 0 } else { 3 };
    let label = known.min_by_key(|label| weight(label.key))?;
    let known = label
        .key
        .replace("[*]", "[0]")
        .replacen('*', split(body).1, 1)
        .replace('*', "NAME");
    (distance(&kind, label.key) * 4 <= kind.len())
        .then(|| format!("{}{known}", &key[..key.len() - body.len()]))
}

/// Renders the Markdown table of all labels for `docs/reference/gateway-labels.md`.
pub fn markdown() -> String {
    let mut table = String::from("| label | example | supported | remark |\n|---|---|---|---|\n");
    for label in LABELS.iter().filter(|label| label.support != Support::V1) {
        let prefix = if label.key.starts_with("skep.") {
            ""
        } else {
            "traefik."
        };
        let key = label
            .key
            .replace("[*]", "[0]")
            .replace("**", "...")
            .replace('*', "NAME");
        let support = match label.support {
            Support::Yes => "yes",
            Support::Partly => "partly",
            Support::No | Support::V1 => "no",
        };
        let example = label.example.replace('|', "\\|");
        let example = match example.as_str() {
            "" => String::new(),
            text if text.contains('`') => format!("`` {text} ``"),
            text => format!("`{text}`"),
        };
        table.push_str(&format!(
            "| `{prefix}{key}` | {example} | {support} | {} |\n",
            label.remark
        ));
    }
    table
}

/// Splits a key, known or not, into its section, the name that the user chose, and the rest. `traefik.http.`
/// and `skep.http.` mean the same.
pub fn split_key(key: &str) -> (Section, &str, &str) {
    split(without_prefix(key))
}

fn without_prefix(key: &str) -> &str {
    match key.strip_prefix("skep.") {
        Some(body) if body.starts_with("http.") && !matches!(body, "http.port" | "http.network") => body,
        _ => key.strip_prefix("traefik.").unwrap_or(key),
    }
}

fn split(body: &str) -> (Section, &str, &str) {
    let mut parts = body.splitn(4, '.');
    let (Some("http"), Some(section), Some(name)) = (parts.next(), parts.next(), parts.next()) else {
        return (Section::Other, "", body);
    };
    let section = match section {
        "routers" => Section::Routers,
        "services" => Section::Services,
        "middlewares" => Section::Middlewares,
        _ => Section::Other,
    };
    (section, name, parts.next().unwrap_or_default())
}

/// Converts a label key without its prefix (`body`) to a pattern, with `*` in place of names and indexes.
fn pattern(body: &str) -> String {
    let parts: Vec<&str> = body.splitn(4, '.').collect();
    let ["http", section, _, field] = parts[..] else {
        return body.to_string();
    };
    let field = match (field.find('['), field.find(']')) {
        (Some(start), Some(end)) if start < end => format!("{}[*{}", &field[..start], &field[end..]),
        _ => field.to_string(),
    };
    format!("http.{section}.*.{field}")
}

/// Finds a Traefik v1 label that belongs to a *segment*, one of several named routes of a service:
/// `traefik.NAME.frontend.rule`.
fn find_v1_segment(body: &str) -> Option<&'static &'static Label> {
    let (segment, rest) = body.split_once('.')?;
    let is_v1 = !matches!(
        segment,
        "http" | "tcp" | "udp" | "tls" | "docker" | "swarm" | "skep"
    );
    let kind = if rest.starts_with("frontend.") {
        "*.frontend.**"
    } else {
        &format!("*.{rest}")
    };
    BY_KEY.get(kind).filter(|_| is_v1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_found_with_their_names() {
        let found = find("traefik.http.routers.my-app.tls.domains[3].main").unwrap();
        assert_eq!(
            (found.section, found.name, found.field),
            (Section::Routers, "my-app", "tls.domains[3].main")
        );
        assert_eq!(found.label.key, "http.routers.*.tls.domains[*].main");
        assert_eq!(
            find("skep.http.routers.a.rule"),
            find("traefik.http.routers.a.rule")
        );
        let key = |key| find(key).map(|found| found.label.key);
        let cases = [
            (
                "traefik.http.middlewares.a.headers.customrequestheaders.x-a",
                "http.middlewares.*.headers.customrequestheaders.*",
            ),
            (
                "traefik.http.middlewares.a.plugin.x.y.z",
                "http.middlewares.*.plugin.**",
            ),
            ("traefik.tcp.routers.a.rule", "tcp.**"),
            ("skep.http.port", "skep.http.port"),
            ("traefik.frontend.rule", "frontend.**"),
            ("traefik.admin.frontend.rule", "*.frontend.**"),
            ("traefik.admin.port", "*.port"),
        ];
        for (written, expected) in cases {
            assert_eq!(key(written), Some(expected), "{written}");
        }
        for unknown in [
            "http.routers.a",
            "http.routers.a.rules",
            "http.middlewares.a.basicauth",
            "http.port",
            "nonsense",
        ] {
            assert!(find(&format!("traefik.{unknown}")).is_none(), "{unknown}");
        }
    }

    #[test]
    fn suggests_nearest_label_for_typo() {
        let cases = [
            (
                "traefik.http.routers.web.entrypoint",
                Some("traefik.http.routers.web.entrypoints"),
            ),
            (
                "skep.http.routers.web.middleware",
                Some("skep.http.routers.web.middlewares"),
            ),
            (
                "traefik.http.service.web.loadbalancer.server.port",
                Some("traefik.http.services.web.loadbalancer.server.port"),
            ),
            (
                "traefik.http.services.web.loadbalancer.port",
                Some("traefik.http.services.web.loadbalancer.server.port"),
            ),
            ("traefik.enabled", Some("traefik.enable")),
            ("skep.gateway.https-ports", Some("skep.gateway.https-port")),
            ("traefik.something.else", None),
        ];
        for (wrong, right) in cases {
            assert_eq!(nearest(wrong).as_deref(), right, "{wrong}");
        }
    }

    #[test]
    fn the_table_has_every_label_once() {
        let keys: std::collections::BTreeSet<&str> = LABELS.iter().map(|label| label.key).collect();
        assert_eq!(keys.len(), LABELS.len());
        let table = markdown();
        assert!(
            table.contains("| `traefik.http.routers.NAME.rule` | `` Host(`shop.example.com`) `` | yes |"),
            "{table}"
        );
        assert!(
            table
                .lines()
                .all(|line| line.replace("\\|", "").matches('|').count() == 5),
            "{table}"
        );
    }
}
