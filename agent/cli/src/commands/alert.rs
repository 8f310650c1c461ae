//! Defines the options of `skep alert`, and prints the table of `ls`. The webhook
//! address is stored as a secret (`agent/monitoring/src/alerts/core/webhook.rs`).
//! `agent/monitoring/src/alerts/core/tracker.rs` decides when an alert is sent.

use std::io::stdin;

use anyhow::{Context, anyhow};
use clap::Subcommand;
use serde_json::json;
use skep_acme::core::names::object_name;
use skep_client::docker_api::SecretOrConfig;
use skep_client::output::Output;
use skep_host::say;
use skep_model::api::Fallible;
use skep_model::api::alerts::{AlertStatus, AlertTest};
use skep_model::{SecretOrConfigId, duration};
use skep_monitoring::alerts::core::webhook::{WEBHOOK_LABEL, Webhook, host};

use super::json;
use super::labeled_secrets;
use super::tables::{relative_time, render_table};

#[derive(Debug, Subcommand)]
pub enum AlertCommand {
    /// Send alerts to a URL, replacing any earlier one
    On {
        /// E.g. `https://hooks.slack.com/services/...`; '-' reads it from standard input, which keeps it out
        /// of the shell history
        url: String,
        /// Send 'Authorization: Bearer SECRET' with each alert, for servers that require it
        #[arg(long)]
        secret: Option<String>,
        /// How long a problem must last before an alert is sent
        #[arg(long, default_value = "2m", value_parser = parse_seconds)]
        after: i64,
    },
    /// Send no more alerts, and forget the address
    Off,
    /// Show where alerts go, and whether the last one was delivered
    Status(Output),
    /// Send a test message, and show the server's response
    Test,
    /// List what is wrong now, since when, and what was sent about it
    Ls(Output),
}

fn parse_seconds(text: &str) -> Result<i64, &'static str> {
    let seconds = duration::parse(text).map(|nanos| nanos / 1_000_000_000);
    let seconds = seconds.filter(|seconds| (1..=24 * 3600).contains(seconds));
    seconds.ok_or("expected a duration from 1s to 24h, such as 5m")
}

/// # Errors
/// The URL is invalid, or the agent is unreachable or rejects the request.
pub async fn run(command: AlertCommand) -> anyhow::Result<()> {
    match command {
        AlertCommand::On { url, secret, after } => {
            let url = match url.as_str() {
                "-" => stdin().lines().next().context("read the address")??,
                url => url.to_string(),
            };
            let webhook = Webhook {
                url: url.trim().to_string(),
                token: secret,
                after,
            };
            set(&webhook).await
        }
        AlertCommand::Test => {
            let AlertTest { server, response } = skep_client::post_empty("/skep/alert/test").await?;
            let text = match response.text.as_str() {
                "" => String::new(),
                text => format!(": {text}"),
            };
            say!(
                "{server} accepted the message and returned {}{text}",
                response.status
            );
            Ok(())
        }
        AlertCommand::Status(output) => {
            let status = fetch_status().await?;
            output
                .format
                .print(json::AlertStatus::from(&status), || format_delivery(&status))
        }
        AlertCommand::Ls(output) => {
            let status = fetch_status().await?;
            output
                .format
                .print(json::AlertStatus::from(&status), || format_status(&status))
        }
        AlertCommand::Off => {
            labeled_secrets::remove(webhook_secret_ids().await?).await?;
            say!("alerts are off");
            Ok(())
        }
    }
}

/// Stores the new webhook, and then removes the old one.
async fn set(webhook: &Webhook) -> anyhow::Result<()> {
    let server = host(&webhook.url).map_err(|error| anyhow!("the address is wrong: {error}"))?;
    let before = webhook_secret_ids().await?;
    let data = serde_json::to_vec(webhook)?;
    // Create a new secret each time. A label on the old secret lists the alerts that were already sent, and
    // that list must not carry over to the new URL.
    let nonce: [u8; 8] = rand::random();
    let name = object_name("alert", &server, &nonce);
    labeled_secrets::create(&name, &json!({WEBHOOK_LABEL: server}), &data).await?;
    labeled_secrets::remove(before)
        .await
        .context("the new address is in use, but the old one is still stored")?;
    say!("alerts go to {server}, which gets a first message now. To see the result: skep alert status");
    Ok(())
}

/// Ids of the secrets that hold a webhook.
async fn webhook_secret_ids() -> anyhow::Result<Vec<SecretOrConfigId>> {
    let mut secrets: Vec<SecretOrConfig> = skep_client::get("/secrets").await?;
    secrets.retain(|secret| secret.spec.labels.contains_key(WEBHOOK_LABEL));
    Ok(secrets.into_iter().map(|secret| secret.id).collect())
}

async fn fetch_status() -> anyhow::Result<AlertStatus> {
    let response: Fallible<AlertStatus> = skep_client::get("/skep/alert").await?;
    Ok(response.into_result()?)
}

fn format_status(status: &AlertStatus) -> String {
    let rows = status.issues.iter().map(|row| {
        [
            row.check.clone(),
            row.object.clone(),
            row.text.clone(),
            row.since.as_deref().map_or("just now".to_string(), relative_time),
            row.sent.as_deref().map_or("-".to_string(), relative_time),
        ]
    });
    let rows = render_table(&["CHECK", "OBJECT", "WRONG", "SINCE", "SENT"], rows)
        .unwrap_or_else(|| "nothing is wrong".to_string());
    format!("{rows}\n\n{}", format_delivery(status))
}

fn format_delivery(status: &AlertStatus) -> String {
    let destination = match &status.server {
        Some(server) => format!(
            "alerts go to {server} when something has been wrong for {} s",
            status.after
        ),
        None => "alerts are off: skep alert on URL".to_string(),
    };
    let mut parts = vec![destination];
    if let Some(next) = &status.next {
        parts.push(format!(
            "the last message was not delivered: {}. The next try: {}",
            status.error,
            relative_time(next)
        ));
    }
    parts.join("\n\n")
}

#[cfg(test)]
mod tests {
    use skep_model::api::alerts::AlertRow;
    use skep_model::api::finding::Severity;

    use super::*;

    #[test]
    fn times_have_limits() {
        assert_eq!(parse_seconds("5m"), Ok(300));
        for wrong in ["", "0s", "100ms", "25h", "5"] {
            assert!(parse_seconds(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn status_shows_delivery_error() {
        let row = AlertRow {
            check: "node-down".into(),
            object: "n3".into(),
            severity: Severity::Warning,
            text: "node n3 is down".into(),
            advice: Default::default(),
            since: None,
            sent: None,
        };
        let response = AlertStatus {
            server: Some("hooks.example.com".into()),
            after: 120,
            error: "it returned 404".into(),
            next: Some("10:00".into()),
            issues: vec![row],
        };
        let text = format_status(&response);
        for part in [
            "n3 is down",
            "just now",
            "for 120 s",
            "it returned 404. The next try",
        ] {
            assert!(text.contains(part), "{text}");
        }
        assert!(format_status(&AlertStatus::default()).starts_with("nothing is wrong"));
    }
}
