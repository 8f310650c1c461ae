//! `skep net isolate` and `skep net policy`: isolate the stacks on a network, and list all network rules.

use clap::Subcommand;
use skep_client::escape;
use skep_client::output::Output;
use skep_host::say;
use skep_model::NetworkIsolation;
use skep_model::api::policy::{PolicyList, SetIsolation};
use skep_model::policy::ISOLATE_LABEL;

use super::json;
use super::suggestions::Kind;
use super::tables::table;

const POLICY_ENDPOINT: &str = "/skep/policy";

#[derive(Debug, Subcommand)]
pub enum IsolateCommand {
    /// Isolate the stacks on a network, or change the settings
    On {
        /// An overlay network
        network: String,
        /// Refuse nothing, but report what would be refused
        #[arg(long)]
        audit: bool,
        /// Add a service that may connect to all stacks, such as Traefik. Skep's gateway needs no entry
        #[arg(long, value_name = "SERVICE")]
        proxy: Vec<String>,
        /// Forget the proxies that were named earlier
        #[arg(long)]
        no_proxy: bool,
    },
    /// Let all stacks on a network reach each other again
    Off {
        /// An overlay network
        network: String,
    },
    /// Show the isolated networks, and their proxies
    Status(Output),
}

#[derive(Debug, Subcommand)]
pub enum PolicyCommand {
    /// List the isolated networks, and the network rules of all services
    Ls(Output),
}

/// # Errors
/// The agent cannot be reached, or rejects the request.
pub async fn isolate(command: IsolateCommand) -> anyhow::Result<()> {
    match command {
        IsolateCommand::On {
            network,
            audit,
            proxy,
            no_proxy,
        } => {
            let request = SetIsolation {
                keep_proxies: !no_proxy,
                isolation: Some(NetworkIsolation {
                    proxies: proxy,
                    audit,
                }),
            };
            set_isolation(&network, request).await
        }
        IsolateCommand::Off { network } => {
            let request = SetIsolation {
                isolation: None,
                keep_proxies: true,
            };
            set_isolation(&network, request).await
        }
        IsolateCommand::Status(output) => {
            let mut list: PolicyList = skep_client::get(POLICY_ENDPOINT).await?;
            list.rules.retain(|rule| rule.label == ISOLATE_LABEL);
            let document = json::Isolation {
                on: !list.rules.is_empty(),
                rules: json::list(&list.rules),
            };
            output
                .format
                .print(document, || format_list(&list, "no network is isolated"))
        }
    }
}

async fn set_isolation(network: &str, request: SetIsolation) -> anyhow::Result<()> {
    let path = format!("/skep/networks/{}/isolation", escape(network));
    let response = skep_client::post::<SetIsolation>(&path, &request).await;
    let SetIsolation { isolation, .. } = Kind::Network.suggest(network, response).await?;
    let Some(isolation) = isolation else {
        say!("network {network} is not isolated");
        return Ok(());
    };
    let exempt = [vec!["the gateway".to_string()], isolation.proxies]
        .concat()
        .join(" and ");
    if isolation.audit {
        say!(
            "network {network} is audited: connections between stacks are reported, except those from {exempt}"
        );
        say!("see them with: skep flows --follow --verdict audited");
    } else {
        say!("network {network} is isolated: a stack reaches only itself; {exempt} can reach all stacks");
        say!("see refused connections with: skep flows --follow --verdict dropped");
    }
    Ok(())
}

/// # Errors
/// The agent cannot be reached, or rejects the request.
pub async fn policy(command: PolicyCommand) -> anyhow::Result<()> {
    let PolicyCommand::Ls(output) = command;
    let list: PolicyList = skep_client::get(POLICY_ENDPOINT).await?;
    let empty = "no network is isolated, and no service has network rules";
    output
        .format
        .print(json::Policy::from(&list), || format_list(&list, empty))
}

fn format_list(list: &PolicyList, empty: &str) -> String {
    if list.rules.is_empty() {
        return empty.to_string();
    }
    let mut output = table(&["OBJECT", "LABEL", "MODE", "ALLOWS"]);
    for rule in &list.rules {
        let mut allows = match (rule.label.as_str(), rule.allows.as_str()) {
            (ISOLATE_LABEL, "") => "own stack".to_string(),
            (ISOLATE_LABEL, proxies) => format!("own stack,{proxies}"),
            (_, allows) => allows.to_string(),
        };
        if !rule.unmatched.is_empty() {
            let names = Vec::from_iter(rule.unmatched.iter().map(String::as_str));
            allows += &format!(" (no service matches {})", names.join(", "));
        }
        let mode = if rule.audit { "audit" } else { "enforced" };
        output.add_row([
            &format!("{} {}", rule.kind, rule.name),
            &rule.label,
            mode,
            &allows,
        ]);
    }
    output.to_string()
}
