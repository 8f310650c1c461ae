//! Keeps the attachments of standalone containers in line with the Engine. Releases the addresses of
//! containers that no longer exist, and reports changed names. Sets how often containers are checked, and how
//! long an address is reserved before its container is created. `daemon/network_attach.rs` requests the
//! addresses.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use skep_common::timer_grid;
use skep_docker::engine::{Engine, EngineError};
use skep_host::error_format::chain;
use skep_manager::NodeClient;
use skep_model::desired_state::DesiredState;
use skep_model::{AttachmentId, UpdateAttachment};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

/// Interval for comparing all attachments with all containers. The [`TRIGGERS`] also start a sweep.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// The events of a standalone container that can make an attachment stale. `start` is for a container whose
/// name the Engine chose.
const TRIGGERS: [&str; 3] = ["destroy", "rename", "start"];
/// The delay before the Engine's events are requested again.
const RECONNECT_DELAY: Duration = Duration::from_secs(5);
/// A reservation that has no container after this time is released.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(120);

pub async fn run(engine: Engine, client: Arc<NodeClient>, desired: watch::Receiver<DesiredState>) {
    let changed = Notify::new();
    let sweeps = async {
        let mut empty_since = BTreeMap::new();
        loop {
            let current = desired.borrow().clone();
            if let Err(error) = sweep(&engine, &client, &current, &mut empty_since).await {
                tracing::debug!(error = %chain(&error), "list the containers of attachments");
            }
            tokio::select! {
                () = changed.notified() => {}
                () = timer_grid::sleep(SWEEP_INTERVAL) => {}
            }
        }
    };
    // Events are followed during a sweep too, so that none is missed.
    tokio::select! {
        () = sweeps => {}
        () = follow_events(&engine, &changed) => {}
    }
}

/// Notifies `changed` of each of the [`TRIGGERS`]. Periodic sweeps cover the gaps in the stream.
async fn follow_events(engine: &Engine, changed: &Notify) {
    loop {
        if let Ok(events) = engine.events() {
            let mut events = pin!(events);
            while let Some(Ok(event)) = events.next().await {
                if event.task_id.is_empty() && TRIGGERS.contains(&event.action.as_str()) {
                    changed.notify_one();
                }
            }
        }
        sleep(RECONNECT_DELAY).await;
    }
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
    let names = engine.container_names().await?;
    for attachment in attachments.values() {
        let name = names.get(&attachment.container_id);
        let remove = if attachment.container_id.is_empty() {
            let since = empty_since
                .entry(attachment.id.clone())
                .or_insert_with(Instant::now);
            since.elapsed() > RESERVATION_TIMEOUT
        } else {
            name.is_none()
        };
        let name = name.cloned().flatten();
        let container_name = name.filter(|name| *name != attachment.container_name);
        if remove || container_name.is_some() {
            let request = UpdateAttachment {
                id: attachment.id.clone(),
                node_id: desired.node_id.clone(),
                remove,
                container_name,
                ..UpdateAttachment::default()
            };
            report(client, request).await;
        }
    }
    Ok(())
}

/// Sends the change to the managers. The next sweep retries after a failure.
async fn report(client: &NodeClient, request: UpdateAttachment) {
    let (attachment, is_removal) = (request.id.clone(), request.remove);
    match client.update_attachment(request).await {
        Ok(_) if is_removal => tracing::info!(%attachment, "the address of a removed container is free"),
        Ok(_) => tracing::debug!(%attachment, "reported a container's name"),
        Err(error) if is_removal => tracing::warn!(error = %chain(&error), %attachment, "release an address"),
        // `docker run --rm` may be removing the attachment concurrently.
        Err(error) => tracing::debug!(error = %chain(&error), %attachment, "report a container's name"),
    }
}
