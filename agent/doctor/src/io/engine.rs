//! Queries systemd and the journal for why the Docker Engine does not respond, and for where dockerd listens.

use std::path::Path;

use anyhow::Context;
use skep_docker::socket::dockerd_unit;
use skep_docker::socket::listen_addresses::ListenConfig;
use skep_host::io::system;
use skep_host::io::systemd::property;
use tokio::process::Command;

use crate::core::engine::UnitStatus;

/// The journalctl arguments that print dockerd's last log line. `_COMM=dockerd` excludes the messages that
/// systemd itself logs for the unit.
const LAST_LOG_LINE_ARGS: [&str; 7] = [
    "--unit=docker.service",
    "_COMM=dockerd",
    "--boot",
    "--output=cat",
    "--quiet",
    "--lines=1",
    "--no-pager",
];

/// Finds out why the Engine at `socket` does not respond.
///
/// # Errors
/// systemd cannot be queried.
pub async fn unit_status(socket: &Path) -> anyhow::Result<UnitStatus> {
    let mut status = UnitStatus {
        is_installed: system::docker_installed(socket),
        ..UnitStatus::default()
    };
    if !status.is_installed || !sd_notify::booted()? {
        return Ok(status);
    }
    let state = property("docker.service", "ActiveState").await?;
    let result = property("docker.service", "Result").await?;
    status.has_failed =
        state == "failed" || (state != "active" && !matches!(result.as_str(), "" | "success"));
    if status.has_failed {
        let output = Command::new("journalctl").args(LAST_LOG_LINE_ARGS).output().await;
        let output = output.context("run journalctl")?.stdout;
        let line = String::from_utf8_lossy(&output).trim().to_string();
        status.last_log_line = Some(line).filter(|line| !line.is_empty() && !line.contains("level=info"));
    }
    Ok(status)
}

/// Returns where dockerd listens. On a host without systemd, returns the default, because Skep never moves
/// Docker's socket on such a host.
///
/// # Errors
/// systemd cannot be queried, or Docker's settings cannot be read.
pub async fn listen_config() -> anyhow::Result<ListenConfig> {
    if !sd_notify::booted()? {
        return Ok(ListenConfig::default());
    }
    dockerd_unit::listen_config().await
}
