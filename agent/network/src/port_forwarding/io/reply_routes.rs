//! Runs `ip` to change the routing rules for replies to forwarded connections.
//! `core/rules.rs` has the commands.

use tokio::process::Command;

use crate::io::nft::run_inside;
use crate::io::tool_error::ToolError;

/// Runs all `commands` with `ip`, even if the kernel refuses some. Refusals are normal: a rule may already
/// exist, or a route's next hop may be outside this host's network. A missing route does no harm. A
/// forwarding host first tests whether replies come back through it, and only then sends connections with the
/// client's original address.
///
/// # Errors
/// When `ip` cannot be run.
pub async fn run_batch(commands: &str) -> Result<(), ToolError> {
    let mut ip = Command::new("ip");
    ip.args(["-4", "-force", "-batch", "-"]);
    let operation = "change the routes of forwarded connections";
    match run_inside(None, "ip", operation, ip, commands).await {
        Ok(_) | Err(ToolError::Refused(..)) => Ok(()),
        Err(error) => Err(error),
    }
}
