//! Handles a manager's request for a container on this node, such as a remote `docker exec`. Connects to that
//! manager, and hands the connection to this node's API. `control/api/src/remote_containers/inbound.rs`
//! limits which requests the manager may send.

use std::sync::Arc;

use skep_api::InboundTunnel;
use skep_host::error_format::chain;
use skep_manager::{NodeClient, TunnelRequest};
use tokio::sync::{broadcast, mpsc};
use tokio_util::sync::CancellationToken;

/// Opens the reverse tunnels that managers request.
pub struct TunnelOpener {
    pub client: Arc<NodeClient>,
    /// Passes the tunnels to this node's API.
    pub api: mpsc::Sender<InboundTunnel>,
    /// Passes requests about volumes to the volume controllers.
    pub relays: broadcast::Sender<TunnelRequest>,
    pub shutdown: CancellationToken,
}

impl TunnelOpener {
    /// Opens a reverse tunnel in the background, and returns at once.
    pub fn open(&self, request: TunnelRequest) {
        if !request.move_id.is_empty() {
            if self.relays.send(request).is_err() {
                tracing::debug!("a manager relays a move of volumes for which this node is not ready");
            }
            return;
        }
        let client = self.client.clone();
        let api = self.api.clone();
        tokio::spawn(self.shutdown.clone().run_until_cancelled_owned(async move {
            match client.open_tunnel(&request).await {
                Ok(stream) => {
                    if api.send(InboundTunnel { stream, request }).await.is_err() {
                        tracing::debug!("the API stopped before it served a manager");
                    }
                }
                Err(error) => {
                    let container = request.container_id;
                    tracing::info!(container, error = %chain(&error), "cannot open a reverse tunnel to a manager");
                }
            }
        }));
    }
}
