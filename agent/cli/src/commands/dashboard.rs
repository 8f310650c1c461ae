//! `skep ui`: switches the dashboard on and off, and prints links to it, with hints about certificates and
//! SSH.

use std::time::Duration;

use anyhow::bail;
use clap::{Args, Subcommand};
use serde::de::IgnoredAny;
use skep_client::escape;
use skep_client::output::Output;
use skep_host::{say, say_error};
use skep_model::api::ui::{SetUi, UiLink, UiStatus};
use skep_model::shell::quote;
use tokio::time::{Instant, sleep};

use super::json;

/// How long the dashboard may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub struct LinkOptions {
    /// How long the link works
    #[arg(long = "for", value_name = "DURATION", default_value = "8h")]
    time: String,
    /// Let whoever has the link change the number of tasks and the image of services
    #[arg(long)]
    allow_changes: bool,
}

#[derive(Debug, Subcommand)]
pub enum UiCommand {
    /// Serve the dashboard on every manager
    On {
        /// Address and port, e.g. 0.0.0.0:2378 for all addresses of each manager [default: 127.0.0.1:2378]
        #[arg(long, value_name = "ADDRESS[:PORT]")]
        listen: Option<String>,
        /// Allow links that can change services
        #[arg(long)]
        allow_changes: bool,
    },
    /// Stop serving the dashboard, and invalidate all links
    Off,
    /// Show whether this node serves the dashboard
    Status(Output),
    /// Print a link that opens the dashboard
    Link(LinkOptions),
}

/// # Errors
/// Fails if the agent is unreachable or rejects the request.
pub async fn run(command: UiCommand) -> anyhow::Result<()> {
    match command {
        UiCommand::Link(options) => print(&link(&options.time, options.allow_changes).await?, &options),
        UiCommand::Status(output) => {
            let status: UiStatus = skep_client::get("/skep/ui").await?;
            ensure_known(&status)?;
            output
                .format
                .print(json::Dashboard::from(&status), || format_status(&status))?;
        }
        UiCommand::Off => {
            skep_client::post::<IgnoredAny>("/skep/ui", &SetUi::default()).await?;
            say!("the dashboard is off");
        }
        UiCommand::On {
            listen,
            allow_changes,
        } => {
            let body = SetUi {
                listen: Some(listen.unwrap_or_default()),
                allow_changes,
            };
            skep_client::post::<IgnoredAny>("/skep/ui", &body).await?;
            wait_until_served().await?;
            say!("every manager serves the dashboard: 'skep ui link' prints a link to it");
        }
    }
    Ok(())
}

/// Fails if the node cannot read the swarm's settings. A manager without a leader may still serve the dashboard,
/// so the status must not say that it is off.
fn ensure_known(status: &UiStatus) -> anyhow::Result<()> {
    match (status.is_served, &status.problem) {
        (None, Some(problem)) => bail!("{problem}"),
        _ => Ok(()),
    }
}

fn format_status(status: &UiStatus) -> String {
    match (&status.problem, status.is_served) {
        (_, Some(true)) => "this node serves the dashboard: 'skep ui link' prints a link to it".to_string(),
        (Some(problem), _) => problem.clone(),
        (None, _) => "the dashboard is off: 'skep ui on' switches it on".to_string(),
    }
}

async fn link(time: &str, can_change: bool) -> anyhow::Result<UiLink> {
    let kind = if can_change { "change" } else { "read" };
    skep_client::post_empty(&format!("/skep/ui/link/{}/{kind}", escape(time))).await
}

/// Waits until this node serves the dashboard. Fails if the node reports a problem.
async fn wait_until_served() -> anyhow::Result<()> {
    let end = Instant::now() + START_TIMEOUT;
    loop {
        let status: UiStatus = skep_client::get("/skep/ui").await?;
        match (status.problem, status.is_served) {
            (_, Some(true)) => return Ok(()),
            (Some(problem), _) => bail!("{problem}"),
            _ if Instant::now() > end => bail!("this node does not serve the page yet: see 'skep status'"),
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Prints a dashboard link, with hints. Only the link goes to standard output, so that scripts can use it.
fn print(link: &UiLink, options: &LinkOptions) {
    say!("{}", link.link);
    say_error!("\n{}", hints(link, options));
}

fn hints(link: &UiLink, options: &LinkOptions) -> String {
    let UiLink { listen, node, .. } = link;
    let port = listen.rsplit(':').next().unwrap_or_default();
    let permissions = match options.allow_changes {
        true => "Whoever has it can scale and update services.",
        false => "It is for reading only.",
    };
    let tunnel = match link.is_local {
        true => format!(
            "\nThe page is served on this host only. To open it elsewhere, first run this there:\n\n    ssh -N -L {port}:{listen} {}\n",
            quote(node)
        ),
        false => String::new(),
    };
    let certificate = match &link.fingerprint {
        Some(fingerprint) => format!(
            "\nThe browser will warn about an unknown certificate. Accept it if its SHA-256 fingerprint is\n{fingerprint}"
        ),
        None => "The page has a certificate of the gateway.".to_string(),
    };
    format!(
        "The link works for {}. {permissions}\n{tunnel}{certificate}",
        options.time
    )
}

#[cfg(test)]
mod tests {
    use crate::commands::from_json;
    use serde_json::json;

    use super::*;

    #[test]
    fn unknown_status_is_an_error() {
        let error = ensure_known(&from_json(json!({"problem": "no leader"}))).unwrap_err();
        assert_eq!(error.to_string(), "no leader");
        ensure_known(&from_json(json!({"is_served": false, "problem": "port in use"}))).unwrap();
    }

    #[test]
    fn local_link_shows_ssh_tunnel_hint() {
        let options = LinkOptions {
            time: "8h".to_string(),
            allow_changes: false,
        };
        let link = |is_local| json!({"listen": "127.0.0.1:2378", "node": "192.0.2.1", "is_local": is_local, "fingerprint": "AB:CD"});
        let shown = hints(&from_json(link(true)), &options);
        assert!(
            shown.contains("\n    ssh -N -L 2378:127.0.0.1:2378 192.0.2.1\n"),
            "{shown}"
        );
        assert!(shown.contains("for 8h. It is for reading only.") && shown.ends_with("\nAB:CD"));
        assert!(!hints(&from_json(link(false)), &options).contains("ssh"));
        let known = hints(
            &from_json(json!({"fingerprint": null, "is_local": false})),
            &options,
        );
        assert!(!known.contains("fingerprint"), "{known}");
    }
}
