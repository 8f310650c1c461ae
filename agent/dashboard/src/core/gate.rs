//! The allow list of API requests that the live page may send. The list deliberately excludes join tokens (`/swarm`), unlock keys,
//! secrets, `exec` and the files of containers.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::update::Order;

/// How an allowed request is forwarded to the API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Way {
    /// Forwards the request to this path and query, and returns the response unchanged.
    Whole(String),
    /// Forwards the request, and redacts the response with `hide.rs`.
    Hidden(String),
    /// Updates a service, within the limits of `update.rs`.
    Update(Order),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the live page cannot ask for this")]
    Unknown,
    #[error("this link is for reading only: 'skep ui --allow-changes' prints one that allows changes")]
    ReadOnly,
}

/// Checks a request against the allow list. `path` is the part after `/api`, and `query` is the raw query string.
///
/// # Errors
/// Fails if the request is not allowed.
pub fn way(method: &str, path: &str, query: &str, can_change: bool) -> Result<Way, Refusal> {
    let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    let target = |query: &str| match query {
        "" => format!("/{}", segments.join("/")),
        query => format!("/{}?{query}", segments.join("/")),
    };
    match (method, segments.as_slice()) {
        ("GET", ["skep", "watch"]) => Ok(Way::Whole(target(&format!("changes={can_change}")))),
        ("GET", ["events"]) => Ok(Way::Whole(target(&of_the_swarm(query)))),
        // Queries are rejected, because a filter would let the client test guesses of a redacted label.
        (
            "GET",
            ["services" | "tasks" | "nodes" | "networks"]
            | ["services" | "tasks" | "nodes" | "networks", _]
            | ["skep", "gateway"],
        ) if query.is_empty() => Ok(Way::Hidden(target(""))),
        (
            "GET",
            ["version"]
            | ["services" | "tasks", _, "logs"]
            | ["skep", "cron" | "explain", _]
            | ["skep", "cron" | "measures" | "ingress" | "containers"]
            | ["skep", "ingress", "addresses" | "allow"],
        ) => Ok(Way::Whole(target(query))),
        ("POST", ["services", service, "update"]) if can_change => {
            order(service, query).map(Way::Update).ok_or(Refusal::Unknown)
        }
        ("POST", ["skep", "cron", _, "run"]) if can_change => Ok(Way::Whole(target(""))),
        ("POST", ["services", _, "update"] | ["skep", "cron", _, "run"]) => Err(Refusal::ReadOnly),
        _ => Err(Refusal::Unknown),
    }
}

/// Parses an update request. Returns `None` if the query has an option that the dashboard does not use.
fn order(service: &str, query: &str) -> Option<Order> {
    let (version, is_rollback) = match query.strip_suffix("&rollback=previous") {
        Some(version) => (version, true),
        None => (query, false),
    };
    Some(Order {
        service: service.to_string(),
        version: version.strip_prefix("version=")?.parse().ok()?,
        is_rollback,
    })
}

/// Restricts an events query to swarm events. Container events would reveal the commands that were run in this node's containers.
fn of_the_swarm(query: &str) -> String {
    let is_time = |pair: &&str| ["since=", "until="].iter().any(|key| pair.starts_with(key));
    let times = query.split('&').filter(is_time).map(String::from);
    let filters = json!({"scope": ["swarm"], "type": ["node", "service", "network", "secret", "config"]});
    let filters = format!("filters={}", escape(&filters));
    times.chain([filters]).collect::<Vec<_>>().join("&")
}

fn escape(value: &Value) -> String {
    utf8_percent_encode(&value.to_string(), NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRIVATE: [&str; 24] = [
        "/",
        "/swarm",
        "/swarm/unlockkey",
        "/info",
        "/secrets",
        "/secrets/x",
        "/configs",
        "/configs/x",
        "/containers/json",
        "/containers/x/json",
        "/containers/x/archive",
        "/containers/x/export",
        "/containers/x/logs",
        "/containers/x/attach/ws",
        "/images/json",
        "/skep/config",
        "/skep/swarm/tokens",
        "/skep/status",
        "/skep/services",
        "/v1.41/swarm",
        "/v1.41/services",
        "/services/../swarm",
        "//swarm",
        "/%73warm",
    ];

    #[test]
    fn nothing_secret_passes() {
        for path in PRIVATE {
            for method in ["GET", "HEAD", "POST", "PUT", "DELETE"] {
                let way = way(method, path, "", true);
                assert_eq!(way, Err(Refusal::Unknown), "{method} {path}");
            }
        }
        for path in [
            "/services/create",
            "/nodes/x/update",
            "/containers/x/exec",
            "/exec/x/start",
        ] {
            assert_eq!(way("POST", path, "", true), Err(Refusal::Unknown), "{path}");
        }
        assert_eq!(way("DELETE", "/services/web", "", true), Err(Refusal::Unknown));
    }

    #[test]
    fn reading_is_not_changing() {
        let read = "/services/web/logs";
        let target = "/services/web/logs?follow=1".to_string();
        assert_eq!(way("GET", read, "follow=1", false), Ok(Way::Whole(target)));
        for path in ["/services/web/update", "/skep/cron/dump/run"] {
            assert_eq!(way("POST", path, "", false), Err(Refusal::ReadOnly));
            assert!(way("POST", path, "version=7", true).is_ok());
        }
        let hidden = Way::Hidden("/services/web".to_string());
        assert_eq!(way("GET", "/services/web", "", true), Ok(hidden));
    }

    #[test]
    fn the_page_cannot_choose_what_it_may_do() {
        let watch = Way::Whole("/skep/watch?changes=false".to_string());
        assert_eq!(way("GET", "/skep/watch", "changes=true", false), Ok(watch));
        let Ok(Way::Whole(events)) = way("GET", "/events", "filters={}&since=1", false) else {
            panic!("events are refused");
        };
        assert!(events.starts_with("/events?since=1&filters=%7B%22scope%22%3A%5B%22swarm%22%5D"));
        assert!(!events.contains("{}"), "{events}");
    }

    #[test]
    fn no_option_gets_past_the_checks() {
        let update = |query| way("POST", "/services/web/update", query, true);
        let Ok(Way::Update(order)) = update("version=7&rollback=previous") else {
            panic!("a rollback is refused");
        };
        assert!(order.is_rollback);
        assert_eq!(order.target(), "/services/web/update?version=7&rollback=previous");
        for query in [
            "rollback=previous&version=7",
            "version=7&%72ollback=previous",
            "version=7&registryAuthFrom=previous-spec",
            "version=7&version=8",
        ] {
            assert_eq!(update(query), Err(Refusal::Unknown), "{query}");
        }
        let guess = r#"filters={"label":["password=hunter2"]}"#;
        assert_eq!(way("GET", "/services", guess, false), Err(Refusal::Unknown));
    }
}
