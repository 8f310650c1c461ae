//! Sends JSON requests to a Docker Engine. The requests specify no API version, so that the Engine accepts
//! all fields that it knows. A typed client would drop unknown fields.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::header::HeaderValue;
use hyper::{Method, Request};
use serde_json::{Value, json};
use skep_client::escape;
use skep_client::json_accessors::list;
use skep_common::http::send_request;
use skep_host::docker_socket::engine_socket;
use tokio::net::UnixStream;
use tokio::time::timeout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The max attempts for an update that conflicts with a concurrent change by Docker.
const MAX_UPDATE_ATTEMPTS: u32 = 10;

/// A client for the Engine at this socket.
pub struct EngineApi(pub PathBuf);

impl EngineApi {
    /// Returns a client for this host's Engine.
    pub fn local() -> EngineApi {
        EngineApi(engine_socket(None))
    }

    /// Returns `None` if the Engine has no such object.
    pub async fn find(&self, path: &str) -> anyhow::Result<Option<Value>> {
        self.call(Method::GET, path, None, None)
            .await?
            .into_optional_json()
    }

    pub async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.call(Method::GET, path, None, None).await?.into_json()
    }

    /// Lists the objects at `path` that pass one filter.
    pub async fn filtered(&self, path: &str, key: &str, value: &str) -> anyhow::Result<Vec<Value>> {
        let filters = escape(&json!({key: {value: true}}).to_string());
        Ok(list(&self.get(&format!("{path}?filters={filters}")).await?).to_vec())
    }

    /// Sends a POST request. `login` is the value of the `X-Registry-Auth` header.
    pub async fn post(&self, path: &str, body: &Value, login: Option<&str>) -> anyhow::Result<()> {
        self.call(Method::POST, path, Some(body), login)
            .await?
            .into_json()
            .map(drop)
    }

    /// Changes the spec of the object at `path`. Tries again if the object's version has changed meanwhile.
    ///
    /// # Errors
    /// Fails if the Engine does not respond, or rejects the update.
    pub async fn update(
        &self,
        path: &str,
        login: Option<&str>,
        change: impl Fn(&mut Value),
    ) -> anyhow::Result<()> {
        let mut object = self.get(path).await?;
        let mut tries = 1;
        loop {
            let version = object["Version"]["Index"].take();
            let mut spec = object["Spec"].take();
            change(&mut spec);
            let Err(error) = self
                .post(&format!("{path}/update?version={version}"), &spec, login)
                .await
            else {
                return Ok(());
            };
            object = self.get(path).await?;
            if object["Version"]["Index"] == version || tries == MAX_UPDATE_ATTEMPTS {
                return Err(error);
            }
            tries += 1;
        }
    }

    /// Deletes the object at `path`. A missing object is not an error.
    pub async fn delete(&self, path: &str) -> anyhow::Result<()> {
        self.call(Method::DELETE, path, None, None)
            .await?
            .into_optional_json()
            .map(drop)
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        login: Option<&str>,
    ) -> anyhow::Result<EngineResponse> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("Host", "docker")
            .header("Content-Type", "application/json");
        if let Some(login) = login {
            let mut login = HeaderValue::from_str(login).context("read the registry login")?;
            login.set_sensitive(true);
            request = request.header("X-Registry-Auth", login);
        }
        let body = body.map(Value::to_string).unwrap_or_default();
        let request = request.body(Full::new(Bytes::from(body)))?;
        let call = async {
            let response = send_request(UnixStream::connect(&self.0).await?, request).await?;
            let status = response.status();
            let body = response.into_body().collect().await?.to_bytes();
            anyhow::Ok(EngineResponse { status, body })
        };
        let reply = timeout(REQUEST_TIMEOUT, call)
            .await
            .unwrap_or_else(|_| Err(anyhow!("no response")));
        reply.with_context(|| format!("query the Docker Engine at {}", self.0.display()))
    }
}

/// An error response from the Engine.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct EngineApiError(String);

struct EngineResponse {
    status: hyper::StatusCode,
    body: Bytes,
}

impl EngineResponse {
    fn into_json(self) -> anyhow::Result<Value> {
        let json = serde_json::from_slice::<Value>(&self.body);
        if !self.status.is_success() {
            let message = json.unwrap_or_default()["message"].as_str().map(String::from);
            return Err(EngineApiError(message.unwrap_or_else(|| self.status.to_string())).into());
        }
        ensure!(
            json.is_ok() || self.body.is_empty(),
            "the Docker Engine's response is not JSON"
        );
        Ok(json.unwrap_or_default())
    }

    fn into_optional_json(self) -> anyhow::Result<Option<Value>> {
        match self.status {
            hyper::StatusCode::NOT_FOUND => Ok(None),
            _ => self.into_json().map(Some),
        }
    }
}
