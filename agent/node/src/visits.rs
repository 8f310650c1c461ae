//! Handles a manager's request for a container on this node, such as a remote `docker exec`. Connects to that manager, and hands the
//! connection to this node's API. `control/src/api/visits/guest.rs` limits what the manager may ask for.

use skep_api::Visit;
use skep_host::causes::chain;
use skep_manager::TunnelRequest;
use tokio::sync::mpsc;

use crate::common::View;

/// Opens a reverse tunnel in the background, and returns at once.
pub fn open(view: &View, api: &mpsc::Sender<Visit>, order: TunnelRequest) {
    if !order.move_id.is_empty() {
        if view.relays.send(order).is_err() {
            tracing::debug!("a manager relays a move of volumes for which this node is not ready");
        }
        return;
    }
    let (client, api) = (view.client.clone(), api.clone());
    tokio::spawn(view.shutdown.clone().run_until_cancelled_owned(async move {
        match client.open_visit(&order).await {
            Ok(line) => {
                if api.send(Visit { line, order }).await.is_err() {
                    tracing::debug!("the API stopped before it served a manager");
                }
            }
            Err(error) => {
                tracing::info!(container = order.container_id, error = %chain(&error), "a manager was not reached");
            }
        }
    }));
}
