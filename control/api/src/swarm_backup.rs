//! Handles the requests of `skep backup`, `skep restore` and `skep swarm reconnect`, and creates the swarm's
//! backup key. `control/orchestrator/src/backup_file.rs` defines the backup file.
//!
//! All these requests use `POST`, so a proxy that allows only `GET` exposes neither the key nor a backup.

use http_body_util::{BodyExt, Limited};
use hyper::StatusCode;
use hyper::body::Incoming;
use skep_model::api::backup::{KeyRequest, KeyResponse, OwnKeyRequest};
use skep_model::id::object_id;
use skep_model::{Change, CreateSecretOrConfig, SecretOrConfigKind, SecretOrConfigSpec};
use skep_orchestrator::backup_file::{Backup, BackupKey, KEY_SECRET};
use skep_orchestrator::state::ClusterState;
use skep_orchestrator::swarm_backup::Status;

use crate::Api;
use crate::daemon::{ApiError, page_not_found};
use crate::events::now;
use crate::response::{ApiResult, api_error, bad_request, full_body, ok, read_skep_json, with_content_type};

/// The max size of an uploaded backup, in bytes. A backup contains a snapshot of the state, so this limit is
/// above the max size of the snapshots that managers send to each other.
const MAX_BACKUP_SIZE: usize = 2 << 30;

/// Handles a recovery request. `path` is the part after `/skep/`.
pub async fn handle(api: &Api, path: &[&str], body: Incoming) -> ApiResult {
    api.daemon.wait_started().await;
    match path {
        ["backup"] => backup(api, None).await,
        ["backup", "client-key"] => backup(api, Some(read_client_key(body).await?)).await,
        ["backup", "key"] => key(api, body).await,
        ["backup", "confirm-key"] => confirm_key(api, read_client_key(body).await?).await,
        ["restore"] => restore(api, body).await,
        ["reconnect"] => ok(&api.daemon.reconnect(read_skep_json(body).await?).await?),
        _ => Err(page_not_found()),
    }
}

fn stored_key(state: &ClusterState) -> Result<Option<BackupKey>, ApiError> {
    BackupKey::from_state(state).map_err(|error| {
        let text = format!("the secret {KEY_SECRET}: {error}. Remove that secret to get a new key");
        api_error(StatusCode::CONFLICT, text)
    })
}

fn no_key() -> ApiError {
    let text =
        "the swarm has no backup key: run `skep backup --show-key`, and keep the key outside of the swarm";
    api_error(StatusCode::CONFLICT, text)
}

async fn key(api: &Api, body: Incoming) -> ApiResult {
    let KeyRequest { create } = read_skep_json(body).await?;
    let (manager, state) = api.fresh_state().await?;
    match stored_key(&state)? {
        Some(key) => {
            return ok(&KeyResponse {
                key: key.text(),
                is_new: false,
            });
        }
        None if !create => return Err(no_key()),
        None => {}
    }
    let key = BackupKey::new(rand::random()).text();
    let change = CreateSecretOrConfig {
        kind: SecretOrConfigKind::Secret.into(),
        id: object_id(rand::random()).into(),
        spec: SecretOrConfigSpec {
            name: KEY_SECRET.to_string(),
            data: key.clone().into(),
            ..SecretOrConfigSpec::default()
        },
    };
    manager.propose(Change::CreateSecretOrConfig(change)).await?;
    ok(&KeyResponse { key, is_new: true })
}

/// Records that the user has the key. Responds with whether the swarm has a repository to upload to.
async fn confirm_key(api: &Api, entered: BackupKey) -> ApiResult {
    let (manager, state) = api.fresh_state().await?;
    if stored_key(&state)?.ok_or_else(no_key)?.text() != entered.text() {
        return Err(bad_request(
            "this is not the swarm's backup key: `skep backup --show-key` prints it",
        ));
    }
    if Status::read(&state).is_none() {
        let status = Status {
            confirmed_at: manager.now(),
            ..Status::default()
        };
        manager.propose(status.store(&state).ok_or_else(no_key)?).await?;
    }
    ok(&state.backup_repository.is_some())
}

/// Reads a backup key from the request body. `skep migrate undo` supplies its own key, so that taking a
/// backup does not have to create a key in the swarm.
async fn read_client_key(body: Incoming) -> Result<BackupKey, ApiError> {
    let OwnKeyRequest { key } = read_skep_json(body).await?;
    BackupKey::parse(&key).map_err(|error| bad_request(error.to_string()))
}

/// Responds with a backup that contains every change acknowledged before the request. A manager without a
/// leader cannot guarantee that, and refuses.
async fn backup(api: &Api, client_key: Option<BackupKey>) -> ApiResult {
    let (_, state) = api.fresh_state().await?;
    let key = match client_key {
        Some(key) => key,
        None => stored_key(&state)?.ok_or_else(no_key)?,
    };
    let backup = Backup {
        created_at: now(),
        node_id: api.manager_id(),
        state: ClusterState::clone(&state),
    };
    let sealed = tokio::task::spawn_blocking(move || backup.seal(&key, rand::random())).await;
    let sealed = sealed.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
    let file = sealed.map_err(|error| api_error(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    Ok(with_content_type(
        StatusCode::OK,
        "application/octet-stream",
        full_body(file),
    ))
}

/// Restores a swarm. The body is one line of JSON, followed by the backup.
async fn restore(api: &Api, body: Incoming) -> ApiResult {
    let body = Limited::new(body, MAX_BACKUP_SIZE).collect().await;
    let body = body.map_err(|error| bad_request(format!("reading the request body: {error}")))?;
    let body = body.to_bytes();
    let end = body.iter().position(|byte| *byte == b'\n');
    let end = end.ok_or_else(|| bad_request("the request contains no backup"))?;
    let request = serde_json::from_slice(&body[..end]);
    let request = request.map_err(|error| bad_request(format!("invalid JSON: {error}")))?;
    ok(&api.daemon.restore(request, body.slice(end + 1..)).await?)
}
