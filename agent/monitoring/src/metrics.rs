//! Serves metrics for Prometheus after `skep metrics on`:
//!
//! | path | what |
//! |---|---|
//! | `/metrics` | this node, and the tasks on it by service: [`core::node`] |
//! | `/metrics/swarm` | on managers: nodes, services, managers, certificates: [`core::swarm`] |
//! | `/metrics/cadvisor` | the cAdvisor metrics that existing dashboards use: [`core::cadvisor`] |
//! | `/targets` | lists the first two paths of all nodes for Prometheus; `/targets/cadvisor` lists the third: [`core::access_and_targets`] |
//!
//! Nothing is counted while metrics are off. `control/orchestrator/src/metrics_settings.rs` defines the
//! setting. If the port is in use, binding is retried periodically.

use std::sync::Arc;
use std::time::Duration;

use skep_host::core::address::listen_for;
use skep_model::MetricsAssignment;
use skep_model::api::metrics::{MetricsConfig, MetricsStatus};
use skep_model::desired_state::DesiredState;
use skep_network::Driver;
use tokio::net::TcpListener;
use tokio::sync::Mutex;

mod collect;
pub(crate) mod core;
mod endpoints;
mod kernel_stats;
mod server;
#[cfg(test)]
mod tests;

use self::collect::{Collector, Counters};
use crate::data_sources::{HostContext, NodeContext};

const BIND_RETRY_DELAY: Duration = Duration::from_secs(5);

fn settings(desired: &DesiredState) -> Option<MetricsAssignment> {
    desired.assignments.swarm.as_ref()?.metrics.clone()
}

/// Starts and stops the listener as the swarm's setting changes, until the future is dropped. Calls
/// `set_error` with the reason why the listener is down, or with `None` once it is up or switched off.
pub async fn run(
    host_context: HostContext,
    context: NodeContext,
    driver: Driver,
    set_error: impl Fn(Option<String>),
) {
    let mut desired = context.desired.clone();
    let source = Arc::new(Collector {
        host_context,
        context,
        driver,
        counters: Mutex::default(),
    });
    loop {
        let current = settings(&desired.borrow_and_update());
        tokio::select! {
            Ok(_) = desired.wait_for(|desired| settings(desired) != current) => {}
            never = serve(&source, current.clone(), &set_error) => never,
        }
    }
}

async fn serve(
    source: &Arc<Collector>,
    config: Option<MetricsAssignment>,
    set_error: impl Fn(Option<String>),
) -> ! {
    let Some(settings) = config else {
        *source.counters.lock().await = Counters::default();
        set_error(None);
        std::future::pending::<!>().await
    };
    let listen = match (
        settings.listen.parse(),
        source
            .context
            .data_path_address
            .parse()
            .or(source.context.address.parse()),
    ) {
        (Ok(listen), Ok(local_ip)) => listen_for(listen, local_ip).to_string(),
        _ => settings.listen.clone(),
    };
    loop {
        match TcpListener::bind(&listen).await {
            Ok(listener) => {
                set_error(None);
                server::serve(listener, source, &settings).await;
            }
            Err(error) => {
                let text = format!("this node serves no metrics on {}: {error}", settings.listen);
                set_error(Some(text));
                tokio::time::sleep(BIND_RETRY_DELAY).await;
            }
        }
    }
}

/// Returns the status for `skep metrics status`.
pub fn status(context: &NodeContext, error: Option<String>) -> MetricsStatus {
    let settings = settings(&context.desired.borrow());
    MetricsStatus {
        config: settings.map(MetricsConfig::from).unwrap_or_default(),
        address: context.address.clone(),
        is_manager: context.manager().is_some(),
        error: error.unwrap_or_default(),
    }
}
