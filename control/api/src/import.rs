//! `POST /skep/import`: `skep migrate run` brings an object of a Docker swarm into this swarm. Unlike the
//! Docker API, this request keeps the object's id.

use hyper::StatusCode;
use hyper::body::Incoming;
use prost::Message;
use skep_model::{Change, Command};

use crate::Api;
use crate::response::{ApiResult, bad_request, empty, read_bytes};

/// Proposes the change in the request body, which is an encoded [`Command`]. Its other fields are ignored.
pub async fn propose(api: &Api, mut body: Incoming) -> ApiResult {
    api.daemon.wait_started().await;
    let command = Command::decode(read_bytes(&mut body).await?);
    let command = command.map_err(|error| bad_request(format!("the body is not a command: {error}")))?;
    let Some(
        change @ (Change::CreateNetwork(_)
        | Change::CreatePayload(_)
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
