//! `skep ingress`: shows and sets which clients may connect to published ports.

mod deny;

use clap::Subcommand;
use skep_client::output::Output;
use skep_host::{say, say_error};
use skep_model::api::ingress::{Confirmed, Ipv6Status, SetAllowList, SetIpv6};

use super::json;
use super::tables;

pub const IPV6_ENDPOINT: &str = "/skep/ingress/ipv6";
const ALLOW_ENDPOINT: &str = "/skep/ingress/allow";

#[derive(Debug, Subcommand)]
pub enum IngressCommand {
    /// Choose who may connect to published ports. A service's label skep.ingress.allow takes precedence
    Allow {
        #[command(subcommand)]
        command: AllowCommand,
    },
    /// Close the ports of this node that have stayed open since an upgrade. `skep status` lists them
    Confirm {
        /// Also show IPv6 clients' addresses at host ports on a host that filters input. This opens those ports to
        /// the clients that INPUT refuses
        #[arg(long)]
        bypass_input: bool,
    },
    /// Ban clients from all published ports, on all nodes. Nodes and trusted proxies are never banned
    Deny {
        #[command(subcommand)]
        command: deny::DenyCommand,
    },
    /// Let published ports accept IPv6 clients. A service's label skep.ingress.ipv6 takes precedence
    Ipv6 {
        #[command(subcommand)]
        command: Ipv6Command,
    },
}

#[derive(Debug, Subcommand)]
pub enum AllowCommand {
    /// Replace the swarm's default allow list
    Set {
        /// Networks or addresses of clients, e.g. 10.0.0.0/8 192.168.1.7 fd00::/8; or 'all' to allow
        /// everybody
        #[arg(required = true, value_name = "NETWORK")]
        networks: Vec<String>,
    },
    /// List who may connect to each service
    Ls(Output),
}

#[derive(Debug, Subcommand)]
pub enum Ipv6Command {
    /// Accept IPv6 clients by default. No task restarts
    On,
    /// Accept only IPv4 clients by default. No task restarts
    Off,
    /// Show which services accept IPv6 clients
    Status(Output),
}

/// # Errors
/// Fails if the agent is unreachable or rejects the request.
pub async fn run(command: IngressCommand) -> anyhow::Result<()> {
    match command {
        IngressCommand::Allow { command } => allow(command).await,
        IngressCommand::Confirm { bypass_input } => confirm(bypass_input).await,
        IngressCommand::Deny { command } => deny::run(command).await,
        IngressCommand::Ipv6 { command } => ipv6(command).await,
    }
}

async fn confirm(bypass_input: bool) -> anyhow::Result<()> {
    let option = if bypass_input { "/bypass-input" } else { "" };
    let Confirmed { ports } = skep_client::post_empty(&format!("/skep/ingress/confirm{option}")).await?;
    match ports.is_empty() {
        true => say!("no port of this node waits for this confirmation"),
        false => say!("confirmed on this node: {}", ports.join(", ")),
    }
    Ok(())
}

async fn allow(command: AllowCommand) -> anyhow::Result<()> {
    match command {
        AllowCommand::Set { networks } => {
            let request = SetAllowList {
                allow: networks.join(","),
            };
            say!(
                "{}",
                tables::allowed(&skep_client::post(ALLOW_ENDPOINT, &request).await?)
            );
            Ok(())
        }
        AllowCommand::Ls(output) => {
            let lists = skep_client::get(ALLOW_ENDPOINT).await?;
            output
                .format
                .print(json::AllowLists::from(&lists), || tables::allowed(&lists))
        }
    }
}

async fn ipv6(command: Ipv6Command) -> anyhow::Result<()> {
    let enabled = match command {
        Ipv6Command::On => true,
        Ipv6Command::Off => false,
        Ipv6Command::Status(output) => {
            let status: Ipv6Status = skep_client::get(IPV6_ENDPOINT).await?;
            return output
                .format
                .print(json::Ipv6::from(&status), || tables::ingress_ipv6(&status));
        }
    };
    let response = skep_client::post(IPV6_ENDPOINT, &SetIpv6 { enabled }).await?;
    say!("{}", tables::ingress_ipv6(&response));
    if enabled {
        say_error!(
            "warning: IPv4 firewall rules, also those in DOCKER-USER, do not cover IPv6 clients. \
             To restrict both families, use 'skep ingress allow set'."
        );
    }
    Ok(())
}
