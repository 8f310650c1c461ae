//! Decides when `io/default_route.rs` gives a task its IPv6 default route.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_host::error_format::chain;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::core::driver_records::ConnectedEndpoint;
use crate::io::default_route::replace_placeholder;

type EndpointsReceiver = watch::Receiver<Arc<BTreeMap<String, ConnectedEndpoint>>>;

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Gives a new endpoint its IPv6 default route. First waits for Docker to set up the endpoint's routes, which
/// it does only after the network driver has responded. Gives up if the endpoint is disconnected.
pub async fn add(locals: EndpointsReceiver, endpoint_id: String) {
    let start = Instant::now();
    loop {
        sleep((start.elapsed() / 20).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
        let Some(local) = locals.borrow().get(&endpoint_id).cloned() else {
            return;
        };
        if try_add(&local).await {
            return;
        }
    }
}

/// Adds the routes of tasks that were starting when the previous agent stopped.
pub async fn resume(locals: EndpointsReceiver) {
    let locals = locals.borrow().clone();
    for local in locals.values().filter(|local| local.address_v6.is_some()) {
        try_add(local).await;
    }
}

async fn try_add(local: &ConnectedEndpoint) -> bool {
    replace_placeholder(local).await.unwrap_or_else(|error| {
        tracing::warn!(error = %chain(&error), address = %local.address, "cannot add a task's IPv6 default route");
        false
    })
}
