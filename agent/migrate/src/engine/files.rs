//! Copies a manager's `swarm` directory, so that `skep migrate rescue` can create a swarm from the copy. The copy contains all secrets, and keeps the original's permissions.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use skep_common::disk;
use skep_host::say;
use tokio::process::Command;

/// The path of the copy that `skep migrate run` makes.
pub fn backup_of(folder: &Path) -> PathBuf {
    folder.with_file_name("swarm.backup")
}

/// Durably replaces `to` with a copy of Docker's `swarm` directory. Does nothing on a worker.
pub async fn save(folder: &Path, to: &Path) -> anyhow::Result<()> {
    if !folder.join("raft/wal-v3-encrypted").exists() {
        return Ok(());
    }
    let draft = disk::draft_of(to);
    remove(&draft)?;
    run(Command::new("cp")
        .args(["--archive", "--sparse=always"])
        .arg(folder)
        .arg(&draft))
    .await?;
    run(Command::new("sync").arg("--file-system").arg(&draft)).await?;
    remove(to)?;
    disk::rename(&draft, to).with_context(|| format!("rename {}", draft.display()))?;
    say!("saved the Docker swarm's files in {}", to.display());
    Ok(())
}

pub fn remove(copy: &Path) -> anyhow::Result<()> {
    disk::remove_folder(copy).with_context(|| format!("remove {}", copy.display()))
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
