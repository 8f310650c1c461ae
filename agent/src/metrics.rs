//! Serves metrics for Prometheus while the swarm wants it (`skep metrics on`):
//!
//! | path | what |
//! |---|---|
//! | `/metrics` | this node, and the tasks on it by service: [`core::node`] |
//! | `/metrics/swarm` | on managers: nodes, services, managers, certificates: [`core::swarm`] |
//! | `/metrics/cadvisor` | names that copied boards query: [`core::cadvisor`] |
//! | `/targets` | where Prometheus finds the first two of all nodes; `/targets/cadvisor`: the third: [`core::readers`] |
//!
//! Nothing is counted while metrics are off. The setting: `swarm/src/core/metrics.rs`. This file sets how soon a port that is in use
//! is tried again.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use skep_control::ca::Identity;
use skep_swarm::model::MetricsItem;
use tokio::net::TcpListener;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use crate::certificates::core::stock;
use crate::common::{Common, View};
use crate::core::desired::Desired;

pub mod core;
mod facts;
mod io;
mod server;
#[cfg(test)]
mod tests;

use self::core::cadvisor;
use self::core::readers::targets;
use self::core::swarm::Failures;
use self::core::text::{CONTENT_TYPE, Text};
use self::core::usage::Usage;

const RETRY: Duration = Duration::from_secs(5);

/// What metrics are made of.
pub struct Source {
    pub common: Common,
    pub view: View,
    pub identity: watch::Receiver<Identity>,
    pub counters: Mutex<Counters>,
}

/// What goes on from one answer to the next.
#[derive(Default)]
pub struct Counters {
    usage: Usage,
    failures: Failures,
    certificates: stock::Known,
    /// When this manager had a leader last.
    led_at: Option<Instant>,
}

/// An answer: its type and its text.
type Page = (&'static str, String);

fn settings(desired: &Desired) -> Option<MetricsItem> {
    desired.items.swarm.as_ref()?.metrics.clone()
}

/// Follows the swarm's setting until it is dropped. `problem`: why nobody can read the metrics, for users.
pub async fn run(source: Source, problem: watch::Sender<String>) {
    let source = Arc::new(source);
    let mut desired = source.view.desired.clone();
    loop {
        let wanted = settings(&desired.borrow_and_update());
        let changed = async {
            let is_other = |desired: &Desired| settings(desired) != wanted;
            desired.wait_for(is_other).await.is_ok()
        };
        tokio::select! {
            is_changed = changed => if !is_changed {
                // The session ended: this task is cancelled with it.
                std::future::pending::<()>().await;
            },
            never = serve(&source, wanted.clone(), &problem) => match never {},
        }
    }
}

async fn serve(
    source: &Arc<Source>,
    wanted: Option<MetricsItem>,
    problem: &watch::Sender<String>,
) -> Infallible {
    let Some(settings) = wanted else {
        *source.counters.lock().await = Counters::default();
        tell(problem, String::new());
        return std::future::pending().await;
    };
    loop {
        match TcpListener::bind(&settings.listen).await {
            Ok(listener) => {
                tell(problem, String::new());
                server::serve(listener, source, &settings).await;
            }
            Err(error) => {
                let listen = &settings.listen;
                tell(
                    problem,
                    format!("this node serves no metrics on {listen}: {error}"),
                );
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

fn tell(problem: &watch::Sender<String>, text: String) {
    problem.send_if_modified(|problem| {
        let is_new = *problem != text;
        *problem = text;
        is_new
    });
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
        "error": *view.metrics_problem.borrow(),
    })
}

impl Source {
    /// `Err`: why there is no such page.
    async fn page(&self, path: &str, client: IpAddr, settings: &MetricsItem) -> Result<Page, String> {
        let page =
            match path.trim_end_matches('/') {
                "/metrics" => self.node().await,
                "/metrics/swarm" => self.swarm().await?,
                "/metrics/cadvisor" => self.cadvisor().await,
                "/targets" => return Ok(self.targets(settings, client, "/metrics")),
                "/targets/cadvisor" => return Ok(self.targets(settings, client, "/metrics/cadvisor")),
                _ => return Err(
                    "there are /metrics, /metrics/swarm, /metrics/cadvisor, /targets and /targets/cadvisor\n"
                        .into(),
                ),
            };
        Ok((CONTENT_TYPE, page.finish()))
    }

    fn targets(&self, settings: &MetricsItem, client: IpAddr, path: &str) -> Page {
        let items = self.view.desired.borrow().items.clone();
        let listen = settings.listen.parse::<SocketAddr>();
        let found = listen.map(|listen| targets(&items, &self.view.node_id, listen, client, path));
        ("application/json", found.unwrap_or_default().to_string())
    }

    async fn node(&self) -> Text {
        let facts = facts::node(self).await;
        let items = self.view.desired.borrow().items.clone();
        let mut text = Text::default();
        let usage = &mut self.counters.lock().await.usage;
        usage.take(&facts.measure.tasks, |id| {
            items.tasks.get(id).map(|task| task.service.name.as_str())
        });
        core::node::write(&mut text, &facts, usage);
        if let Some(network) = &*self.view.network.borrow() {
            network.requests().borrow().write(&mut text);
        }
        text
    }

    async fn swarm(&self) -> Result<Text, String> {
        let manager = self.view.manager();
        let manager = manager.ok_or("this node is not a manager: ask one for the metrics of the swarm\n")?;
        let state = manager.state().borrow().clone();
        let counters = &mut *self.counters.lock().await;
        let facts = facts::swarm(self, &manager, &state, counters);
        let mut text = Text::default();
        counters.failures.take(&state);
        core::swarm::write(&mut text, &state, &facts, &counters.failures);
        Ok(text)
    }

    async fn cadvisor(&self) -> Text {
        let mut text = Text::default();
        let (containers, host) = facts::containers(self).await;
        cadvisor::containers(&mut text, &containers, &host);
        let desired = self.view.desired.borrow().clone();
        let own = desired.items.peers.get(&self.view.node_id);
        let hostname = own.map_or("", |own| own.hostname.as_str());
        cadvisor::node(&mut text, &self.view.node_id, hostname);
        core::exporter::write(&mut text, &host);
        if let Some(manager) = self.view.manager()
            && facts::leads(self, &manager)
        {
            cadvisor::services(&mut text, &manager.state().borrow().clone());
        }
        text
    }
}
