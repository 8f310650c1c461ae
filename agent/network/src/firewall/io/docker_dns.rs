//! Replaces the NAT rules of Docker's resolver inside a task with the rules of `core/docker_dns.rs`.

use std::path::Path;
use std::{fs, io};

use skep_common::{FileContext, FileError};

use crate::core::tool_output::first_error;
use crate::firewall::core::docker_dns::{EMPTY_NAT_TABLE, has_only_resolver_rules, resolver_port, script};
use crate::firewall::io::iptables;
use crate::io::tool_error::ToolError;
use crate::io::{namespace, nft};

/// The exit code of nsenter if the program is not installed.
const NOT_INSTALLED: i32 = 127;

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
    let ports = namespace::run_at_path(namespace, resolver_ports)?;
    let ports = ports.on_file("list the sockets of", namespace)?;
    let (udp, tcp) = ports.ok_or(ReplaceError::NoResolver)?;
    let operation = "replace the rules of Docker's resolver";
    nft::apply_inside(namespace, operation, &script(udp, tcp)).await?;
    if has_only_resolver_rules(&saved_rules(namespace).await?) {
        let tool = "iptables-restore";
        let mut restore = nft::command_inside(namespace, tool);
        restore.arg("--wait");
        nft::run_with_input(tool, operation, restore, EMPTY_NAT_TABLE).await?;
    }
    Ok(())
}

/// Returns the resolver's UDP and TCP ports in the namespace of the calling thread.
fn resolver_ports() -> io::Result<Option<(u16, u16)>> {
    let udp = fs::read_to_string("/proc/thread-self/net/udp")?;
    let tcp = fs::read_to_string("/proc/thread-self/net/tcp")?;
    Ok(resolver_port(&udp).zip(resolver_port(&tcp)))
}

/// Lists all tables, because iptables-legacy would create a table that is named. A node with Docker's
/// nftables backend may lack iptables.
async fn saved_rules(namespace: &Path) -> Result<String, ToolError> {
    let (tool, operation) = ("iptables-save", "list a container's rules");
    let output = iptables::execute(tool, operation, nft::command_inside(namespace, tool)).await?;
    if !matches!(output.status.code(), Some(0 | NOT_INSTALLED)) {
        let message = first_error(&String::from_utf8_lossy(&output.stderr));
        return Err(ToolError::Refused(tool, operation, message));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
