//! `skep metrics on`, `off` and `status`. Waits a limited time for the change to take effect on this node,
//! and prints where to find the metrics. `agent/monitoring/src/metrics.rs` serves the metrics.

use std::time::Duration;

use anyhow::bail;
use clap::Subcommand;
use serde_json::Value;
use skep_client::output::{Format, Output};
use skep_model::api::metrics::{MetricsConfig, MetricsStatus, SetMetrics};
use skep_orchestrator::metrics_settings::{ALLOW_LABEL, DEFAULT_PORT, LISTEN_LABEL};

use super::json;

const PATH: &str = "/skep/metrics";
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Subcommand)]
pub enum MetricsCommand {
    /// Serve metrics on every node. Omitted options keep their current values
    On {
        /// Port, or address and port, on every node. It must be free there [default: 0.0.0.0:7946]
        #[arg(long, value_name = "[ADDR:]PORT")]
        listen: Option<String>,
        /// Who may read them besides the swarm itself: comma-separated networks, or all [default: private
        /// addresses]
        #[arg(long, value_name = "NETWORKS")]
        allow: Option<String>,
    },
    /// Stop serving metrics
    Off,
    /// Show where metrics are served, and who may read them
    Status(Output),
}

/// # Errors
/// Fails if the agent is unreachable or rejects the request.
pub async fn run(command: MetricsCommand) -> anyhow::Result<()> {
    let format = match command {
        MetricsCommand::On { listen, allow } => {
            let swarm: Value = skep_client::get("/swarm").await?;
            configure(merge_settings(&swarm["Spec"]["Labels"], listen, allow)).await?;
            Format::Table
        }
        MetricsCommand::Off => {
            configure(SetMetrics {
                listen: None,
                allow: None,
            })
            .await?;
            Format::Table
        }
        MetricsCommand::Status(output) => output.format,
    };
    let status: Option<MetricsStatus> = skep_client::get(PATH).await?;
    let document = json::Metrics::from(status.as_ref().unwrap_or(&MetricsStatus::default()));
    format.print(document, || format_status(status.as_ref()))
}

/// Fills in omitted options from the swarm's labels, because the request replaces both settings.
fn merge_settings(labels: &Value, listen: Option<String>, allow: Option<String>) -> SetMetrics {
    let current = |label: &str| labels[label].as_str().map(String::from);
    let listen = listen.or_else(|| current(LISTEN_LABEL));
    SetMetrics {
        listen: Some(listen.unwrap_or_else(|| DEFAULT_PORT.to_string())),
        allow: allow.or_else(|| current(ALLOW_LABEL)),
    }
}

/// Changes the setting, and waits until this node has applied it.
async fn configure(settings: SetMetrics) -> anyhow::Result<()> {
    let desired: MetricsConfig = skep_client::post(PATH, &settings).await?;
    let applied = async {
        loop {
            let current: Option<MetricsStatus> = skep_client::get(PATH).await?;
            if current.is_some_and(|current| current.config == desired) {
                return anyhow::Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    match tokio::time::timeout(PROPAGATION_TIMEOUT, applied).await {
        Ok(applied) => applied,
        Err(_) => bail!("the setting is stored, but this node has not received it yet: see skep status"),
    }
}

fn format_status(status: Option<&MetricsStatus>) -> String {
    let Some((status, listen)) = status.and_then(|status| Some((status, status.config.listen.as_ref()?)))
    else {
        return "no node serves metrics: 'skep metrics on' changes that".to_string();
    };
    let port = listen.rsplit(':').next().unwrap_or_default();
    let address = match listen.starts_with("127.") || listen.starts_with("[::1]") {
        true => listen.to_string(),
        false if status.address.contains(':') => format!("[{}]:{port}", status.address),
        false => format!("{}:{port}", status.address),
    };
    let mut lines = vec![
        format!("every node serves metrics on {listen}"),
        format!("this node:           http://{address}/metrics"),
    ];
    if status.is_manager {
        lines.push(format!("the swarm:           http://{address}/metrics/swarm"));
    }
    lines.extend([
        format!("for cAdvisor boards: http://{address}/metrics/cadvisor"),
        format!("for Prometheus:      http://{address}/targets (http_sd_configs) lists all nodes"),
        format!(
            "who may read:        the swarm itself, and {}",
            status.config.allowed.join(", ")
        ),
    ]);
    if !status.error.is_empty() {
        lines.push(format!("wrong:               {}", status.error));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use crate::commands::from_json;
    use serde_json::json;

    use super::*;

    #[test]
    fn omitted_options_keep_their_values() {
        let labels = json!({"skep.metrics.listen": "127.0.0.1:9100", "skep.metrics.allow": "10.1.0.0/16"});
        let settings = merge_settings(&labels, None, Some("all".into()));
        assert_eq!(settings.listen.as_deref(), Some("127.0.0.1:9100"));
        assert_eq!(settings.allow.as_deref(), Some("all"));

        let settings = merge_settings(&labels, Some("9200".into()), None);
        assert_eq!(settings.listen.as_deref(), Some("9200"));
        assert_eq!(settings.allow.as_deref(), Some("10.1.0.0/16"));

        let settings = merge_settings(&json!({}), None, None);
        assert_eq!(settings.listen.as_deref(), Some("7946"));
        assert_eq!(settings.allow, None);
    }

    #[test]
    fn status_shows_metrics_endpoints() {
        assert!(format_status(Some(&from_json(json!({"listen": null})))).contains("skep metrics on"));
        let response = json!({
            "listen": "0.0.0.0:7946", "address": "192.0.2.1", "is_manager": false, "allowed": ["10.0.0.0/8"],
            "error": "the port is taken",
        });
        let text = format_status(Some(&from_json(response)));
        assert!(text.contains("http://192.0.2.1:7946/metrics\n"), "{text}");
        assert!(
            !text.contains("/metrics/swarm") && text.ends_with("the port is taken"),
            "{text}"
        );
    }
}
