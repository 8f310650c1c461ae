//! Builds the responses for the endpoints that Prometheus scrapes. `metrics.rs` lists these endpoints.

use std::net::{IpAddr, SocketAddr};

use skep_host::core::prometheus::{CONTENT_TYPE, TextEncoder};
use skep_model::MetricsAssignment;

use super::collect::{self, Collector};
use super::core::access_and_targets::targets;
use super::core::{self, cadvisor};

/// A response's content type and body.
type Content = (&'static str, String);

impl Collector {
    /// Renders the endpoint at `path`. The error is the message for the client.
    pub async fn render(
        &self,
        path: &str,
        client: IpAddr,
        settings: &MetricsAssignment,
    ) -> Result<Content, String> {
        let text =
            match path.trim_end_matches('/') {
                "/metrics" => self.node().await,
                "/metrics/swarm" => self.swarm().await?,
                "/metrics/cadvisor" => self.cadvisor().await,
                "/targets" => return self.targets(settings, client, "/metrics"),
                "/targets/cadvisor" => return self.targets(settings, client, "/metrics/cadvisor"),
                _ => return Err(
                    "there are /metrics, /metrics/swarm, /metrics/cadvisor, /targets and /targets/cadvisor\n"
                        .into(),
                ),
            };
        Ok((CONTENT_TYPE, text.finish()))
    }

    fn targets(&self, settings: &MetricsAssignment, client: IpAddr, path: &str) -> Result<Content, String> {
        let assignments = self.context.desired.borrow().assignments.clone();
        let listen = settings.listen.parse::<SocketAddr>();
        let listen =
            listen.map_err(|error| format!("cannot list targets for '{}': {error}\n", settings.listen))?;
        let client = self.driver.resolve_alias(client);
        let found = targets(&assignments, &self.context.node_id, listen, client, path);
        Ok(("application/json", found.to_string()))
    }

    async fn node(&self) -> TextEncoder {
        let facts = collect::node(self).await;
        let assignments = self.context.desired.borrow().assignments.clone();
        let mut text = TextEncoder::default();
        let usage = &mut self.counters.lock().await.usage;
        usage.update(&facts.usage.tasks, |id| {
            assignments.tasks.get(id).map(|task| task.service.name.as_str())
        });
        core::node::write(&mut text, &facts, usage);
        if let Some(network) = &*self.context.network.borrow() {
            network.gateway_counters().borrow().write(&mut text);
        }
        text
    }

    async fn swarm(&self) -> Result<TextEncoder, String> {
        let manager = self.context.manager();
        let manager =
            manager.ok_or("this node is not a manager: scrape a manager for the swarm's metrics\n")?;
        let counters = &mut *self.counters.lock().await;
        // Read the state while holding the lock on `counters`. Otherwise a concurrent scrape could update the
        // counters with an older state after a newer one, and the same task failures would be counted twice.
        let state = manager.state().borrow().clone();
        let facts = collect::swarm(self, &manager, &state, counters);
        let mut text = TextEncoder::default();
        counters.failures.update(&state);
        core::swarm::write(&mut text, &state, &facts, &counters.failures);
        Ok(text)
    }

    async fn cadvisor(&self) -> TextEncoder {
        let mut text = TextEncoder::default();
        let (containers, host) = collect::containers(self).await;
        cadvisor::containers(&mut text, &containers, &host);
        let desired = self.context.desired.borrow().clone();
        let local_peer = desired.assignments.peers.get(&self.context.node_id);
        let hostname = local_peer.map_or("", |local_peer| local_peer.hostname.as_str());
        cadvisor::node(&mut text, &self.context.node_id, hostname);
        core::node_exporter::write(&mut text, &host);
        if let Some(manager) = self.context.manager()
            && collect::is_leader(self, &manager)
        {
            cadvisor::services(&mut text, &manager.state().borrow().clone());
        }
        text
    }
}
