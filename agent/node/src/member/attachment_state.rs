//! Reports when a standalone container on an overlay network stops or starts again, so that other nodes
//! resolve its names only while it runs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_host::error_format::chain;
use skep_manager::NodeClient;
use skep_model::desired_state::DesiredState;
use skep_model::{AttachmentAssignment, AttachmentId, NodeId, UpdateAttachment, v4};
use skep_network::core::endpoint::ConnectedEndpoint;
use skep_network::{Driver, Network};
use tokio::sync::watch;
use tokio::time::sleep;

/// A report is repeated at this interval until the node's assignments reflect it.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub async fn run(
    driver: Driver,
    client: Arc<NodeClient>,
    mut network: watch::Receiver<Option<Arc<Network>>>,
    mut desired: watch::Receiver<DesiredState>,
) {
    if network.wait_for(Option::is_some).await.is_err() {
        return;
    }
    let node_id = desired.borrow().node_id.clone();
    let mut locals = driver.connected_endpoints();
    // The attachments whose container may already have run. Only these are reported as stopped. Not reporting
    // a new container before its first start saves two Raft entries for each `docker run`.
    let mut started: BTreeSet<AttachmentId> =
        desired.borrow().assignments.attachments.keys().cloned().collect();
    loop {
        let assignments = desired.borrow_and_update().assignments.clone();
        let connected = locals.borrow_and_update().clone();
        started.retain(|id| assignments.attachments.contains_key(id));
        let mut has_reported = false;
        for attachment in assignments.attachments.values() {
            let is_running = connected.values().any(|local| belongs_to(local, attachment));
            if is_running {
                started.insert(attachment.id.clone());
            }
            let is_on_overlay = !attachment.network.addresses.is_empty();
            let stopped = is_on_overlay && !is_running && started.contains(&attachment.id);
            if stopped != attachment.stopped {
                report(&client, &node_id, attachment, stopped).await;
                has_reported = true;
            }
        }
        tokio::select! {
            Ok(()) = desired.changed() => {}
            Ok(()) = locals.changed() => {}
            () = sleep(RETRY_INTERVAL), if has_reported => {}
            else => return,
        }
    }
}

fn belongs_to(local: &ConnectedEndpoint, attachment: &AttachmentAssignment) -> bool {
    let network = &attachment.network;
    local.network_id == network.network_id && Some(local.address) == v4(&network.addresses)
}

async fn report(client: &NodeClient, node_id: &NodeId, attachment: &AttachmentAssignment, stopped: bool) {
    let request = UpdateAttachment {
        id: attachment.id.clone(),
        node_id: node_id.clone(),
        stopped: Some(stopped),
        ..UpdateAttachment::default()
    };
    // An error is only logged at debug level, because `docker rm` may be removing the attachment
    // concurrently.
    if let Err(error) = client.update_attachment(request).await {
        tracing::debug!(error = %chain(&error), attachment = %attachment.id, stopped, "report a container's state");
    }
}
