//! Releases the overlay addresses of standalone containers that no longer exist. Sets how often containers
//! are checked, and how long an address is reserved before its container is created.
//! `daemon/network_attach.rs` requests the addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use skep_docker::engine::{Engine, EngineError};
use skep_host::error_format::chain;
use skep_manager::NodeClient;
use skep_model::desired_state::DesiredState;
use skep_model::{AttachmentAssignment, AttachmentId, NodeId, UpdateAttachment};
use tokio::sync::watch;
use tokio::time::Instant;

/// Interval for comparing all attachments with all containers. A container's removal also triggers a sweep.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// A reservation that has no container after this time is released.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(120);

pub async fn run(engine: Engine, client: Arc<NodeClient>, desired: watch::Receiver<DesiredState>) {
    let mut empty_since = BTreeMap::new();
    loop {
        let current = desired.borrow().clone();
        if let Err(error) = sweep(&engine, &client, &current, &mut empty_since).await {
            tracing::debug!(error = %chain(&error), "list the containers of attachments");
        }
        wait(&engine).await;
    }
}

/// Waits until a standalone container is removed, or the next sweep is due.
async fn wait(engine: &Engine) {
    let destroyed = async {
        let Ok(events) = engine.events() else {
            return std::future::pending().await;
        };
        let mut events = std::pin::pin!(events);
        while let Some(Ok(event)) = events.next().await {
            if event.action == "destroy" && event.task_id.is_empty() {
                return;
            }
        }
        std::future::pending().await
    };
    // Wait until a standalone container is removed, or for `SWEEP_INTERVAL`. A timeout is not an error.
    let _elapsed = tokio::time::timeout(SWEEP_INTERVAL, destroyed).await.is_err();
}

async fn sweep(
    engine: &Engine,
    client: &NodeClient,
    desired: &DesiredState,
    empty_since: &mut BTreeMap<AttachmentId, Instant>,
) -> Result<(), EngineError> {
    let attachments = &desired.assignments.attachments;
    empty_since.retain(|id, _| attachments.contains_key(id));
    if attachments.is_empty() || !desired.complete {
        return Ok(());
    }
    let present: BTreeSet<String> = engine.container_ids(None).await?.into_iter().collect();
    for attachment in attachments.values() {
        let gone = if attachment.container_id.is_empty() {
            let since = empty_since
                .entry(attachment.id.clone())
                .or_insert_with(Instant::now);
            since.elapsed() > RESERVATION_TIMEOUT
        } else {
            !present.contains(&attachment.container_id)
        };
        if gone {
            release(client, &desired.node_id, attachment).await;
        }
    }
    Ok(())
}

/// Releases the attachment. The next sweep retries after a failure.
async fn release(client: &NodeClient, node_id: &NodeId, attachment: &AttachmentAssignment) {
    let request = UpdateAttachment {
        id: attachment.id.clone(),
        node_id: node_id.clone(),
        container_id: None,
        remove: true,
        stopped: None,
    };
    match client.update_attachment(request).await {
        Ok(_) => tracing::info!(attachment = %attachment.id, "the address of a removed container is free"),
        Err(error) => tracing::warn!(error = %chain(&error), "release an address"),
    }
}
