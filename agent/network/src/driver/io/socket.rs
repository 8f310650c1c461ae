//! Creates, serves and removes the Unix socket `skep.sock`, on which Docker calls Skep's network driver.
//!
//! Every response has status 200, and errors go in the body's `Err` field (moby pkg/plugins). Dockerd retries
//! a call that times out, so every call must be idempotent.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::Uri;
use axum::{Json, Router};
use serde_json::{Value, json};
use skep_common::{FileContext, FileError, default_if_not_found};
use skep_host::error_format::chain;
use tokio::net::UnixListener;

use crate::driver::io::state::Driver;

/// The file name of the socket. The Engine finds the driver by this name.
const SOCKET_NAME: &str = "skep.sock";

/// Binds `<plugin_dir>/skep.sock`, replacing a stale socket file, and serves `driver` on it for as long as
/// the process lives.
///
/// Must be called within a tokio runtime.
///
/// # Errors
/// When the socket cannot be made.
pub fn serve(plugin_dir: &Path, driver: Driver) -> Result<(), FileError> {
    let path = plugin_dir.join(SOCKET_NAME);
    fs::create_dir_all(plugin_dir).on_file("create the directory of the driver's socket", &path)?;
    remove(plugin_dir)?;
    let listener = UnixListener::bind(&path).on_file("bind the driver's socket", &path)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600))
        .on_file("set the mode of the driver's socket", &path)?;
    let router = Router::new().fallback(handle_request).with_state(driver);
    tokio::spawn(async move {
        if let Err(error) = axum::serve(listener, router).await {
            tracing::error!(error = %chain(&error), "the driver's socket has failed");
        }
    });
    Ok(())
}

/// Removes the socket file. If a stale file remains, the Engine waits 15 s whenever it lists drivers. Without
/// the file, only calls that need this driver wait 15 s.
///
/// # Errors
/// When the file cannot be removed.
pub fn remove(plugin_dir: &Path) -> Result<(), FileError> {
    let path = plugin_dir.join(SOCKET_NAME);
    default_if_not_found(fs::remove_file(&path)).on_file("remove the driver's socket", &path)
}

async fn handle_request(State(driver): State<Driver>, uri: Uri, body: Bytes) -> Json<Value> {
    let operation = uri.path().trim_start_matches('/');
    match driver.handle_call(operation, &body).await {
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
