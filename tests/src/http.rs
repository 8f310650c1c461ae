//! Sends raw HTTP requests to the Docker API of a test node. Tests use this for details that the docker CLI
//! does not show.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::node::Node;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// A complete HTTP response.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    pub status: u16,
    /// The header lines, without the status line.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl HttpResponse {
    /// Returns the header's value, or an empty string.
    pub fn header(&self, name: &str) -> &str {
        let found = self
            .headers
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(name));
        found.map_or("", |(_, value)| value)
    }

    pub fn json(&self) -> Result<Value> {
        serde_json::from_slice(&self.body).with_context(|| {
            format!(
                "response {}: {}",
                self.status,
                String::from_utf8_lossy(&self.body)
            )
        })
    }

    /// The text of an error.
    pub fn message(&self) -> Result<String> {
        Ok(self.json()?["message"].as_str().unwrap_or_default().to_string())
    }
}

/// Sends a request with an optional JSON body to the node's agent.
pub fn request(node: &Node, method: &str, target: &str, body: Option<&Value>) -> Result<HttpResponse> {
    request_at(&node.docker_host(), method, target, body, REQUEST_TIMEOUT)
}

/// Sends a request to the socket that `host` (`unix://PATH`) names. Fails if the server is silent for as long
/// as `deadline`.
pub fn request_at(
    host: &str,
    method: &str,
    target: &str,
    body: Option<&Value>,
    deadline: Duration,
) -> Result<HttpResponse> {
    let path = host.trim_start_matches("unix://");
    let mut stream = UnixStream::connect(path).with_context(|| format!("connect to {path}"))?;
    stream.set_read_timeout(Some(deadline))?;
    let body = body.map(Value::to_string).unwrap_or_default();
    // With HTTP/1.0, the response is not chunked and ends with the connection.
    let head = format!(
        "{method} {target} HTTP/1.0\r\nHost: docker\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes())?;
    stream.write_all(body.as_bytes())?;
    let mut bytes = Vec::new();
    stream
        .read_to_end(&mut bytes)
        .with_context(|| format!("{method} {target}"))?;
    let end = bytes.windows(4).position(|window| window == b"\r\n\r\n");
    let end = end.with_context(|| format!("{method} {target}: no head"))?;
    let head = String::from_utf8_lossy(&bytes[..end]).into_owned();
    let mut lines = head.lines();
    let status = lines.next().and_then(|line| line.split(' ').nth(1));
    let status = status.and_then(|text| text.parse().ok());
    let headers = lines.filter_map(|line| line.split_once(": "));
    Ok(HttpResponse {
        status: status.with_context(|| format!("{method} {target}: {head}"))?,
        headers: headers
            .map(|(key, value)| (key.to_string(), value.to_string()))
            .collect(),
        body: bytes[end + 4..].to_vec(),
    })
}

/// GET that must succeed.
pub fn get(node: &Node, target: &str) -> Result<Value> {
    let response = request(node, "GET", target, None)?;
    ensure!(
        response.status == 200,
        "GET {target}: {} {}",
        response.status,
        String::from_utf8_lossy(&response.body)
    );
    response.json()
}
