//! Handles a manager's request for a container on this node, such as a remote `docker exec`. Connects to that
//! manager, and hands the connection to this node's API. `control/api/src/remote/inbound.rs` limits what the
//! manager may ask for.

use skep_api::InboundTunnel;
use skep_host::error_format::chain;
use skep_manager::TunnelRequest;
use tokio::sync::mpsc;

use crate::state::View;

/// Opens a reverse tunnel in the background, and returns at once.
pub fn open(view: &View, api: &mpsc::Sender<InboundTunnel>, request: TunnelRequest) {
    if !request.move_id.is_empty() {
        if view.relays.send(request).is_err() {
            tracing::debug!("a manager relays a move of volumes for which this node is not ready");
        }
        return;
    }
    let client = view.client.clone();
    let api = api.clone();
    tokio::spawn(view.shutdown.clone().run_until_cancelled_owned(async move {
        match client.open_tunnel(&request).await {
            Ok(stream) => {
                if api.send(InboundTunnel { stream, request }).await.is_err() {
                    tracing::debug!("the API stopped before it served a manager");
                }
            }
            Err(error) => {
                tracing::info!(container = request.container_id, error = %chain(&error), "a manager was not reached");
            }
        }
    }));
}
