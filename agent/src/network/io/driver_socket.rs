//! Makes, serves and removes the Unix socket `skep.sock`, on which Docker calls Skep's network driver (`network/driver.rs`).
//!
//! Every answer has status 200, and errors go in the body's `Err` field (moby pkg/plugins). Dockerd repeats a call that is not
//! answered in time, so every call must be idempotent.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use axum::Json;
use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::Uri;
use serde_json::{Value, json};
use tokio::net::UnixListener;

use crate::core::causes::chain;
use crate::network::driver::Driver;

/// The file name of the socket. The Engine finds the driver by this name.
const NAME: &str = "skep.sock";

#[derive(Debug, thiserror::Error)]
#[error("{operation} the driver's socket {path}: {source}")]
pub struct SocketError {
    operation: &'static str,
    path: PathBuf,
    source: io::Error,
}

/// Binds `<plugin_dir>/skep.sock`, replacing a stale socket file, and serves `driver` on it for as long as the process lives.
///
/// Must be called within a tokio runtime.
///
/// # Errors
/// When the socket cannot be made.
pub fn serve(plugin_dir: &Path, driver: Driver) -> Result<(), SocketError> {
    let path = plugin_dir.join(NAME);
    let error = |operation| failed(operation, &path);
    fs::create_dir_all(plugin_dir).map_err(error("make the folder of"))?;
    withdraw(plugin_dir)?;
    let listener = UnixListener::bind(&path).map_err(error("bind"))?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).map_err(error("set the mode of"))?;
    let router = Router::new().fallback(answer).with_state(driver);
    tokio::spawn(async move {
        if let Err(error) = axum::serve(listener, router).await {
            tracing::error!(error = %chain(&error), "the driver's socket has failed");
        }
    });
    Ok(())
}

/// Removes the socket file. If a stale file remains, the Engine waits 15 s whenever it lists drivers. Without the file, only calls
/// that need this driver wait 15 s.
///
/// # Errors
/// When the file cannot be removed.
pub fn withdraw(plugin_dir: &Path) -> Result<(), SocketError> {
    let path = plugin_dir.join(NAME);
    match fs::remove_file(&path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => Err(failed("remove", &path)(source)),
        _ => Ok(()),
    }
}

fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> SocketError + use<> {
    let path = path.to_path_buf();
    move |source| SocketError {
        operation,
        path,
        source,
    }
}

async fn answer(State(driver): State<Driver>, uri: Uri, body: Bytes) -> Json<Value> {
    let operation = uri.path().trim_start_matches('/');
    match driver.call(operation, &body).await {
        Ok(value) => {
            tracing::debug!(operation, "driver call");
            Json(value)
        }
        Err(error) => {
            tracing::warn!(operation, error = %chain(&error), "driver call refused");
            Json(json!({ "Err": error.to_string() }))
        }
    }
}
