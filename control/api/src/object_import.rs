//! Serves `POST /skep/import`, with which `skep migrate run` imports an object from Docker Swarm. Unlike a
//! create request of the Docker API, an import keeps the object's id.

use hyper::StatusCode;
use hyper::body::Incoming;
use prost::Message;
use skep_model::{Change, Command};

use crate::Api;
use crate::response::{ApiResult, bad_request, empty, read_bytes};

/// Proposes the change in the request body. The body is an encoded [`Command`], of which only the change is
/// used.
pub async fn propose(api: &Api, mut body: Incoming) -> ApiResult {
    api.daemon.wait_started().await;
    let command = Command::decode(read_bytes(&mut body).await?);
    let command = command.map_err(|error| bad_request(format!("the body is not a command: {error}")))?;
    let Some(
        change @ (Change::CreateNetwork(_)
        | Change::CreateSecretOrConfig(_)
        | Change::ImportService(_)
        | Change::UpdateService(_)),
    ) = command.change
    else {
        return Err(bad_request(
            "only networks, secrets, configs and services can be imported",
        ));
    };
    let (manager, _) = api.fresh_state().await?;
    manager.propose(change).await?;
    empty(StatusCode::NO_CONTENT)
}
