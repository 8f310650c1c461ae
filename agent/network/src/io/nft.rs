//! Runs the `nft` command with a deadline, for the node's firewall and inside containers. The errors "nft did
//! not" and "nft refused to" come from here. The rules are in `firewall/core/ruleset.rs` and
//! `core/container_*.rs`.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::timeout;

use crate::access::core::deny_list;
use crate::core::tool_output::first_error;
use crate::dns::core::rate_limit;
use crate::firewall::core::notrack::NOTRACK_SCRIPT;
use crate::firewall::core::ruleset::TABLE;
use crate::firewall::core::samples;
use crate::io::tool_error::ToolError;
use crate::port_forwarding::core;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// Replaces Skep's nftables table in one transaction.
///
/// # Errors
/// When nft is missing or refuses the script. The old table then stays in force.
pub async fn apply(script: &str) -> Result<(), ToolError> {
    run("replace table skep", &["-f", "-"], script).await
}

/// Whether Skep's nftables table exists.
///
/// # Errors
/// When nft is not installed.
pub async fn exists() -> Result<bool, ToolError> {
    has_chain("inet", TABLE, "skep_postrouting").await
}

/// Whether the port forwarding table exists.
///
/// # Errors
/// When nft is not installed.
pub async fn has_forwarding_table() -> Result<bool, ToolError> {
    has_chain("ip", core::rules::TABLE, "skep_signs").await
}

/// Replaces or removes the port forwarding table.
///
/// # Errors
/// When nft is missing or refuses the script. The old table then stays in force.
pub async fn apply_forwarding_table(script: &str) -> Result<(), ToolError> {
    run("replace table skep_passing", &["-f", "-"], script).await
}

async fn has_chain(family: &str, table: &str, chain: &str) -> Result<bool, ToolError> {
    let arguments = ["list", "chain", family, table, chain];
    is_accepted("check for Skep's table", &arguments, "").await
}

/// Replaces or removes the table that limits the rate of DNS queries from outside.
///
/// # Errors
/// When nft is missing or refuses the script. The old table then stays in force.
pub async fn apply_dns_rate_limit(script: &str) -> Result<(), ToolError> {
    run("replace table skep_dns", &["-f", "-"], script).await
}

/// Changes the table of the deny list in one transaction.
///
/// # Errors
/// When nft is missing or refuses the script.
pub async fn apply_deny_table(script: &str) -> Result<(), ToolError> {
    run("update table skep_deny", &["-f", "-"], script).await
}

/// Whether the deny list table `name` is active. This dry-runs a command on the table (`nft -c`), because
/// `nft list` would read all bans.
///
/// # Errors
/// When nft is not installed.
pub async fn has_deny_table(name: &str) -> Result<bool, ToolError> {
    let script = format!("flush chain {name} skep_limits\n");
    is_accepted("check for table skep_deny", &["-c", "-f", "-"], &script).await
}

/// Removes Skep's nftables tables if they exist.
///
/// # Errors
/// When nft is missing or refuses the script.
pub async fn remove() -> Result<(), ToolError> {
    let dns_removal = rate_limit::script(&BTreeSet::new());
    let deny_removal = deny_list::removal_script();
    let script = format!("{dns_removal}{deny_removal}table inet {TABLE}\ndelete table inet {TABLE}\n");
    run("remove table skep", &["-f", "-"], &script).await
}

/// Turns off connection tracking inside the container whose network namespace is at the path `namespace`.
///
/// # Errors
/// When the namespace is gone, nft is missing, or nft refuses the script.
pub async fn disable_conntrack(namespace: &str) -> Result<(), ToolError> {
    let operation = "leave a container untracked";
    apply_inside(Path::new(namespace), operation, NOTRACK_SCRIPT).await
}

/// Checks that nft and the kernel accept all kinds of rules that Skep writes. Nothing is changed.
///
/// # Errors
/// When nft is missing or refuses a rule.
pub async fn check() -> Result<(), ToolError> {
    for script in samples::scripts() {
        run("take Skep's rules", &["-c", "-f", "-"], &script).await?;
    }
    Ok(())
}

/// Runs a script in the network namespace of a container.
///
/// # Errors
/// The same errors as for [`disable_conntrack`].
pub async fn apply_inside(namespace: &Path, operation: &'static str, script: &str) -> Result<(), ToolError> {
    let mut nsenter = Command::new("nsenter");
    nsenter.arg(format!("--net={}", namespace.display()));
    nsenter.args(["nft", "-f", "-"]);
    run_with_input("nft", operation, nsenter, script).await
}

/// Like [`run`], but returns `false` if nft refuses the command.
async fn is_accepted(operation: &'static str, arguments: &[&str], input: &str) -> Result<bool, ToolError> {
    match run(operation, arguments, input).await {
        Ok(()) => Ok(true),
        Err(ToolError::Refused(..)) => Ok(false),
        Err(error) => Err(error),
    }
}

async fn run(operation: &'static str, arguments: &[&str], input: &str) -> Result<(), ToolError> {
    let mut nft = Command::new("nft");
    nft.args(arguments);
    run_with_input("nft", operation, nft, input).await
}

/// Runs `command` with `input` on its stdin, under a timeout. Errors name the program as `tool`.
pub(crate) async fn run_with_input(
    tool: &'static str,
    operation: &'static str,
    mut command: Command,
    input: &str,
) -> Result<(), ToolError> {
    let run_error = |source| ToolError::Run(tool, operation, source);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(run_error)?;
    let stdin = child.stdin.take();
    let writing = async {
        match stdin {
            Some(mut stdin) => stdin.write_all(input.as_bytes()).await,
            None => Ok(()),
        }
    };
    let work = async { tokio::join!(writing, child.wait_with_output()) };
    let (written, output) = timeout(COMMAND_TIMEOUT, work)
        .await
        .map_err(|_| ToolError::TimedOut(tool, operation, COMMAND_TIMEOUT))?;
    let output = output.map_err(run_error)?;
    // Report an error from writing the script only if nft succeeded. If nft refuses a script and exits early,
    // its own message is more useful than "broken pipe".
    if output.status.success() {
        return written.map_err(run_error);
    }
    let printed = String::from_utf8_lossy(&output.stderr);
    tracing::debug!(operation, %printed, "{tool} refused");
    let message = first_error(&printed);
    Err(ToolError::Refused(tool, operation, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn nft_error_is_reported_when_input_is_unread() {
        let mut refuses = Command::new("sh");
        refuses.args(["-c", "echo 'Error: no such word' >&2; exit 1"]);
        let more_than_a_pipe_holds = "#".repeat(2 << 20);
        let error = run_with_input("nft", "check", refuses, &more_than_a_pipe_holds)
            .await
            .unwrap_err();
        assert!(error.to_string().contains("no such word"), "{error}");
    }
}
