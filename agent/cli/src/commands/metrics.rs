//! `skep metrics on` and `off`. Waits a limited time for the change to take effect on this node, and prints where to find the metrics.
//! `agent/src/metrics.rs` serves the metrics.

use std::time::Duration;

use anyhow::bail;
use clap::Subcommand;
use hyper::Method;
use serde_json::{Value, json};
use skep_client::json::{list, text};
use skep_client::output::Output;
use skep_client::{ask, tell};

use super::show::joined_words;

const DEADLINE: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(subcommand)]
    pub command: Option<MetricsCommand>,
    #[command(flatten)]
    pub output: Output,
}

#[derive(Debug, Subcommand)]
pub enum MetricsCommand {
    /// Have every node serve metrics
    On {
        /// Port, or address and port, on every node. It must be free there [default: 0.0.0.0:7946]
        #[arg(long, value_name = "[ADDR:]PORT")]
        listen: Option<String>,
        /// Who may read them beside the swarm itself: networks, separated by commas, or all [default: private addresses]
        #[arg(long, value_name = "NETWORKS")]
        allow: Option<String>,
    },
    /// Serve no metrics any more
    Off,
}

/// # Errors
/// When the agent cannot be reached, or refuses.
pub async fn run(options: Options) -> anyhow::Result<()> {
    match options.command {
        None => {}
        Some(MetricsCommand::On { listen, allow }) => {
            let listen = listen.unwrap_or_else(|| skep_orchestrator::metrics::DEFAULT_PORT.to_string());
            switch(Some(&listen), allow.as_deref()).await?;
        }
        Some(MetricsCommand::Off) => switch(None, None).await?,
    }
    let answer = ask("metrics").await?;
    options.output.output.print(&answer, shown)
}

/// Returns when this node has heard of it.
async fn switch(listen: Option<&str>, allow: Option<&str>) -> anyhow::Result<()> {
    let body = json!({"listen": listen, "allow": allow});
    let wanted = tell(Method::POST, "metrics", Some(&body)).await?;
    let follows = async {
        loop {
            let now = ask("metrics").await?;
            if ["listen", "allowed"].iter().all(|key| now[key] == wanted[key]) {
                return anyhow::Ok(());
            }
            tokio::time::sleep(LOOK).await;
        }
    };
    match tokio::time::timeout(DEADLINE, follows).await {
        Ok(follows) => follows,
        Err(_) => bail!("the swarm knows it, but this node has not heard of it yet: see skep status"),
    }
}

fn shown(answer: &Value) -> String {
    let Some(listen) = answer["listen"].as_str() else {
        return "no node serves metrics: 'skep metrics on' changes that".to_string();
    };
    let port = listen.rsplit(':').next().unwrap_or_default();
    let address = match listen.starts_with("127.") || listen.starts_with("[::1]") {
        true => listen.to_string(),
        false if text(&answer["address"]).contains(':') => format!("[{}]:{port}", text(&answer["address"])),
        false => format!("{}:{port}", text(&answer["address"])),
    };
    let mut lines = vec![
        format!("every node serves metrics on {listen}"),
        format!("this node:           http://{address}/metrics"),
    ];
    if answer["is_manager"] == true {
        lines.push(format!("the swarm:           http://{address}/metrics/swarm"));
    }
    lines.extend([
        format!("for cAdvisor boards: http://{address}/metrics/cadvisor"),
        format!("for Prometheus:      http://{address}/targets (http_sd_configs) lists all nodes"),
        format!(
            "who may read:        the swarm itself, and {}",
            joined_words(list(&answer["allowed"]))
        ),
    ]);
    if let Some(error) = answer["error"].as_str().filter(|error| !error.is_empty()) {
        lines.push(format!("wrong:               {error}"));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_says_where_the_metrics_are() {
        assert!(shown(&json!({"listen": null})).contains("skep metrics on"));
        let answer = json!({
            "listen": "0.0.0.0:7946", "address": "192.0.2.1", "is_manager": false, "allowed": ["10.0.0.0/8"],
            "error": "the port is taken",
        });
        let text = shown(&answer);
        assert!(text.contains("http://192.0.2.1:7946/metrics\n"), "{text}");
        assert!(
            !text.contains("/metrics/swarm") && text.ends_with("the port is taken"),
            "{text}"
        );
    }
}
