//! `skep floating-ip`: adds, lists, moves, updates and removes floating IPs. Sets how long `move` waits for
//! the target node to take over. The table columns are in `tables.rs`.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Subcommand;
use serde::de::IgnoredAny;
use skep_client::escape;
use skep_client::output::Output;
use skep_host::{say, say_error};
use skep_model::api::ingress::{
    AddFloatingIpRequest, FloatingIpAdded, FloatingIpInfo, FloatingIpMoved, FloatingIpStatus,
    FloatingIpStatusList, FloatingIpUpdated, HookState, Ipv6Status, MoveFloatingIpRequest,
    UpdateFloatingIpRequest,
};

use super::ingress::IPV6_ENDPOINT;
use super::json;
use super::tables;

/// How long `move` waits for the target node to take over the floating IP. A node can take over only after it
/// has been seen alive for a few seconds.
const MOVE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a cloud provider may take to reassign the floating IP after the node has become active.
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long `add` and `rm` wait until this node has received the change.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Subcommand)]
pub enum FloatingIpCommand {
    /// Add an address to the swarm. One node holds it, and another takes over when that node dies
    Add {
        /// With prefix length, e.g. 192.168.50.100/24 or 2001:db8::100/64
        #[arg(value_name = "ADDRESS/PREFIX")]
        address: String,
        /// Interface that carries it on every node; by default the one in the same network, or else that of
        /// the default route (public addresses) or of the data path
        #[arg(long)]
        interface: Option<String>,
        /// Placement constraint that a node must meet to hold it, e.g. node.labels.edge==true; may be
        /// repeated
        #[arg(long, value_name = "CONSTRAINT")]
        nodes: Vec<String>,
        /// Let a node that has lost the majority of the swarm take the address if no other host answers for
        /// it. Risks a split brain
        #[arg(long)]
        allow_minority: bool,
        /// Add the address even if another host answers for it
        #[arg(short, long)]
        force: bool,
    },
    /// Show which node holds each address, since when and why
    Ls {
        /// Show the settings instead: the interface, the nodes that may hold it, and its services
        #[arg(long)]
        settings: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Move an address to another node and wait until that node holds it
    Move {
        address: String,
        /// Name or id of the node
        #[arg(long, value_name = "NODE")]
        to: String,
        /// Do not wait
        #[arg(short, long)]
        detach: bool,
    },
    /// Change the options of an address without interrupting its traffic
    Update {
        address: String,
        /// Let a node that has lost the majority of the swarm take the address if no other host answers for
        /// it. Risks a split brain
        #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        allow_minority: Option<bool>,
        /// Stop probing for the hosts that were lost before a recovery of the swarm. They must never return
        #[arg(long)]
        end_recovery: bool,
    },
    /// Remove addresses from the swarm
    Rm {
        #[arg(required = true)]
        addresses: Vec<String>,
    },
}

/// # Errors
/// Fails if the agent is unreachable or rejects the request.
pub async fn run(command: FloatingIpCommand) -> anyhow::Result<()> {
    match command {
        FloatingIpCommand::Add {
            address,
            interface,
            nodes,
            allow_minority,
            force,
        } => {
            let request = AddFloatingIpRequest {
                address,
                interface: interface.unwrap_or_default(),
                constraints: nodes,
                allow_minority,
                force,
            };
            add(&request).await
        }
        FloatingIpCommand::Ls {
            settings: false,
            output,
        } => {
            let addresses = fetch_floating_ips().await?;
            let document: Vec<json::FloatingIp> = json::list(&addresses);
            output
                .format
                .print(document, || tables::floating_ip_statuses(&addresses))
        }
        FloatingIpCommand::Ls {
            settings: true,
            output,
        } => {
            let addresses: Vec<FloatingIpInfo> = skep_client::get("/skep/floating-ips").await?;
            let document: Vec<json::FloatingIpSettings> = json::list(&addresses);
            output.format.print(document, || tables::floating_ips(&addresses))
        }
        FloatingIpCommand::Move { address, to, detach } => move_to(&address, to, detach).await,
        FloatingIpCommand::Update {
            address,
            allow_minority,
            end_recovery,
        } => {
            let request = UpdateFloatingIpRequest {
                allow_minority,
                end_recovery,
            };
            update(&address, &request).await
        }
        FloatingIpCommand::Rm { addresses } => remove(&addresses).await,
    }
}

/// Fetches the floating IPs and their active nodes, as this node sees them. Strips the prefix lengths.
async fn fetch_floating_ips() -> anyhow::Result<Vec<FloatingIpStatus>> {
    let FloatingIpStatusList { mut addresses } = skep_client::get("/skep/node/floating-ips").await?;
    for row in &mut addresses {
        row.address = row.ip().to_string();
    }
    Ok(addresses)
}

async fn add(request: &AddFloatingIpRequest) -> anyhow::Result<()> {
    let address = request.address.as_str();
    let added: FloatingIpAdded = skep_client::post("/skep/floating-ips", request).await?;
    say!("{}", added.address.as_deref().unwrap_or(address));
    for warning in &added.warnings {
        say_error!("warning: {warning}");
    }
    wait_until_listed(address, true).await;
    if address.contains(':') && !skep_client::get::<Ipv6Status>(IPV6_ENDPOINT).await?.enabled {
        say_error!(
            "Published ports do not accept IPv6 clients by default. To change that, run 'skep ingress ipv6 on'."
        );
    }
    Ok(())
}

async fn update(address: &str, request: &UpdateFloatingIpRequest) -> anyhow::Result<()> {
    let path = format!("/skep/floating-ips/{}/update", escape(address));
    let FloatingIpUpdated { address, warnings } = skep_client::post(&path, request).await?;
    say!("{address}");
    for warning in &warnings {
        say_error!("warning: {warning}");
    }
    Ok(())
}

/// Removes the floating IPs. Continues after an error, and fails at the end if any removal failed.
async fn remove(addresses: &[String]) -> anyhow::Result<()> {
    let mut failed = Vec::new();
    for address in addresses {
        let path = format!("/skep/floating-ips/{}", escape(address));
        match skep_client::delete::<IgnoredAny>(&path).await {
            Ok(_) => {
                say!("{address}");
                wait_until_listed(address, false).await;
            }
            Err(error) => failed.push(format!("{error:#}")),
        }
    }
    if !failed.is_empty() {
        bail!("{}", failed.join("\nskep: "));
    }
    Ok(())
}

/// Waits until `ls` shows a change. `ls` reads this node's assignments, so that it works without a manager,
/// and those follow the managers' state with a delay. The change is stored, so a failure only warns.
async fn wait_until_listed(address: &str, should_be_listed: bool) {
    if let Err(error) = poll_list(address, should_be_listed, fetch_floating_ips).await {
        say_error!("the change is stored, but 'skep floating-ip ls' may not show it yet: {error:#}");
    }
}

async fn poll_list(
    address: &str,
    should_be_listed: bool,
    fetch: impl AsyncFn() -> anyhow::Result<Vec<FloatingIpStatus>>,
) -> anyhow::Result<()> {
    let ip = address.split_once('/').map_or(address, |(ip, _)| ip);
    // The list has the canonical form of an IPv6 address.
    let ip = ip
        .parse::<IpAddr>()
        .map_or_else(|_| ip.to_string(), |ip| ip.to_string());
    let listed = async {
        while find_row(&fetch().await?, &ip).is_some() != should_be_listed {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(PROPAGATION_TIMEOUT, listed)
        .await
        .with_context(|| format!("this node has not received the change of floating IP {ip}"))?
}

async fn move_to(address: &str, node: String, detach: bool) -> anyhow::Result<()> {
    let path = format!("/skep/floating-ips/{}/move", escape(address));
    let FloatingIpMoved { address, node } = skep_client::post(&path, &MoveFloatingIpRequest { node }).await?;
    if detach {
        say!("{address} is to be held by {node}");
        return Ok(());
    }
    let mut active_node = None;
    let arrived = async {
        loop {
            let addresses = fetch_floating_ips().await?;
            active_node = active_node_of(&addresses, &address).map(str::to_string);
            if active_node.as_ref() == Some(&node) {
                return anyhow::Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    match tokio::time::timeout(MOVE_TIMEOUT, arrived).await {
        Ok(arrived) => arrived?,
        Err(_) => bail!(
            "{address} is to be held by {node}, but after {} s {} (skep floating-ip ls shows why)",
            MOVE_TIMEOUT.as_secs(),
            match active_node {
                Some(other) => format!("{other} still holds it"),
                None => "no node holds it".to_string(),
            }
        ),
    }
    wait_for_provider(&address).await?;
    say!("{address} is held by {node}");
    Ok(())
}

/// Waits until the cloud provider has moved the floating IP. The previous active node carries the traffic
/// until then, so that node must not be shut down before the move is complete.
async fn wait_for_provider(address: &str) -> anyhow::Result<()> {
    let deadline = tokio::time::Instant::now() + PROVIDER_TIMEOUT;
    loop {
        let addresses = fetch_floating_ips().await?;
        let row = find_row(&addresses, address).with_context(|| format!("{address} was removed"))?;
        let status = row.provider.as_ref();
        if row.active_node.is_some() && status.is_none_or(|status| status.state == HookState::Assigned) {
            return Ok(());
        }
        if tokio::time::Instant::now() >= deadline {
            bail!(
                "the provider has not moved {address} after {} s ({})",
                PROVIDER_TIMEOUT.as_secs(),
                tables::provider(status)
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn active_node_of<'a>(addresses: &'a [FloatingIpStatus], address: &str) -> Option<&'a str> {
    find_row(addresses, address)?.active_node.as_deref()
}

fn find_row<'a>(addresses: &'a [FloatingIpStatus], address: &str) -> Option<&'a FloatingIpStatus> {
    addresses.iter().find(|row| row.address == address)
}

#[cfg(test)]
mod tests {
    use crate::commands::from_json;
    use clap::Parser;
    use serde_json::json;

    use super::*;
    use crate::commands::{Cli, Command};

    fn parse(line: &str) -> Result<FloatingIpCommand, String> {
        let words = ["skep", "floating-ip"].into_iter().chain(line.split(' '));
        match Cli::try_parse_from(words)
            .map_err(|error| error.to_string())?
            .command
        {
            Command::FloatingIp { command } => Ok(command),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn arguments_are_parsed() {
        let add = "add 192.0.2.9/24 --interface eth1 --nodes node.role==worker --nodes node.labels.a!=b";
        let FloatingIpCommand::Add {
            address,
            interface,
            nodes,
            allow_minority: false,
            force: false,
        } = parse(add).unwrap()
        else {
            panic!("not an add");
        };
        assert_eq!(
            (address.as_str(), interface.as_deref()),
            ("192.0.2.9/24", Some("eth1"))
        );
        assert_eq!(nodes, ["node.role==worker", "node.labels.a!=b"]);
        assert!(parse("rm").unwrap_err().contains("<ADDRESSES>..."));
        assert!(parse("move 192.0.2.9").unwrap_err().contains("--to <NODE>"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_is_awaited_until_the_timeout() {
        let arrives_at = tokio::time::Instant::now() + PROPAGATION_TIMEOUT / 2;
        let has_arrived = || tokio::time::Instant::now() >= arrives_at;
        let fetch = async || {
            let row = has_arrived().then(|| from_json::<FloatingIpStatus>(json!({"address": "2001:db8::9"})));
            anyhow::Ok(Vec::from_iter(row))
        };
        poll_list("2001:DB8:0::9/64", true, &fetch).await.unwrap();
        assert!(has_arrived());
        poll_list("2001:db8::8", false, &fetch).await.unwrap();
        assert!(poll_list("2001:db8::9", false, &fetch).await.is_err());
    }

    #[test]
    fn active_node_is_found_by_address() {
        let page = json!([{"address": "192.0.2.8", "active_node": null}, {"address": "192.0.2.9", "active_node": "n1"}]);
        let page: Vec<FloatingIpStatus> = from_json(page);
        assert_eq!(active_node_of(&page, "192.0.2.9"), Some("n1"));
        assert_eq!(active_node_of(&page, "192.0.2.8"), None);
        assert_eq!(active_node_of(&page, "192.0.2.7"), None);
    }
}
