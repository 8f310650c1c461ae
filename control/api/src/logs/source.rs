//! Reads one container's log from this node's Docker Engine or from another node. A removed container has an
//! empty log. A request for another node's log goes through the leader. The log itself comes directly from
//! the node to this manager.

use std::path::Path;

use http_body_util::BodyExt;
use hyper::header::HOST;
use hyper::{Request, StatusCode};
use skep_manager::LogError;
use tokio::sync::mpsc;

use crate::core::query::encode;
use crate::io::download::Download;
use crate::io::engine::{Engine, read};
use crate::response::empty_body;

/// A log being read.
pub enum Source {
    Local(Box<Download>),
    Remote(mpsc::Receiver<Result<Vec<u8>, LogError>>),
    /// The container is gone, and its log with it.
    Empty,
}

impl Source {
    /// Opens the log of a container on this node's Engine.
    pub async fn open_local(engine: &Engine, container_id: &str, query: &str) -> Result<Source, LogError> {
        let unreadable = |error: &dyn std::error::Error| LogError::Unreadable(error.to_string());
        let path = format!("/containers/{}/logs?{query}", encode(container_id));
        let request = Request::get(&path)
            .header(HOST, "docker")
            .body(empty_body())
            .map_err(|error| unreadable(&error))?;
        let response = engine
            .download(request)
            .await
            .map_err(|error| unreadable(&error))?;
        match response.status() {
            StatusCode::OK => Ok(Source::Local(Box::new(response.into_body()))),
            // The Engine reports a conflict for a container that is being removed.
            StatusCode::NOT_FOUND | StatusCode::CONFLICT => Ok(Source::Empty),
            status => {
                let body = read(response.into_body(), &path).await.unwrap_or_default();
                let message: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
                let text = message["message"].as_str().map(str::to_string);
                Err(LogError::Unreadable(text.unwrap_or_else(|| status.to_string())))
            }
        }
    }

    /// Returns the next chunk, or `None` at the end.
    pub async fn next(&mut self) -> Option<Result<Vec<u8>, LogError>> {
        match self {
            Source::Empty => None,
            Source::Remote(chunks) => chunks.recv().await,
            Source::Local(body) => Some(match body.frame().await? {
                Ok(frame) => Ok(frame.data_ref().map_or(&[][..], |data| data).to_vec()),
                Err(error) => Err(LogError::Unreadable(error.to_string())),
            }),
        }
    }
}

/// Streams the log of a container on the Engine at `socket`, for a remote manager. Passes the bytes to `send`
/// unchanged, and stops when `send` returns false.
pub async fn container_log<F>(
    socket: &Path,
    container_id: &str,
    query: &str,
    mut send: impl FnMut(Vec<u8>) -> F,
) -> Result<(), LogError>
where
    F: Future<Output = bool>,
{
    /// The max size of a chunk. It is below the message limit of `Logs/Publish` in `control/manager/proto/`.
    const MAX_CHUNK: usize = 64 << 10;
    let engine = Engine::new(socket.to_path_buf());
    let mut source = Source::open_local(&engine, container_id, query).await?;
    while let Some(data) = source.next().await {
        for chunk in data?.chunks(MAX_CHUNK) {
            if !send(chunk.to_vec()).await {
                return Ok(());
            }
        }
    }
    Ok(())
}
