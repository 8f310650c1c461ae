//! Turns Traefik's and Skep's container labels into service labels. Compose users write these labels on the
//! container.

use skep_model::ServiceSpec;
use skep_orchestrator::labels::{Entry, Scope};

use super::context::Context;

/// Copies Traefik's labels to the service, and moves Skep's service-level labels there. `deploy.labels` takes
/// precedence.
pub fn lift(cx: &mut Context, spec: &mut ServiceSpec) {
    for (key, value) in &cx.service.labels {
        let fits = |scope| Entry { scope, key, value }.check_key().is_ok();
        let is_misplaced = !fits(Scope::TaskContainer) && fits(Scope::Service);
        if is_misplaced {
            spec.task.container.labels.remove(key);
        }
        if is_misplaced || key.to_ascii_lowercase().starts_with("traefik.") {
            spec.labels.entry(key.clone()).or_insert_with(|| value.clone());
        }
    }
    for protocol in ["tcp", "udp"] {
        let prefix = format!("traefik.{protocol}.");
        let labels = spec.labels.iter().filter(|(key, _)| key.starts_with(&prefix));
        if labels.clone().next().is_none() {
            continue;
        }
        let mut ports = labels.filter(|(key, _)| key.ends_with(".server.port"));
        let port = ports.next().map_or("PORT", |(_, port)| port);
        let text = format!(
            "the gateway has no {protocol} routers. Publish the port instead: ports: [\"{port}:{port}/{protocol}\"]"
        );
        cx.warn("labels", text);
    }
}
