//! Runs `systemctl` to start, stop and query units.

use std::fs;
use std::process::Output;

use anyhow::{Context, bail};
use skep_common::default_if_not_found;
use tokio::process::Command;

use crate::core::unit_environment::UnitEnvironment;

/// Runs `systemctl` with these arguments.
///
/// # Errors
/// Fails if systemctl fails. The error includes its output.
pub async fn systemctl(arguments: &[&str]) -> anyhow::Result<()> {
    let output = call(arguments).await?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        bail!("systemctl {}: {}", arguments.join(" "), stderr.trim());
    }
    Ok(())
}

/// Whether the unit is running.
///
/// # Errors
/// Fails if systemctl cannot be run.
pub async fn is_active(unit: &str) -> anyhow::Result<bool> {
    Ok(call(&["is-active", "--quiet", unit]).await?.status.success())
}

/// Whether the host shuts down or reboots.
///
/// # Errors
/// Fails if systemctl cannot be run.
pub async fn is_stopping() -> anyhow::Result<bool> {
    let output = call(&["is-system-running"]).await?;
    Ok(String::from_utf8_lossy(&output.stdout).trim() == "stopping")
}

/// Whether the unit has a job of this type, such as `stop` or `restart`. A restart is no stop, and a process that has
/// exited by itself has no job.
///
/// # Errors
/// Fails if systemd does not list its jobs.
pub async fn has_job(unit: &str, kind: &str) -> anyhow::Result<bool> {
    let output = call(&["list-jobs", "--no-legend", "--full", unit]).await?;
    if !output.status.success() {
        bail!(
            "systemctl list-jobs: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    // The columns are the job's number, unit, type and state.
    let jobs = String::from_utf8_lossy(&output.stdout);
    Ok(jobs
        .lines()
        .any(|job| job.split_whitespace().nth(2) == Some(kind)))
}

/// A property of a unit, such as `ActiveState`; empty if there is no such unit.
///
/// # Errors
/// Fails if systemctl cannot be run.
pub async fn property(unit: &str, name: &str) -> anyhow::Result<String> {
    let output = call(&["show", "--property", name, "--value", unit]).await?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_string())
}

/// The unit's property `ExecStart`, with the values that its variables will have at the next start.
///
/// # Errors
/// Fails if systemctl cannot be run, or if an environment file exists but cannot be read.
pub async fn next_command(unit: &str) -> anyhow::Result<String> {
    let mut files = Vec::new();
    for path in environment_files(unit).await? {
        let content = default_if_not_found(fs::read(&path)).with_context(|| format!("read {path}"))?;
        files.push(String::from_utf8_lossy(&content).into_owned());
    }
    let environment = UnitEnvironment::parse(&property(unit, "Environment").await?, &files);
    Ok(environment.expand(&property(unit, "ExecStart").await?))
}

/// The paths in the unit's `EnvironmentFile=` settings. The files may be missing.
///
/// # Errors
/// Fails if systemctl cannot be run.
pub async fn environment_files(unit: &str) -> anyhow::Result<Vec<String>> {
    let listed = property(unit, "EnvironmentFiles").await?;
    let paths = listed
        .lines()
        .filter_map(|line| line.rsplit_once(" (ignore_errors="));
    Ok(paths.map(|(path, _)| path.to_string()).collect())
}

async fn call(arguments: &[&str]) -> anyhow::Result<Output> {
    let output = Command::new("systemctl").args(arguments).output().await;
    output.with_context(|| format!("systemctl {}", arguments.join(" ")))
}
