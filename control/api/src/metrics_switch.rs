//! Serves `POST /skep/metrics` for `skep metrics on` and `off`, which affect all nodes.
//! `agent/monitoring/src/metrics.rs` serves the metrics, and handles the `GET` request for a node's own
//! status.

use hyper::StatusCode;
use hyper::body::Incoming;
use skep_model::api::metrics::{MetricsConfig, SetMetrics};
use skep_orchestrator::metrics_settings::{
    ALLOW_LABEL, LISTEN_LABEL, parse_allowed, parse_listen, service_publishing, settings,
};

use crate::Api;
use crate::response::{ApiResult, api_error, bad_request, ok, read_skep_json};
use crate::swarm::set_labels;

/// The TCP ports that Skep itself listens on by default.
const OWN_PORTS: [(u16, &str); 4] = [
    (53, "DNS"),
    (2377, "the managers"),
    (2378, "the dashboard"),
    (7947, "volume transfers"),
];

/// Updates the metrics settings, and responds with the settings that the nodes are about to apply.
pub async fn update_settings(api: &Api, body: Incoming) -> ApiResult {
    let SetMetrics {
        listen: address,
        allow,
    } = read_skep_json(body).await?;
    let address = address
        .map(|text| parse_listen(&text))
        .transpose()
        .map_err(bad_request)?;
    if let Some(text) = &allow {
        parse_allowed(text).map_err(bad_request)?;
    }
    if let Some(address) = address {
        if let Some((port, purpose)) = OWN_PORTS.iter().find(|(port, _)| *port == address.port()) {
            let text = format!("Skep uses port {port} for {purpose}: choose another one with --listen");
            return Err(api_error(StatusCode::CONFLICT, text));
        }
        let (_, state) = api.fresh_state().await?;
        if let Some(service) = service_publishing(&state, address.port()) {
            let port = address.port();
            let text = format!("service {service} publishes port {port}: choose another one with --listen");
            return Err(api_error(StatusCode::CONFLICT, text));
        }
    }
    let labels = [
        (LISTEN_LABEL, address.map(|address| address.to_string())),
        (ALLOW_LABEL, allow.filter(|_| address.is_some())),
    ];
    let given = labels
        .iter()
        .filter_map(|(name, value)| Some((name.to_string(), value.clone()?)));
    let settings = settings(&given.collect());
    set_labels(api, labels.into()).await?;
    ok(&settings.map(MetricsConfig::from).unwrap_or_default())
}
