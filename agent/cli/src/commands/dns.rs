//! Defines the options and tables of `skep dns zone add`, `ls` and `rm`. `control/api/src/dns_zones.rs`
//! checks the requests and zone names.

use std::time::Duration;

use anyhow::bail;
use clap::Subcommand;
use skep_client::escape;
use skep_client::output::Output;
use skep_host::say;
use skep_model::api::dns::{AddZone, ZoneAdded, ZoneList, ZoneRemoved, ZoneServer};
use tokio::time::{sleep, timeout};

use super::json;
use super::tables::table;

const ENDPOINT: &str = "/skep/dns/zones";
/// How long to wait until all nodes serve a new zone.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub enum DnsCommand {
    /// Manage the zones in which every node serves the names of services
    Zone {
        #[command(subcommand)]
        command: ZoneCommand,
    },
}

#[derive(Debug, Subcommand)]
pub enum ZoneCommand {
    /// Serve a zone on port 53 of every node
    Add {
        /// A subdomain of a domain of yours, e.g. swarm.example.lan
        name: String,
    },
    /// List the zones, and the addresses on which the nodes serve them
    Ls(Output),
    /// Stop serving a zone
    Rm { name: String },
}

/// # Errors
/// Fails if the agent is unreachable or rejects the request.
pub async fn run(command: DnsCommand) -> anyhow::Result<()> {
    let DnsCommand::Zone { command } = command;
    match command {
        ZoneCommand::Add { name } => add(name).await,
        ZoneCommand::Ls(output) => {
            let zones: ZoneList = skep_client::get(ENDPOINT).await?;
            output
                .format
                .print(json::Zones::from(&zones), || format_zones(&zones))
        }
        ZoneCommand::Rm { name } => {
            let ZoneRemoved { zone } = skep_client::delete(&format!("{ENDPOINT}/{}", escape(&name))).await?;
            say!("the swarm no longer serves {zone}");
            Ok(())
        }
    }
}

async fn add(name: String) -> anyhow::Result<()> {
    let ZoneAdded {
        zone,
        unchecked_nodes,
    } = skep_client::post(ENDPOINT, &AddZone { name }).await?;
    for node in unchecked_nodes {
        say!("could not check whether port 53 is free on: {node}");
    }
    let mut last = ZoneList::default();
    let served = async {
        loop {
            last = skep_client::get(ENDPOINT).await?;
            if last.nodes.iter().all(is_serving) {
                return anyhow::Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    match timeout(PROPAGATION_TIMEOUT, served).await {
        Ok(served) => served?,
        Err(_) => bail!(
            "the swarm has zone {zone}, but not every node serves it yet:\n{}",
            format_zones(&last)
        ),
    }
    say!("every node serves {zone}. Next, have your name server forward it: see docs/guides/dns.md");
    Ok(())
}

fn is_serving(node: &ZoneServer) -> bool {
    !node.addresses.is_empty() && node.problems.is_empty()
}

fn format_zones(response: &ZoneList) -> String {
    if response.zones.is_empty() {
        return "the swarm has no DNS zones: add one with 'skep dns zone add'".to_string();
    }
    let mut nodes = table(&["NODE", "LISTENS ON", "PROBLEMS"]);
    for node in &response.nodes {
        let addresses: Vec<String> = node.addresses.iter().map(ToString::to_string).collect();
        nodes.add_row([&node.node, &addresses.join("\n"), &node.problems.join("\n")]);
    }
    let zones: Vec<&str> = response.zones.iter().map(String::as_str).collect();
    format!("{}\n\n{nodes}", zones.join("\n"))
}

#[cfg(test)]
mod tests {
    use crate::commands::from_json;
    use serde_json::json;

    use super::*;

    #[test]
    fn zone_list_shows_node_errors() {
        let response: ZoneList = from_json(json!({"zones": ["swarm.lan"], "nodes": [
            {"node": "n1", "addresses": ["192.0.2.1"], "problems": []},
            {"node": "n2", "addresses": [], "problems": ["port 53 is taken"]},
        ]}));
        let text = format_zones(&response);
        assert!(
            text.starts_with("swarm.lan\n") && text.contains("port 53 is taken"),
            "{text}"
        );
        assert_eq!(response.nodes.iter().filter(|node| is_serving(node)).count(), 1);
    }
}
