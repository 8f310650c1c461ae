//! Runs `ip` to change the routing rules for replies to forwarded connections.
//! `core/port_forwarding/rules.rs` has the commands.

use tokio::process::Command;

use crate::io::nft::run_with_input;
use crate::io::tool_error::ToolError;

/// Runs all `commands` with `ip`, even if the kernel refuses some. Refusals are normal: a rule may already
/// exist, or another host may be outside this host's network. The other hosts test whether this host can
/// route replies. If it cannot, they do not send it connections with the client's original address.
///
/// # Errors
/// When `ip` cannot be run.
pub async fn run_batch(commands: &str) -> Result<(), ToolError> {
    let mut ip = Command::new("ip");
    ip.args(["-4", "-force", "-batch", "-"]);
    match run_with_input("ip", "change the routes of forwarded connections", ip, commands).await {
        Err(ToolError::Refused(..)) => Ok(()),
        result => result,
    }
}
