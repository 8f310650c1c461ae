//! `skep net egress`: shows and sets the swarm's default egress rules.

use clap::Subcommand;
use skep_client::output::Output;
use skep_host::say;
use skep_model::EGRESS_LABEL;
use skep_model::api::policy::{EgressList, SetDefaultEgress};

use super::json;
use super::tables::table;

const ENDPOINT: &str = "/skep/policy/egress";

#[derive(Debug, Subcommand)]
pub enum EgressCommand {
    /// Replace the swarm's default egress rules. No task restarts
    Set {
        /// Entries as in the label skep.network.egress; or 'all' alone to remove the default
        #[arg(required = true, value_name = "ENTRY")]
        entries: Vec<String>,
        /// Refuse nothing, but report what would be refused
        #[arg(long)]
        audit: bool,
    },
    /// List where each service may connect
    Ls(Output),
}

/// # Errors
/// The agent cannot be reached, or rejects the request.
pub async fn run(command: EgressCommand) -> anyhow::Result<()> {
    match command {
        EgressCommand::Set { entries, audit } => {
            let request = SetDefaultEgress {
                allow: entries.join(","),
                audit,
            };
            let list: EgressList = skep_client::post(ENDPOINT, &request).await?;
            say!("{}", format_list(&list));
            Ok(())
        }
        EgressCommand::Ls(output) => {
            let list: EgressList = skep_client::get(ENDPOINT).await?;
            output
                .format
                .print(json::Egress::from(&list), || format_list(&list))
        }
    }
}

fn format_list(list: &EgressList) -> String {
    let mode = |audit: bool| if audit { "audit" } else { "enforced" };
    let mut rows = table(&["SERVICE", "MODE", "ALLOWS"]);
    for rule in &list.services {
        rows.add_row([rule.name.as_str(), mode(rule.audit), rule.allows.as_str()]);
    }
    rows.add_row(["(default)", mode(list.audit), list.allow.as_str()]);
    let mut lines = vec![rows.to_string()];
    if !list.unfiltered.is_empty() {
        lines.push(format!(
            "A default cannot apply to these services. To enforce one, change them or set their label {EGRESS_LABEL}=all:"
        ));
    }
    for entry in &list.unfiltered {
        lines.push(format!("  {}: {}", entry.service, entry.reason));
    }
    if list.audit {
        lines.push(
            "See what the default would refuse with: skep flows --follow --verdict audited".to_string(),
        );
    }
    lines.join("\n")
}
