//! Asks systemd and the journal why the Docker Engine does not answer, and where dockerd listens.

use std::path::Path;

use anyhow::Context;
use skep_docker::socket::hosts::Listening;
use skep_docker::socket::switch;
use skep_host::io::system;
use skep_host::io::systemd::property;
use tokio::process::Command;

use crate::core::engine::Silence;

/// journalctl arguments for dockerd's last log line. Filters by command, because systemd logs under the same unit.
const LAST_WORDS: [&str; 7] = [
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
pub async fn silence(socket: &Path) -> anyhow::Result<Silence> {
    let mut silence = Silence {
        is_installed: system::docker_installed(socket),
        ..Silence::default()
    };
    if !silence.is_installed || !sd_notify::booted()? {
        return Ok(silence);
    }
    let state = property("docker.service", "ActiveState").await?;
    let result = property("docker.service", "Result").await?;
    silence.has_failed =
        state == "failed" || (state != "active" && !matches!(result.as_str(), "" | "success"));
    if silence.has_failed {
        let said = Command::new("journalctl").args(LAST_WORDS).output().await;
        let said = said.context("run journalctl")?.stdout;
        let line = String::from_utf8_lossy(&said).trim().to_string();
        silence.last_words = Some(line).filter(|line| !line.is_empty());
    }
    Ok(silence)
}

/// Returns where dockerd listens. Returns the default without systemd, because Docker's socket is never moved there.
///
/// # Errors
/// systemd cannot be queried, or Docker's settings cannot be read.
pub async fn listening() -> anyhow::Result<Listening> {
    if !sd_notify::booted()? {
        return Ok(Listening::default());
    }
    switch::listening().await
}
