//! Runs the `nft` command with a deadline, on the node and inside containers. The errors "nft timed out" and
//! "nft refused to" come from here. Each feature builds its own scripts.

use std::io;
use std::path::Path;
use std::process::Stdio;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::core::tool_output::first_error;
use crate::io::namespace::run_at_path;
use crate::io::tool_error::ToolError;
use crate::io::tool_timeout::TOOL_TIMEOUT;

/// Runs a script in one transaction. `operation` describes the script in errors.
///
/// # Errors
/// When nft is missing or refuses the script. The old rules then stay in force.
pub(crate) async fn apply(operation: &'static str, script: &str) -> Result<(), ToolError> {
    run(operation, &["-f", "-"], script).await
}

pub(crate) async fn has_chain(family: &str, table: &str, chain: &str) -> Result<bool, ToolError> {
    let arguments = ["list", "chain", family, table, chain];
    is_accepted("check for Skep's table", &arguments, "").await
}

/// Returns all rules as JSON, without the elements of sets, of which a blocklist can have millions.
///
/// # Errors
/// When nft is missing or fails.
pub(crate) async fn list_ruleset() -> Result<String, ToolError> {
    let operation = "list the host's rules";
    let mut nft = Command::new("nft");
    nft.args(["--json", "--terse", "list", "ruleset"]);
    run_inside(None, "nft", operation, nft, "").await
}

/// Runs a script in the network namespace of a container.
///
/// # Errors
/// When the namespace is gone, nft is missing, or nft refuses the script.
pub async fn apply_inside(namespace: &Path, operation: &'static str, script: &str) -> Result<(), ToolError> {
    let mut nft = Command::new("nft");
    nft.args(["-f", "-"]);
    run_inside(Some(namespace), "nft", operation, nft, script)
        .await
        .map(drop)
}

/// Like [`run`], but returns `false` if nft refuses the command.
pub(crate) async fn is_accepted(
    operation: &'static str,
    arguments: &[&str],
    input: &str,
) -> Result<bool, ToolError> {
    match run(operation, arguments, input).await {
        Ok(()) => Ok(true),
        Err(ToolError::Refused(..)) => Ok(false),
        Err(error) => Err(error),
    }
}

pub(crate) async fn run(operation: &'static str, arguments: &[&str], input: &str) -> Result<(), ToolError> {
    let mut nft = Command::new("nft");
    nft.args(arguments);
    run_inside(None, "nft", operation, nft, input).await.map(drop)
}

/// Runs `command` with `input` on its stdin, under a timeout, and returns its output. The command runs in the
/// network namespace `namespace` if one is given. Errors name the program as `tool`.
pub(crate) async fn run_inside(
    namespace: Option<&Path>,
    tool: &'static str,
    operation: &'static str,
    mut command: Command,
    input: &str,
) -> Result<String, ToolError> {
    let run_error = |source| ToolError::Run(tool, operation, source);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    // A child starts in the namespace of the thread that spawns it.
    let child = match namespace {
        Some(path) => run_at_path(path, || command.spawn())
            .map_err(io::Error::other)
            .flatten(),
        None => command.spawn(),
    };
    let mut child = child.map_err(run_error)?;
    let stdin = child.stdin.take();
    let writing = async {
        match stdin {
            Some(mut stdin) => stdin.write_all(input.as_bytes()).await,
            None => Ok(()),
        }
    };
    let work = async { tokio::join!(writing, child.wait_with_output()) };
    let (written, output) = TOOL_TIMEOUT.run(tool, operation, work).await?;
    let output = output.map_err(run_error)?;
    // Report an error from writing the script only if nft succeeded. If nft refuses a script and exits early,
    // its own message is more useful than "broken pipe".
    if output.status.success() {
        written.map_err(run_error)?;
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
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
        let error = run_inside(None, "nft", "check", refuses, &more_than_a_pipe_holds)
            .await
            .unwrap_err();
        assert!(error.to_string().contains("no such word"), "{error}");
    }
}
