//! Serves metrics for Prometheus after `skep metrics on`:
//!
//! | path | what |
//! |---|---|
//! | `/metrics` | this node, and the tasks on it by service: [`core::node`] |
//! | `/metrics/swarm` | on managers: nodes, services, managers, certificates: [`core::swarm`] |
//! | `/metrics/cadvisor` | the cAdvisor metrics that existing dashboards use: [`core::cadvisor`] |
//! | `/targets` | lists the first two paths of all nodes for Prometheus; `/targets/cadvisor` lists the third: [`core::readers`] |
//!
//! Nothing is counted while metrics are off. `swarm/src/core/metrics.rs` defines the setting. If the port is in use, this file decides
//! when to try it again.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use skep_swarm::model::MetricsItem;
use tokio::net::TcpListener;
use tokio::sync::Mutex;

use crate::common::{Common, View};
use crate::core::address::listen_for;
use crate::core::condition::Part;
use crate::core::desired::Desired;

pub mod core;
mod facts;
mod io;
mod pages;
mod server;
#[cfg(test)]
mod tests;

use self::facts::{Counters, Source};

const RETRY: Duration = Duration::from_secs(5);

fn settings(desired: &Desired) -> Option<MetricsItem> {
    desired.items.swarm.as_ref()?.metrics.clone()
}

/// Follows the swarm's setting until the future is dropped.
pub async fn run(common: Common, view: View) {
    let mut desired = view.desired.subscribe();
    let source = Arc::new(Source {
        common,
        view,
        counters: Mutex::default(),
    });
    loop {
        let wanted = settings(&desired.borrow_and_update());
        tokio::select! {
            Ok(_) = desired.wait_for(|desired| settings(desired) != wanted) => {}
            never = serve(&source, wanted.clone()) => match never {},
        }
    }
}

async fn serve(source: &Arc<Source>, wanted: Option<MetricsItem>) -> Infallible {
    let Some(settings) = wanted else {
        *source.counters.lock().await = Counters::default();
        source.view.set_problem(Part::Metrics, None);
        return std::future::pending().await;
    };
    let listen = match (
        settings.listen.parse(),
        source
            .view
            .data_path_address
            .parse()
            .or(source.view.address.parse()),
    ) {
        (Ok(listen), Ok(own)) => listen_for(listen, own).to_string(),
        _ => settings.listen.clone(),
    };
    loop {
        match TcpListener::bind(&listen).await {
            Ok(listener) => {
                source.view.set_problem(Part::Metrics, None);
                server::serve(listener, source, &settings).await;
            }
            Err(error) => {
                let text = format!("this node serves no metrics on {}: {error}", settings.listen);
                source.view.set_problem(Part::Metrics, Some(text));
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

/// What `skep metrics` shows.
pub fn shown(view: &View) -> Value {
    let desired = view.desired.borrow().clone();
    let settings = settings(&desired);
    let allowed = settings.iter().flat_map(|settings| &settings.allowed);
    json!({
        "listen": settings.as_ref().map(|settings| &settings.listen),
        "allowed": allowed.map(|network| network.net().to_string()).collect::<Vec<_>>(),
        "address": view.address,
        "is_manager": view.manager().is_some(),
        "error": view.problem(Part::Metrics).unwrap_or_default(),
    })
}
