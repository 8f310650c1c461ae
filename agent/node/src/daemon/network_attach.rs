//! Gets a container's address from the managers for `docker run --network` with an attachable overlay. Fails
//! if the address or this node's network is not ready in time. `member/attachment_sync.rs` releases the
//! address.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_api::{Addresses, ApiError, GrantedAttachment};
use skep_docker::core::autostart::NOT_UP;
use skep_host::error_format::chain;
use skep_model::id::object_id;
use skep_model::{
    Address, AttachmentId, Change, CreateAttachment, NetworkAssignment, UpdateAttachment, v4, v6,
};
use skep_network::Network;

use super::errors::{error, from_client_error, from_control_error};
use crate::core::self_report::{Component, SelfReport};
use crate::state::MemberChannels;

/// Max wait for a committed change to reach this node's assignments or data plane.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node's network may take to come up on a slow or overloaded machine.
const NETWORK_START_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn attach(
    channels: &MemberChannels,
    network: &str,
    names: Vec<String>,
    links: BTreeMap<String, String>,
    requested: &Addresses,
) -> Result<GrantedAttachment, ApiError> {
    let request = CreateAttachment {
        id: object_id(rand::random()).into(),
        node_id: channels.node_id.clone(),
        network: network.to_string(),
        names,
        links,
        address: requested.v4.clone(),
        address_v6: requested.v6.clone(),
        sources: requested.sources.clone(),
        name_servers: requested.name_servers.clone(),
    };
    let id = request.id.clone();
    match channels.manager() {
        Some(manager) => manager
            .propose(Change::CreateAttachment(request))
            .await
            .map_err(|e| from_control_error(&e))?,
        None => channels
            .client
            .create_attachment(request)
            .await
            .map_err(|e| from_client_error(&e))?,
    };
    match prepare_network(channels, &id).await {
        Ok((addresses, assignment, engine_network_id)) => Ok(GrantedAttachment {
            attachment_id: id,
            addresses,
            network: assignment,
            engine_network_id,
        }),
        Err(failure) => {
            if let Err(second) = detach(channels, &id).await {
                tracing::warn!(error = %chain(&second), "release a reserved address");
            }
            Err(failure)
        }
    }
}

/// Waits until the reservation is in this node's assignments, then creates the local network if it is
/// missing.
async fn prepare_network(
    channels: &MemberChannels,
    id: &AttachmentId,
) -> Result<(Addresses, NetworkAssignment, String), ApiError> {
    let propagated = channels.wait_for(&channels.desired, |desired| {
        desired.assignments.attachments.contains_key(id)
    });
    let propagated = tokio::time::timeout(PROPAGATION_TIMEOUT, propagated)
        .await
        .ok()
        .flatten();
    let desired = propagated.ok_or_else(|| {
        error(
            503,
            "the managers did not notify this node of the new address in time",
        )
    })?;
    let attachment = desired.assignments.attachments.get(id);
    let attachment = attachment.ok_or_else(|| error(500, "the reservation is gone"))?;
    let assignment = desired
        .assignments
        .networks
        .get(&attachment.network.network_id)
        .ok_or_else(|| {
            error(
                500,
                format!("network {} not found", attachment.network.network_id),
            )
        })?;
    let network = wait_for_network(channels).await?;
    let mut applied = network.applied();
    if tokio::time::timeout(PROPAGATION_TIMEOUT, applied.wait_for(|&at| at >= desired.index))
        .await
        .is_err()
    {
        let mut parts = vec!["the network of this node is not up to date".to_string()];
        parts.extend(
            network
                .problems()
                .borrow()
                .iter()
                .map(|problem| problem.text.clone()),
        );
        return Err(error(503, parts.join("; ")));
    }
    let engine_id = network
        .ensure_local_network(assignment)
        .await
        .map_err(|e| error(500, chain(&e)))?;
    Ok((
        addresses(&attachment.network.addresses),
        assignment.clone(),
        engine_id,
    ))
}

/// Waits for the network, which is still starting right after an init or a join. Fails at once if the network
/// has failed to start.
async fn wait_for_network(channels: &MemberChannels) -> Result<Arc<Network>, ApiError> {
    let has_failed = |self_report: &SelfReport| self_report.problem(Component::NetworkStart).is_some();
    let up = async {
        tokio::select! {
            up = channels.wait_for(&channels.network, Option::is_some) => up.flatten(),
            _ = channels.wait_for(&channels.self_report, has_failed) => None,
        }
    };
    let up = tokio::time::timeout(NETWORK_START_TIMEOUT, up).await;
    up.map_err(|_| error(503, "the network of this node is still coming up"))?
        .ok_or_else(|| {
            let reason = channels.problem(Component::NetworkStart);
            let reason = reason.as_deref().unwrap_or("it has stopped");
            error(503, format!("{NOT_UP}: {reason}"))
        })
}

fn addresses(given: &[Address]) -> Addresses {
    Addresses {
        v4: v4(given).map_or_else(String::new, |address| address.to_string()),
        v6: v6(given).map_or_else(String::new, |address| address.to_string()),
        ..Addresses::default()
    }
}

pub async fn confirm_attachment(
    channels: &MemberChannels,
    id: &AttachmentId,
    container_id: &str,
) -> Result<(), ApiError> {
    update(channels, id, Some(container_id.to_string())).await
}

pub async fn detach(channels: &MemberChannels, id: &AttachmentId) -> Result<(), ApiError> {
    update(channels, id, None).await
}

/// Assigns the reserved address to a container, or releases it if `container_id` is `None`. Returns once this
/// node's assignments reflect the change, because the client's next request reads the container's attachments
/// from them.
async fn update(
    channels: &MemberChannels,
    id: &AttachmentId,
    container_id: Option<String>,
) -> Result<(), ApiError> {
    let request = UpdateAttachment {
        id: id.clone(),
        node_id: channels.node_id.clone(),
        remove: container_id.is_none(),
        container_id: container_id.clone(),
        ..UpdateAttachment::default()
    };
    match channels.manager() {
        Some(manager) => manager
            .propose(Change::UpdateAttachment(request))
            .await
            .map_err(|e| from_control_error(&e))?,
        None => channels
            .client
            .update_attachment(request)
            .await
            .map_err(|e| from_client_error(&e))?,
    };
    let propagated = channels.wait_for(&channels.desired, |desired| {
        let attachment = desired.assignments.attachments.get(id);
        attachment.is_none_or(|attachment| Some(&attachment.container_id) == container_id.as_ref())
    });
    if tokio::time::timeout(PROPAGATION_TIMEOUT, propagated)
        .await
        .is_err()
    {
        // Only log the timeout. The managers have stored the change, so the request has succeeded.
        tracing::warn!(
            attachment = %id,
            "the managers did not notify this node of a changed attachment in time"
        );
    }
    Ok(())
}
