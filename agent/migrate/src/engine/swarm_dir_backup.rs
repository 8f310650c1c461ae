//! Copies a manager's `swarm` directory, so that `skep migrate rescue` can create a swarm from the copy. The
//! copy contains all secrets, and keeps the original's permissions.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use skep_common::disk;
use skep_host::say;
use tokio::process::Command;

/// The path of the copy that `skep migrate run` makes.
pub fn backup_path(swarm_dir: &Path) -> PathBuf {
    swarm_dir.with_file_name("swarm.backup")
}

/// Durably replaces `to` with a copy of Docker's `swarm` directory. Does nothing on a worker.
pub async fn save(swarm_dir: &Path, to: &Path) -> anyhow::Result<()> {
    if !swarm_dir.join("raft/wal-v3-encrypted").exists() {
        return Ok(());
    }
    let temp = disk::temp_path(to);
    remove(&temp)?;
    run(Command::new("cp")
        .args(["--archive", "--sparse=always"])
        .arg(swarm_dir)
        .arg(&temp))
    .await?;
    run(Command::new("sync").arg("--file-system").arg(&temp)).await?;
    remove(to)?;
    disk::rename(&temp, to).with_context(|| format!("rename {}", temp.display()))?;
    say!("saved the Docker swarm's files in {}", to.display());
    Ok(())
}

pub fn remove(copy: &Path) -> anyhow::Result<()> {
    disk::remove_dir_all(copy).with_context(|| format!("remove {}", copy.display()))
}

async fn run(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output().await.context("save the Docker swarm's files")?;
    ensure!(
        output.status.success(),
        "save the Docker swarm's files: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(())
}
