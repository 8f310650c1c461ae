//! Labels of Traefik v1, such as `traefik.frontend.rule=Host:shop.example.com` and `traefik.port=80`. They
//! have no effect, but users are shown which labels to write instead.

use std::collections::BTreeMap;

use super::value_parser;
use crate::feed::Labels;
use crate::known_labels::{self, Support};
use crate::label_problem::{Problem, Severity};

/// The labels of one route, by key without `traefik.` or `traefik.NAME.`, such as `frontend.rule`.
type Segment<'a> = BTreeMap<String, &'a str>;

/// Returns a problem report that suggests replacements for a service's Traefik v1 labels, or `None` if it has
/// none. `service` is the service's normalized name.
pub fn translate(service: &str, labels: &Labels, has_routers: bool) -> Option<Problem> {
    let mut segments: BTreeMap<String, Segment<'_>> = BTreeMap::new();
    let mut first = None;
    for (label, value) in labels {
        let key = label.to_lowercase();
        let Some(found) = known_labels::find(&key).filter(|found| found.label.support == Support::V1) else {
            continue;
        };
        first.get_or_insert(label);
        let (name, field) = match found.field.split_once('.') {
            Some((name, field)) if found.label.key.starts_with("*.") => (format!("{service}-{name}"), field),
            _ => (service.to_string(), found.field),
        };
        segments
            .entry(name)
            .or_default()
            .insert(field.to_string(), value.trim());
    }
    let label = first?;
    if has_routers {
        return Some(Problem::new(
            Severity::Note,
            label,
            "is for Traefik v1, and ignored",
        ));
    }
    // Labels without a route name (segment) are the defaults for all named routes.
    let common = segments.get(service).cloned().unwrap_or_default();
    let is_single = segments.len() == 1;
    let mut lines = vec!["traefik.enable=true".to_string()];
    for (name, mut segment) in segments {
        if name == service && !is_single && !segment.contains_key("frontend.rule") {
            continue;
        }
        for (key, value) in &common {
            segment.entry(key.clone()).or_insert(value);
        }
        lines.extend(modern_labels(&name, &segment));
    }
    let text = "is for Traefik v1, and has no effect";
    Some(Problem::new(Severity::Error, label, text).with_suggestions(lines))
}

fn modern_labels(name: &str, segment: &Segment<'_>) -> Vec<String> {
    let mut lines = Vec::new();
    let mut middlewares = Vec::new();
    let (rule, stripped) = rule(segment.get("frontend.rule").copied().unwrap_or_default());
    if !rule.is_empty() {
        lines.push(format!("traefik.http.routers.{name}.rule={rule}"));
    }
    if !stripped.is_empty() {
        middlewares.push(("strip", format!("stripprefix.prefixes={}", stripped.join(","))));
    }
    let users = segment
        .get("frontend.auth.basic.users")
        .or(segment.get("frontend.auth.basic"));
    middlewares.extend(users.map(|users| ("auth", format!("basicauth.users={users}"))));
    let ranges = segment.get("frontend.whitelist.sourcerange");
    middlewares.extend(ranges.map(|ranges| ("allow", format!("ipallowlist.sourcerange={ranges}"))));
    let entry_points = segment.get("frontend.entrypoints").copied().unwrap_or_default();
    if !entry_points.is_empty() {
        lines.push(format!("traefik.http.routers.{name}.entrypoints={entry_points}"));
    }
    if entry_points
        .split(',')
        .any(|entry_point| entry_point.trim() == "https")
    {
        lines.push(format!("traefik.http.routers.{name}.tls=true"));
    }
    if let Some(priority) = segment.get("frontend.priority") {
        lines.push(format!("traefik.http.routers.{name}.priority={priority}"));
    }
    let server = format!("traefik.http.services.{name}.loadbalancer.server");
    if let Some(port) = segment.get("port") {
        lines.push(format!("{server}.port={port}"));
    }
    if let Some(scheme) = segment.get("protocol").filter(|scheme| **scheme != "http") {
        lines.push(format!("{server}.scheme={scheme}"));
    }
    if !middlewares.is_empty() {
        let names: Vec<String> = middlewares
            .iter()
            .map(|(kind, _)| format!("{name}-{kind}"))
            .collect();
        lines.push(format!(
            "traefik.http.routers.{name}.middlewares={}",
            names.join(",")
        ));
    }
    for (kind, setting) in &middlewares {
        lines.push(format!("traefik.http.middlewares.{name}-{kind}.{setting}"));
    }
    lines
}

/// Translates a rule such as `Host:a.com,b.com;PathPrefixStrip:/api` to the current syntax. Also returns the
/// prefixes to strip.
fn rule(text: &str) -> (String, Vec<&str>) {
    let mut stripped = Vec::new();
    let mut parts = Vec::new();
    for part in text.split(';') {
        let Some((matcher, values)) = part.split_once(':') else {
            continue;
        };
        let matcher = matcher.trim();
        let values = value_parser::list(values);
        let (name, is_stripped) = match matcher {
            "PathPrefixStrip" => ("PathPrefix", true),
            "PathStrip" => ("Path", true),
            "Headers" => ("Header", false),
            "HeadersRegexp" => ("HeaderRegexp", false),
            other => (other, false),
        };
        if is_stripped {
            stripped.extend(&values);
        }
        let quoted: Vec<String> = values.iter().map(|value| format!("`{value}`")).collect();
        if name.starts_with("Header") {
            parts.push(format!("{name}({})", quoted.join(", ")));
            continue;
        }
        let each: Vec<String> = quoted.iter().map(|value| format!("{name}({value})")).collect();
        parts.push(match each.len() {
            1 => each.concat(),
            _ => format!("({})", each.join(" || ")),
        });
    }
    (parts.join(" && "), stripped)
}
