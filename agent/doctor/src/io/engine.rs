//! Asks systemd and the journal why the Docker Engine does not answer, and where dockerd listens.

use std::path::Path;

use anyhow::Context;
use skep_docker::socket::hosts::Listening;
use skep_docker::socket::switch;
use skep_host::io::system;
use skep_host::io::systemd::property;
use tokio::process::Command;

use crate::core::engine::Silence;

/// Only of dockerd itself: systemd logs for the same unit.
const LAST_WORDS: [&str; 7] = [
    "--unit=docker.service",
    "_COMM=dockerd",
    "--boot",
    "--output=cat",
    "--quiet",
    "--lines=1",
    "--no-pager",
];

/// `socket`: that of the Engine.
///
/// # Errors
/// When systemd cannot be asked.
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

/// Where there is no systemd, nobody moves Docker's socket.
///
/// # Errors
/// When systemd cannot be asked, or Docker's settings cannot be read.
pub async fn listening() -> anyhow::Result<Listening> {
    if !sd_notify::booted()? {
        return Ok(Listening::default());
    }
    switch::listening().await
}
