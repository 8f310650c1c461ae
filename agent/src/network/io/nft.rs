//! Runs the `nft` command with a deadline, for the node's firewall and inside containers. The errors "nft did not" and
//! "nft refused to" come from here. The rules are in `network/core/firewall.rs` and `network/core/sandbox.rs`.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::timeout;

use crate::network::core::firewall::TABLE;
use crate::network::core::fixed::RESOLVER;
use crate::network::core::refusal::reason;
use crate::network::core::sandbox::untracked;
use crate::network::core::{questions, samples};

const DEADLINE: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum NftError {
    #[error("run nft to {operation}: {source}")]
    Run {
        operation: &'static str,
        source: io::Error,
    },
    #[error("nft did not {operation} within {} s", DEADLINE.as_secs())]
    TimedOut { operation: &'static str },
    #[error("nft refused to {operation}: {message}")]
    Refused {
        operation: &'static str,
        message: String,
    },
}

/// Replaces the table in one transaction.
///
/// # Errors
/// When nft is not there or refuses; the old table is then still in force.
pub async fn apply(script: &str) -> Result<(), NftError> {
    run("replace table skep", &["-f", "-"], script).await
}

/// Whether the table is there.
///
/// # Errors
/// When nft is not there.
pub async fn exists() -> Result<bool, NftError> {
    match run(
        "look for table skep",
        &["list", "chain", "inet", TABLE, "skep_postrouting"],
        "",
    )
    .await
    {
        Ok(()) => Ok(true),
        Err(NftError::Refused { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Replaces or removes the table with the limits for DNS questions from outside.
///
/// # Errors
/// When nft is not there or refuses; the old table is then still in force.
pub async fn apply_questions(script: &str) -> Result<(), NftError> {
    run("replace table skep_dns", &["-f", "-"], script).await
}

/// Removes our tables if they are there.
///
/// # Errors
/// When nft is not there or refuses.
pub async fn remove() -> Result<(), NftError> {
    let questions = questions::script(&BTreeSet::new());
    let script = format!("{questions}table inet {TABLE}\ndelete table inet {TABLE}\n");
    run("remove table skep", &["-f", "-"], &script).await
}

/// Exempts a container's connections from connection tracking in its own network namespace. `namespace` is the namespace's path.
///
/// # Errors
/// When the namespace is gone, or nft is not there or refuses.
pub async fn untrack(namespace: &str) -> Result<(), NftError> {
    let script = untracked(RESOLVER);
    apply_inside(Path::new(namespace), "leave a container untracked", &script).await
}

/// Checks that nft and the kernel accept all kinds of rules that Skep writes. Nothing is changed.
///
/// # Errors
/// When nft is not there or refuses a rule.
pub async fn check() -> Result<(), NftError> {
    for script in samples::scripts() {
        run("take Skep's rules", &["-c", "-f", "-"], &script).await?;
    }
    Ok(())
}

/// Runs a script in the network namespace of a container.
///
/// # Errors
/// As [`untrack`].
pub async fn apply_inside(namespace: &Path, operation: &'static str, script: &str) -> Result<(), NftError> {
    let mut nsenter = Command::new("nsenter");
    nsenter.arg(format!("--net={}", namespace.display()));
    nsenter.args(["nft", "-f", "-"]);
    finish(operation, nsenter, script).await
}

async fn run(operation: &'static str, arguments: &[&str], input: &str) -> Result<(), NftError> {
    let mut nft = Command::new("nft");
    nft.args(arguments);
    finish(operation, nft, input).await
}

async fn finish(operation: &'static str, mut command: Command, input: &str) -> Result<(), NftError> {
    let run_error = |source| NftError::Run { operation, source };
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
    let (written, output) = timeout(DEADLINE, work)
        .await
        .map_err(|_| NftError::TimedOut { operation })?;
    let output = output.map_err(run_error)?;
    // When nft refuses a script, it may exit before it has read all input. Its error message says more than the broken pipe.
    if output.status.success() {
        return written.map_err(run_error);
    }
    let printed = String::from_utf8_lossy(&output.stderr);
    tracing::debug!(operation, %printed, "nft refused");
    let message = reason(&printed);
    Err(NftError::Refused { operation, message })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_refusal_is_told_although_the_rules_were_not_read() {
        let mut refuses = Command::new("sh");
        refuses.args(["-c", "echo 'Error: no such word' >&2; exit 1"]);
        let more_than_a_pipe_holds = "#".repeat(2 << 20);
        let error = finish("check", refuses, &more_than_a_pipe_holds)
            .await
            .unwrap_err();
        assert!(error.to_string().contains("no such word"), "{error}");
    }
}
