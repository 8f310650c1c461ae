//! `skep backup`: writes the swarm's state to an encrypted file, shows the key, and removes old backups from
//! a directory. `control/orchestrator/src/backup_file.rs` defines the file's contents, and `restore.rs`
//! restores a backup.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::num::NonZeroUsize;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use bytes::Bytes;
use jiff::Timestamp;
use jiff::civil::DateTime;
use skep_client::prompt::prompt_hidden;
use skep_common::disk::sync_parent_dir;
use skep_common::{if_found, text_file};
use skep_host::say;
use skep_model::api::backup::{KeyRequest, KeyResponse, OwnKeyRequest};
use skep_orchestrator::backup_file::{Backup, BackupKey, FILE_NAME_FORMAT, MAGIC};
use skep_orchestrator::state::node_name;

pub const NO_VOLUMES: &str = "The data of volumes is not included.";

#[derive(Debug, clap::Args)]
pub struct Options {
    /// The file to write, such as swarm.backup. With --keep: the directory for the backups
    #[arg(required_unless_present_any = ["show_key", "confirm_key"])]
    file: Option<PathBuf>,
    /// Write a new file into the directory, and keep only the newest COUNT backups there
    #[arg(long, value_name = "COUNT")]
    keep: Option<NonZeroUsize>,
    /// Write no backup, but print the key that opens the backups of this swarm
    #[arg(long, conflicts_with_all = ["file", "keep"])]
    show_key: bool,
    /// Confirm that you keep the key outside of the swarm, by entering it. The swarm then saves itself to the
    /// backup repository, daily and after changes
    #[arg(long, conflicts_with_all = ["file", "keep", "show_key"])]
    confirm_key: bool,
    /// Read the key to confirm from this file, instead of from standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["file", "keep", "show_key"])]
    key_file: Option<PathBuf>,
}

async fn confirm_key(file: Option<&Path>) -> anyhow::Result<()> {
    let request = OwnKeyRequest {
        key: read_key(file)?.text(),
    };
    match skep_client::post("/skep/backup/confirm-key", &request).await? {
        true => say!(
            "The key is right. The swarm saves itself to the backup repository, daily and after changes."
        ),
        false => say!(
            "The key is right. The swarm saves itself once it has a repository: skep volume backup on LOCATION"
        ),
    }
    Ok(())
}

/// Reads the backup key from `path`, or else from standard input. The key is not a command-line option,
/// because other users can read a command line.
pub fn read_key(path: Option<&Path>) -> anyhow::Result<BackupKey> {
    if let Some(path) = path {
        let text = text_file::read(path).with_context(|| format!("read {}", path.display()))?;
        return BackupKey::parse(&text).with_context(|| path.display().to_string());
    }
    let line = prompt_hidden("Enter the backup key (SKEPKEY-1-...):")?;
    ensure!(
        !line.is_empty(),
        "the backup key is needed: enter it, or use --key-file"
    );
    Ok(BackupKey::parse(&line)?)
}

/// Refuses a bare word such as `ls` as the file name, because the user probably meant a subcommand.
fn check_file_name(file: &Path) -> anyhow::Result<()> {
    let name = file.to_string_lossy();
    ensure!(
        name.contains(['/', '.']),
        "'skep backup' has no subcommands. To save the swarm under this name, write ./{name}. 'skep volume backup ls' lists the backups of volumes"
    );
    Ok(())
}

/// # Errors
/// This node is not a manager, the swarm has no leader, or the file cannot be written. Older backups are then
/// left untouched.
pub async fn run(options: Options) -> anyhow::Result<()> {
    if options.confirm_key {
        return confirm_key(options.key_file.as_deref()).await;
    }
    if let (Some(file), None) = (&options.file, options.keep) {
        check_file_name(file)?;
    }
    // With `--keep`, do not create a backup key. That option is for nightly backups, whose output nobody
    // reads. Nobody would see the new key, so nobody could decrypt the backups.
    let create = options.keep.is_none();
    let KeyResponse { key, is_new } = skep_client::post("/skep/backup/key", &KeyRequest { create }).await?;
    let Some(destination) = options.file else {
        say!("{key}");
        return Ok(());
    };
    if is_new {
        say!(
            "This key decrypts all backups of this swarm:\n\n    {key}\n\nKeep it outside of the swarm, for example in a password manager. \
             A backup cannot be restored without it.\n`skep backup --show-key` prints it again, as long as the swarm exists.\n"
        );
    }
    let bytes = skep_client::post_long_running("/skep/backup", Bytes::new()).await?;
    // Accept any feature level, because the agent may be newer than this command.
    let backup = Backup::open(&bytes, &BackupKey::parse(&key)?, u32::MAX).context("check the new backup")?;
    let path = match options.keep {
        Some(_) => path_in(&destination, Timestamp::now())?,
        None => destination.clone(),
    };
    write(&path, &bytes).with_context(|| format!("write {}", path.display()))?;
    say!("Saved to {}: {}. {NO_VOLUMES}", path.display(), summary(&backup));
    match options.keep {
        Some(count) => prune(&destination, &path, count),
        None => Ok(()),
    }
}

/// What a backup contains, and when and where it was made.
pub fn summary(backup: &Backup) -> String {
    let state = &backup.state;
    let counts = [
        (state.services.len(), "service"),
        (state.networks.len(), "network"),
        (state.secrets.len(), "secret"),
        (state.configs.len(), "config"),
        (state.nodes.len(), "node"),
    ];
    let counts = counts.map(|(count, noun)| format!("{count} {noun}{}", if count == 1 { "" } else { "s" }));
    let time = Timestamp::from_nanosecond(backup.created_at.into()).unwrap_or_default();
    let source_node = state.nodes.get(&backup.node_id);
    format!(
        "{}, as of {} on {}",
        counts.join(", "),
        time.strftime("%Y-%m-%d %H:%M UTC"),
        source_node.map_or(backup.node_id.as_str(), |node| node_name(node)),
    )
}

fn path_in(dir: &Path, now: Timestamp) -> anyhow::Result<PathBuf> {
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.with_context(|| format!("create the directory {}", dir.display()))?;
    Ok(dir.join(now.strftime(FILE_NAME_FORMAT).to_string()))
}

/// Writes the file atomically: a crash or a full disk leaves the old file intact.
fn write(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    check_replaceable(path)?;
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{:08x}.part", rand::random::<u32>()));
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&temporary)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    if let Err(error) = written.and_then(|()| fs::rename(&temporary, path)) {
        // Ignore a failed cleanup, and report the original error.
        drop(fs::remove_file(&temporary));
        return Err(error.into());
    }
    Ok(sync_parent_dir(path)?)
}

/// Checks that `path` may be overwritten. An existing file must be an earlier backup, or empty.
fn check_replaceable(path: &Path) -> anyhow::Result<()> {
    let Some(found) = if_found(fs::symlink_metadata(path))? else {
        return Ok(());
    };
    ensure!(
        !found.is_dir(),
        "it is a directory: name a file, or add --keep COUNT"
    );
    ensure!(found.is_file(), "it is not a regular file");
    let mut start = Vec::new();
    File::open(path)?
        .take(MAGIC.len() as u64)
        .read_to_end(&mut start)?;
    ensure!(
        start.is_empty() || start == MAGIC,
        "the file exists, and is not a backup"
    );
    Ok(())
}

/// Removes the oldest backups in `dir`, so that `count` remain. `newest` always remains, even if the clock
/// was set back. Ignores files that are not named like backups.
fn prune(dir: &Path, newest: &Path, count: NonZeroUsize) -> anyhow::Result<()> {
    let listing = || format!("list {}", dir.display());
    let mut older = Vec::new();
    for entry in fs::read_dir(dir).with_context(listing)? {
        let entry = entry.with_context(listing)?;
        let is_backup = DateTime::strptime(FILE_NAME_FORMAT, entry.file_name().as_encoded_bytes()).is_ok();
        if is_backup && entry.path() != newest {
            older.push(entry.path());
        }
    }
    older.sort();
    for path in older.iter().rev().skip(count.get() - 1) {
        fs::remove_file(path).with_context(|| format!("remove the old backup {}", path.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_backups_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let of_day = |day: i64| path_in(dir.path(), Timestamp::from_second(day * 86_400).unwrap()).unwrap();
        let mut kept = vec![
            of_day(1),
            of_day(4),
            dir.path().join("skep-before-upgrade.backup"),
        ];
        for path in kept.iter().chain(&[of_day(2), of_day(3)]) {
            write(path, b"skep backup 1").unwrap();
        }
        prune(dir.path(), &of_day(1), NonZeroUsize::new(2).unwrap()).unwrap();
        let left = fs::read_dir(dir.path()).unwrap();
        let mut left: Vec<PathBuf> = left.map(|entry| entry.unwrap().path()).collect();
        left.sort();
        kept.sort();
        assert_eq!(left, kept);
    }

    #[test]
    fn the_key_is_read_as_people_save_it() {
        let key = format!("SKEPKEY-1-{}", "A".repeat(43));
        for file in skep_saved_files::saved_files(&format!("{key}\n"), None).unwrap() {
            assert_eq!(read_key(Some(&file)).unwrap().text(), key, "{file:?}");
        }
    }

    #[test]
    fn bare_word_is_rejected_as_path() {
        let check = |name| check_file_name(Path::new(name));
        assert!(check("ls").is_err());
        assert!(check("./ls").is_ok() && check("swarm.backup").is_ok());
    }

    #[test]
    fn only_backup_files_are_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        write(&path, b"skep backup 1").unwrap();
        write(&path, b"something else").unwrap();
        for path in [path.as_path(), dir.path()] {
            assert!(write(path, b"skep backup 1").is_err());
        }
        assert_eq!(fs::read(&path).unwrap(), b"something else");
    }
}
