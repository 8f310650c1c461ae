//! Replaces the NAT rules of Docker's resolver inside a task with the rules of `core/docker_dns.rs`.

use std::io::ErrorKind;
use std::path::Path;

use skep_common::FileError;
use tokio::process::Command;

use crate::firewall::core::docker_dns::{EMPTY_NAT_TABLE, has_only_resolver_rules, resolver_port, script};
use crate::io::server_sockets::read_servers;
use crate::io::tool_error::ToolError;
use crate::io::{namespace, nft};

#[derive(Debug, thiserror::Error)]
pub enum ReplaceError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Tool(#[from] ToolError),
    #[error("cannot find the ports of Docker's resolver")]
    NoResolver,
}

/// Replaces the rules in the network namespace at this path, for both of Docker's firewall backends. The
/// container must be running: Docker's resolver does not start if its rules vanish while Docker writes them.
///
/// # Errors
/// When the resolver is not found, or a tool fails. The resolver stays reachable, because the new rules are
/// in force before the old ones go. It is not an error if the container has exited meanwhile.
pub async fn replace_nat_rules(namespace: &Path) -> Result<(), ReplaceError> {
    match replace(namespace).await {
        Err(_) if !namespace::is_mounted(namespace) => Ok(()),
        result => result,
    }
}

async fn replace(namespace: &Path) -> Result<(), ReplaceError> {
    let ports = namespace::run_at_path(namespace, resolver_ports)??;
    let (udp, tcp) = ports.ok_or(ReplaceError::NoResolver)?;
    let operation = "replace the rules of Docker's resolver";
    nft::apply_inside(namespace, operation, &script(udp, tcp)).await?;
    if has_only_resolver_rules(&saved_rules(namespace).await?) {
        let tool = "iptables-restore";
        let mut restore = Command::new(tool);
        restore.arg("--wait");
        nft::run_inside(Some(namespace), tool, operation, restore, EMPTY_NAT_TABLE).await?;
    }
    Ok(())
}

/// Returns the resolver's UDP and TCP ports in the namespace of the calling thread.
fn resolver_ports() -> Result<Option<(u16, u16)>, FileError> {
    Ok(resolver_port(&read_servers("udp")?).zip(resolver_port(&read_servers("tcp")?)))
}

/// Lists all tables, because iptables-legacy would create a table that is named. A node with Docker's
/// nftables backend may lack iptables.
async fn saved_rules(namespace: &Path) -> Result<String, ToolError> {
    let (tool, operation) = ("iptables-save", "list a container's rules");
    match nft::run_inside(Some(namespace), tool, operation, Command::new(tool), "").await {
        Err(ToolError::Run(_, _, error)) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        result => result,
    }
}
