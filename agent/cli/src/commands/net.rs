//! `skep net`: isolates networks, and inspects this node's data plane.

use clap::Subcommand;
use skep_client::output::Output;

use super::direct_paths::{self, DirectCommand};
use super::json;
use super::network_egress::{self, EgressCommand};
use super::network_policy::{self, IsolateCommand, PolicyCommand};
use super::{swarm, tables};

#[derive(Debug, Subcommand)]
pub enum NetCommand {
    /// Let each stack reach only itself on a shared network
    Isolate {
        #[command(subcommand)]
        command: IsolateCommand,
    },
    /// Choose where services may connect by default. A service's label skep.network.egress takes precedence
    Egress {
        #[command(subcommand)]
        command: EgressCommand,
    },
    /// Inspect the network rules
    Policy {
        #[command(subcommand)]
        command: PolicyCommand,
    },
    /// Send packets without VXLAN between the nodes of one Ethernet segment
    Direct {
        #[command(subcommand)]
        command: DirectCommand,
    },
    /// Show how many packets this node has dropped, by reason
    Drops(Output),
    /// Show how full this node's flow tables are
    Capacity(Output),
    /// Show the nodes that this one encrypts for, and its own WireGuard keys
    Tunnel(Output),
    /// Replace this node's WireGuard keys now, and wait until every node uses the new ones
    Rekey,
}

/// # Errors
/// Fails if the agent is unreachable or rejects the request.
pub async fn run(command: NetCommand) -> anyhow::Result<()> {
    match command {
        NetCommand::Isolate { command } => network_policy::isolate(command).await,
        NetCommand::Egress { command } => network_egress::run(command).await,
        NetCommand::Policy { command } => network_policy::policy(command).await,
        NetCommand::Direct { command } => direct_paths::run(command).await,
        NetCommand::Drops(Output { format }) => {
            let drops = skep_client::get("/skep/net/drops").await?;
            format.print(json::Drops::from(&drops), || tables::drops(&drops))
        }
        NetCommand::Capacity(Output { format }) => {
            let capacity = skep_client::get("/skep/net/flow-tables").await?;
            format.print(json::Capacity::from(&capacity), || tables::flows(&capacity))
        }
        NetCommand::Tunnel(Output { format }) => {
            let tunnel = skep_client::get("/skep/net/tunnel").await?;
            format.print(json::Tunnel::from(&tunnel), || tables::tunnel(&tunnel))
        }
        NetCommand::Rekey => swarm::rekey().await,
    }
}
