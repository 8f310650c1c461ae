//! `skep ingress`: shows and sets which clients may connect to published ports.

mod deny;

use clap::Subcommand;
use skep_client::output::Output;
use skep_model::api::ingress::{AllowLists, SetAllowList, SetIpv6};

use super::tables;

pub const IPV6_ENDPOINT: &str = "/skep/ingress/ipv6";

#[derive(Debug, Subcommand)]
pub enum IngressCommand {
    /// Show or set who may connect to published ports. A service's label skep.ingress.allow takes precedence
    Allow {
        /// Networks or addresses of clients, e.g. 10.0.0.0/8 192.168.1.7 fd00::/8; or 'all' to allow
        /// everybody
        #[arg(value_name = "NETWORK")]
        networks: Vec<String>,
        #[command(flatten)]
        output: Output,
    },
    /// Ban clients from all published ports, on all nodes. Nodes and trusted proxies are never banned
    Deny(deny::DenyArgs),
    /// Show or set whether published ports accept IPv6 clients. A service's label skep.ingress.ipv6 takes
    /// precedence
    Ipv6 {
        #[command(subcommand)]
        command: Option<Ipv6Command>,
        #[command(flatten)]
        output: Output,
    },
}

#[derive(Debug, Subcommand)]
pub enum Ipv6Command {
    /// Accept IPv6 clients by default. No task restarts
    On,
    /// Accept only IPv4 clients by default. No task restarts
    Off,
}

/// # Errors
/// Fails if the agent is unreachable or rejects the request.
pub async fn run(command: IngressCommand) -> anyhow::Result<()> {
    match command {
        IngressCommand::Allow { networks, output } => {
            output.output.print(&allow(&networks).await?, tables::allowed)
        }
        IngressCommand::Deny(args) => deny::run(args).await,
        IngressCommand::Ipv6 { command, output } => {
            let response = match command {
                Some(command) => {
                    let enabled = matches!(command, Ipv6Command::On);
                    skep_client::post(IPV6_ENDPOINT, &SetIpv6 { enabled }).await?
                }
                None => skep_client::get(IPV6_ENDPOINT).await?,
            };
            output.output.print(&response, tables::ingress_ipv6)
        }
    }
}

/// Sets the allowed networks unless `networks` is empty. Returns the current setting.
async fn allow(networks: &[String]) -> anyhow::Result<AllowLists> {
    const ENDPOINT: &str = "/skep/ingress/allow";
    if networks.is_empty() {
        return skep_client::get(ENDPOINT).await;
    }
    let allow = networks.join(",");
    skep_client::post(ENDPOINT, &SetAllowList { allow }).await
}
