//! The allow list of API requests that the dashboard may send. The list deliberately excludes join tokens
//! (`/swarm`), unlock keys, secrets, `exec` and the files of containers. It also excludes `/tasks` and
//! `/skep/gateway`, whose errors may repeat hidden values.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

/// How an allowed request is forwarded to the API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Forwards the request to this path and query, and returns the response unchanged.
    Forward(String),
    /// Forwards the request, and redacts the response with `redact.rs`.
    Redact(String),
    /// Changes this service, within the limits of `change.rs`.
    Change(String),
    /// Describes the version that a rollback of this service would restore.
    DescribeRollback(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    #[error("the dashboard is not allowed to make this request")]
    Unknown,
    #[error("this link is for reading only: 'skep ui link --allow-changes' prints one that allows changes")]
    ReadOnly,
}

/// Checks a request against the allow list. `path` is the part after `/api`, and `query` is the raw query
/// string.
///
/// # Errors
/// Fails if the request is not allowed.
pub fn authorize(method: &str, path: &str, query: &str, can_change: bool) -> Result<Action, AccessError> {
    let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    let target = |query: &str| match query {
        "" => format!("/{}", segments.join("/")),
        query => format!("/{}?{query}", segments.join("/")),
    };
    match (method, segments.as_slice()) {
        ("GET", ["skep", "watch"]) => Ok(Action::Forward(target(&format!("changes={can_change}")))),
        ("GET", ["skep", "swarm", "direct"]) => Ok(Action::Forward(target(query))),
        ("GET", ["events"]) => Ok(Action::Forward(target(&swarm_events_query(query)))),
        // A log's attributes can have the values of variables and labels. The API takes the first value of a key.
        ("GET", ["services" | "tasks", _, "logs"]) => Ok(Action::Forward(target(&format!(
            "skep-hide-attributes=1&{query}"
        )))),
        ("GET", ["skep", "explain", _]) => Ok(Action::Forward(target("skep-hide-values=1"))),
        // These requests must have no query string. With a label filter, the client could guess the value of
        // a redacted label, and see from the result whether the guess is right.
        ("GET", ["services" | "nodes" | "networks"] | ["services" | "nodes" | "networks", _])
            if query.is_empty() =>
        {
            Ok(Action::Redact(target("")))
        }
        (
            "GET",
            ["version"]
            | ["skep", "cron", _]
            | ["skep", "cron" | "stats" | "floating-ips" | "containers"]
            | ["skep", "node", "floating-ips"]
            | ["skep", "flows", "history"]
            | ["skep", "ingress", "allow"],
        ) => Ok(Action::Forward(target(query))),
        // Only the list is allowed. A single volume has its driver's options, which may include a password.
        ("GET", ["skep", "volumes"]) => Ok(Action::Forward(target(""))),
        ("GET", ["services", service, "rollback"]) => Ok(Action::DescribeRollback(service.to_string())),
        ("POST", ["services", service, "change"]) if can_change => Ok(Action::Change(service.to_string())),
        ("POST", ["skep", "cron", _, "run"]) if can_change => Ok(Action::Forward(target(""))),
        ("POST", ["services", _, "change"] | ["skep", "cron", _, "run"]) => Err(AccessError::ReadOnly),
        _ => Err(AccessError::Unknown),
    }
}

/// Restricts an events query to swarm events. Container events would reveal the commands that were run in
/// this node's containers.
fn swarm_events_query(query: &str) -> String {
    let is_time = |pair: &&str| ["since=", "until="].iter().any(|key| pair.starts_with(key));
    let times = query.split('&').filter(is_time).map(String::from);
    let filters = json!({"scope": ["swarm"], "type": ["node", "service", "network", "secret", "config"]});
    let filters = format!("filters={}", percent_encode(&filters));
    times.chain([filters]).collect::<Vec<_>>().join("&")
}

fn percent_encode(value: &Value) -> String {
    utf8_percent_encode(&value.to_string(), NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRIVATE: [&str; 29] = [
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
        "/skep/volumes/x",
        "/skep/gateway",
        "/tasks",
        "/tasks/x",
        "/volumes",
        "/v1.41/swarm",
        "/v1.41/services",
        "/services/../swarm",
        "//swarm",
        "/%73warm",
    ];

    #[test]
    fn sensitive_endpoints_are_denied() {
        for path in PRIVATE {
            for method in ["GET", "HEAD", "POST", "PUT", "DELETE"] {
                let action = authorize(method, path, "", true);
                assert_eq!(action, Err(AccessError::Unknown), "{method} {path}");
            }
        }
        for path in [
            "/services/create",
            "/services/x/update",
            "/nodes/x/update",
            "/containers/x/exec",
            "/exec/x/start",
        ] {
            assert_eq!(
                authorize("POST", path, "", true),
                Err(AccessError::Unknown),
                "{path}"
            );
        }
        assert_eq!(
            authorize("DELETE", "/services/web", "", true),
            Err(AccessError::Unknown)
        );
    }

    #[test]
    fn read_only_token_cannot_write() {
        let read = "/services/web/logs";
        let target = "/services/web/logs?skep-hide-attributes=1&follow=1".to_string();
        assert_eq!(
            authorize("GET", read, "follow=1", false),
            Ok(Action::Forward(target))
        );
        for path in ["/services/web/change", "/skep/cron/dump/run"] {
            assert_eq!(authorize("POST", path, "", false), Err(AccessError::ReadOnly));
            assert!(authorize("POST", path, "", true).is_ok());
        }
        let hidden = Action::Redact("/services/web".to_string());
        assert_eq!(authorize("GET", "/services/web", "", true), Ok(hidden));
    }

    #[test]
    fn volumes_can_be_listed() {
        let list = Action::Forward("/skep/volumes".to_string());
        assert_eq!(authorize("GET", "/skep/volumes", "", false), Ok(list));
    }

    #[test]
    fn client_cannot_override_query_options() {
        let watch = Action::Forward("/skep/watch?changes=false".to_string());
        assert_eq!(authorize("GET", "/skep/watch", "changes=true", false), Ok(watch));
        let Ok(Action::Forward(events)) = authorize("GET", "/events", "filters={}&since=1", false) else {
            panic!("events are refused");
        };
        assert!(events.starts_with("/events?since=1&filters=%7B%22scope%22%3A%5B%22swarm%22%5D"));
        assert!(!events.contains("{}"), "{events}");
    }

    #[test]
    fn query_options_cannot_bypass_checks() {
        assert_eq!(
            authorize("POST", "/services/web/change", "rollback=previous", true),
            Ok(Action::Change("web".to_string()))
        );
        let guess = r#"filters={"label":["password=hunter2"]}"#;
        assert_eq!(
            authorize("GET", "/services", guess, false),
            Err(AccessError::Unknown)
        );
    }
}
