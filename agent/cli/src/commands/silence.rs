//! `skep silence`: adds, lists and removes silences. `control/api/src/silences.rs` validates the values.

use clap::Subcommand;
use serde::de::IgnoredAny;
use skep_client::output::Output;
use skep_host::say;
use skep_model::api::silences::{AddSilence, RemoveSilence, SilenceInfo};

use super::json;
use super::tables::{join_or, relative_time, render_table};

const ENDPOINT: &str = "/skep/silences";

#[derive(Debug, Subcommand)]
pub enum SilenceCommand {
    /// Silence one kind of finding on one object, or change how long its silence lasts
    Add {
        #[command(flatten)]
        target: Target,
        /// How long the silence lasts, e.g. 10m, 1h or 7d. Without it, the silence lasts until you remove it
        #[arg(long = "for", value_name = "DURATION")]
        duration: Option<String>,
        /// Silence a finding that the managers do not have now, e.g. before maintenance
        #[arg(long)]
        force: bool,
    },
    /// List the silences, and the findings that they apply to now
    Ls(Output),
    /// Remove a silence
    Rm(Target),
}

#[derive(Debug, clap::Args)]
pub struct Target {
    /// The name of the finding, as 'skep status --all' shows it
    check: String,
    /// The node, service or other object. Omit it for a finding about the whole swarm
    object: Option<String>,
}

/// # Errors
/// Fails if the agent is unreachable or rejects the request.
pub async fn run(command: SilenceCommand) -> anyhow::Result<()> {
    match command {
        SilenceCommand::Add {
            target,
            duration,
            force,
        } => {
            let end = match &duration {
                Some(duration) => format!("for {duration}"),
                None => "until you remove the silence".to_string(),
            };
            let request = AddSilence {
                check: target.check,
                object: target.object.unwrap_or_default(),
                duration,
                force,
            };
            skep_client::post::<IgnoredAny>(ENDPOINT, &request).await?;
            say!("silenced {end}");
            Ok(())
        }
        SilenceCommand::Ls(output) => {
            let silences: Vec<SilenceInfo> = skep_client::get(ENDPOINT).await?;
            let document: Vec<json::Silence> = json::list(&silences);
            output.format.print(document, || format_list(&silences))
        }
        SilenceCommand::Rm(target) => {
            let request = RemoveSilence {
                check: target.check,
                object: target.object.unwrap_or_default(),
            };
            skep_client::post::<IgnoredAny>(&format!("{ENDPOINT}/remove"), &request).await?;
            say!("the silence is removed");
            Ok(())
        }
    }
}

fn format_list(silences: &[SilenceInfo]) -> String {
    let rows = silences.iter().map(|silence| {
        [
            silence.check.clone(),
            silence.object.clone(),
            (silence.expires_at.as_deref()).map_or("never".to_string(), relative_time),
            join_or(&silence.findings, "-"),
        ]
    });
    render_table(&["CHECK", "OBJECT", "EXPIRES", "FINDINGS"], rows)
        .unwrap_or("nothing is silenced".to_string())
}
