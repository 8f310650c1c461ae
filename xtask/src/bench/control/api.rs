//! Calls a node's Docker API directly, so that `bench control` does not measure the overhead of the docker
//! CLI.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::Value;
use skep_tests::Node;
use skep_tests::http::request_at;

/// The request timeout, which exceeds the slowest legitimate response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const API_VERSION: &str = "v1.41";

/// Sends a GET to the node's user-facing socket: the agent's, or dockerd's if there is no agent.
pub fn get(node: &Node, path: &str) -> Result<Value> {
    call(&node.docker_host(), "GET", path, None)
}

/// Sends a GET to the socket of the node's Engine.
pub fn engine_get(node: &Node, path: &str) -> Result<Value> {
    call(&node.engine_host(), "GET", path, None)
}

pub fn post(node: &Node, path: &str, body: &Value) -> Result<Value> {
    call(&node.docker_host(), "POST", path, Some(body))
}

fn call(host: &str, method: &str, path: &str, body: Option<&Value>) -> Result<Value> {
    let what = || format!("{method} {path} at {host}");
    let response = request_at(
        host,
        method,
        &format!("/{API_VERSION}{path}"),
        body,
        REQUEST_TIMEOUT,
    )
    .with_context(what)?;
    let body = String::from_utf8_lossy(&response.body);
    if response.status / 100 != 2 {
        bail!("{}: {} {}", what(), response.status, body.trim());
    }
    if body.trim().is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_str(&body).with_context(|| format!("{}: {body}", what()))
}

/// Returns a percent-encoded `filters` query parameter.
pub fn filter(key: &str, value: &str) -> String {
    let text = format!(r#"{{"{key}":["{value}"]}}"#);
    let encoded = text.bytes().map(|byte| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    });
    format!("filters={}", encoded.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_are_encoded() {
        assert_eq!(
            filter("label", "a=b"),
            "filters=%7B%22label%22%3A%5B%22a%3Db%22%5D%7D"
        );
    }
}
