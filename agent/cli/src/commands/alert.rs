//! Defines the options of `skep alert set`, `test`, `ls` and `off`, and prints the table of `ls`. The webhook address is stored as a
//! secret (`alerts/core/webhook.rs`). `alerts/core/memory.rs` decides when an alert is sent.

use std::io::stdin;

use anyhow::{Context, anyhow, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Subcommand;
use serde::de::IgnoredAny;
use serde_json::json;
use skep_acme::core::names::stored_as;
use skep_client::output::{Format, Output};
use skep_host::say;
use skep_model::api::Fallible;
use skep_model::api::alerts::AlertTest;
use skep_model::duration;
use skep_monitoring::alerts::core::shown::{Row, Shown};
use skep_monitoring::alerts::core::webhook::{WEBHOOK, Webhook, host};

use super::objects::Secret;
use super::show::table;

#[derive(Debug, Subcommand)]
pub enum AlertCommand {
    /// Send alerts to a URL, replacing any earlier one
    Set {
        /// E.g. `https://hooks.slack.com/services/...`; '-' reads it from standard input, which keeps it out of the shell history
        url: String,
        /// Send 'Authorization: Bearer SECRET' with each alert, for servers that want it
        #[arg(long)]
        secret: Option<String>,
        /// How long a problem must last before an alert is sent
        #[arg(long, default_value = "2m", value_parser = seconds)]
        after: i64,
    },
    /// Send a test message, and show the server's response
    Test,
    /// List what is wrong now, since when, and what was sent about it
    Ls(Output),
    /// Send no more alerts, and forget the address
    Off,
}

fn seconds(text: &str) -> Result<i64, String> {
    let seconds = duration::parse(text).map(|nanos| nanos / 1_000_000_000);
    let seconds = seconds.filter(|seconds| (1..=24 * 3600).contains(seconds));
    seconds.ok_or_else(|| "expected a duration from 1s to 24h, such as 5m".to_string())
}

/// # Errors
/// The URL is invalid, or the agent is unreachable or rejects the request.
pub async fn run(command: AlertCommand) -> anyhow::Result<()> {
    match command {
        AlertCommand::Set { url, secret, after } => {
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
            let AlertTest { server, answer } = skep_client::post_empty("/skep/alert/test").await?;
            let text = match answer.text.as_str() {
                "" => String::new(),
                text => format!(": {text}"),
            };
            say!("{server} took the message and answered {}{text}", answer.status);
            Ok(())
        }
        AlertCommand::Ls(output) => ls(output.output).await,
        AlertCommand::Off => {
            let found = secrets().await?;
            if found.is_empty() {
                bail!("alerts are off already");
            }
            remove(&found).await?;
            say!("alerts are off");
            Ok(())
        }
    }
}

/// Stores the new webhook, and then removes the old one.
async fn set(webhook: &Webhook) -> anyhow::Result<()> {
    let server = host(&webhook.url).map_err(|error| anyhow!("the address is wrong: {error}"))?;
    let before = secrets().await?;
    let data = serde_json::to_vec(webhook)?;
    // Use a new secret each time, because the alerts sent to the old URL do not count for the new one.
    let mark: [u8; 8] = rand::random();
    let spec = json!({
        "Name": stored_as("alert", &server, &mark),
        "Labels": {WEBHOOK: server},
        "Data": STANDARD.encode(data),
    });
    skep_client::post::<IgnoredAny>("/secrets/create", &spec).await?;
    remove(&before)
        .await
        .context("the new address is in use, but the old one is still stored")?;
    say!("alerts go to {server}. To try it: skep alert test");
    Ok(())
}

/// Ids of the secrets that hold a webhook.
async fn secrets() -> anyhow::Result<Vec<String>> {
    let mut secrets: Vec<Secret> = skep_client::get("/secrets").await?;
    secrets.retain(|secret| secret.spec.labels.contains_key(WEBHOOK));
    Ok(secrets.into_iter().map(|secret| secret.id).collect())
}

async fn remove(ids: &[String]) -> anyhow::Result<()> {
    for id in ids {
        skep_client::delete::<IgnoredAny>(&format!("/secrets/{id}")).await?;
    }
    Ok(())
}

async fn ls(format: Format) -> anyhow::Result<()> {
    let response: Fallible<Shown> = skep_client::get("/skep/alert").await?;
    format.print(&response.into_result()?, shown)
}

fn shown(answer: &Shown) -> String {
    let mut rows = table(&["WRONG", "SINCE", "SENT"]);
    for Row {
        text, since, sent, ..
    } in &answer.faults
    {
        let since = since.as_deref().unwrap_or("just now");
        rows.add_row([text.as_str(), since, sent.as_deref().unwrap_or("-")]);
    }
    let rows = match answer.faults.as_slice() {
        [] => "nothing is wrong".to_string(),
        _ => rows.to_string(),
    };
    let place = match &answer.server {
        Some(server) => format!(
            "alerts go to {server} when something has been wrong for {} s",
            answer.after
        ),
        None => "alerts are off: skep alert set URL".to_string(),
    };
    let mut parts = vec![rows, place];
    if let Some(next) = &answer.next {
        parts.push(format!(
            "the last message was not taken: {}. The next try is at {next}",
            answer.error
        ));
    }
    parts.join("\n\n")
}

#[cfg(test)]
mod tests {
    use skep_model::api::finding::Severity;

    use super::*;

    #[test]
    fn times_have_limits() {
        assert_eq!(seconds("5m"), Ok(300));
        for wrong in ["", "0s", "100ms", "25h", "5"] {
            assert!(seconds(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn what_was_not_sent_says_why() {
        let row = Row {
            check: "node-down".into(),
            severity: Severity::Warning,
            text: "node n3 is down".into(),
            remedy: String::new(),
            since: None,
            sent: None,
        };
        let answer = Shown {
            server: Some("hooks.example.com".into()),
            after: 120,
            error: "it answered 404".into(),
            next: Some("10:00".into()),
            faults: vec![row],
        };
        let text = shown(&answer);
        for part in [
            "n3 is down",
            "just now",
            "for 120 s",
            "it answered 404. The next try",
        ] {
            assert!(text.contains(part), "{text}");
        }
        assert!(shown(&Shown::default()).starts_with("nothing is wrong"));
    }
}
