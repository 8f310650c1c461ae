//! Handles `docker network inspect`. Decides whether a name refers to a swarm network or a local network (`--scope`), and adds this
//! node's containers. `api/core/shape/network.rs` and `members.rs` define the fields.

use hyper::StatusCode;
use serde_json::Value;
use skep_common::chain;
use skep_model::{NetworkItem, predefined};

use super::overlays::{by_prefix, surely, twins};
use crate::Api;
use crate::answer::{Answer, bool_value, fail, ok};
use crate::core::query::Query;
use crate::core::shape::members;
use crate::core::shape::network::inspect as describe;
use crate::core::twin::Twins;
use crate::core::version::ApiVersion;
use crate::daemon::{ApiError, Membership};
use crate::pass::{Call, pass};

pub async fn inspect(api: &Api, reference: &str, call: Call, query: &Query) -> Answer {
    let shown = Shown {
        verbose: bool_value(query, "verbose")?,
        status: call.version.is_none_or(|version| version >= STATUS),
    };
    // A name refers to the Engine's own network, unless the client asks for the swarm scope.
    if let Some(network) = predefined(reference)
        && (query.get("scope") == "swarm" || network.id == reference)
    {
        return ok(&describe(&NetworkItem::new(&network, false), None));
    }
    let twins = twins(api.daemon.as_ref());
    let is_ours = matches!(query.get("scope"), "" | "swarm");
    match surely(&twins, reference) {
        Some(overlay) if is_ours => return ok(&inspect_overlay(api, &twins, overlay, shown).await?),
        // The Engine would show the local network.
        Some(_) => {
            let message = format!("network {reference} not found");
            return Err(fail(StatusCode::NOT_FOUND, message));
        }
        None => {}
    }
    let response = pass(api, call).await;
    let unknown = response
        .as_ref()
        .is_ok_and(|response| response.status() == StatusCode::NOT_FOUND);
    if is_ours
        && (unknown || response.is_err())
        && let Some(overlay) = by_prefix(api, reference).await?
    {
        return ok(&inspect_overlay(api, &twins, &overlay, shown).await?);
    }
    response
}

/// First version with `Status`.
const STATUS: ApiVersion = ApiVersion::v1(52);

/// The optional parts of an inspect response.
#[derive(Clone, Copy)]
struct Shown {
    verbose: bool,
    status: bool,
}

async fn inspect_overlay(
    api: &Api,
    twins: &Twins,
    overlay: &NetworkItem,
    shown: Shown,
) -> Result<Value, ApiError> {
    let mut answer = with_containers(api, twins, overlay).await?;
    if let Membership::Manager(_, manager) = api.daemon.membership() {
        let state = manager.state().borrow().clone();
        if let Some(network) = state.networks.get(&overlay.network_id) {
            members::add(&state, network, shown.verbose, &mut answer);
            if shown.status {
                answer["Status"] = members::status(&state, network);
            }
        }
    }
    Ok(answer)
}

/// Describes the overlay with this node's containers, which the Engine lists on the local network. Omits them while the Engine is down.
async fn with_containers(api: &Api, twins: &Twins, overlay: &NetworkItem) -> Result<Value, ApiError> {
    let Some(engine_id) = twins.engine_id(&overlay.network_id) else {
        return Ok(describe(overlay, None));
    };
    match api.engine.get(&format!("/networks/{engine_id}")).await {
        Ok((StatusCode::OK, twin)) => Ok(describe(overlay, Some(&twin["Containers"]))),
        Ok(_) => Ok(describe(overlay, None)),
        Err(error) => {
            tracing::debug!(error = %chain(&error), "inspecting a local network");
            Ok(describe(overlay, None))
        }
    }
}
