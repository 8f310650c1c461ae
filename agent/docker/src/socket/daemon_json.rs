//! Reads and writes the Docker Engine's settings in `daemon.json`, or in the file that `--config-file` names.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;

use anyhow::Context;
use skep_common::{default_if_not_found, if_found, text_file};

pub fn read(path: &Path) -> anyhow::Result<String> {
    default_if_not_found(text_file::read_exact(path)).with_context(|| format!("read {}", path.display()))
}

/// Replaces `daemon.json` atomically, because Docker does not start with a partly written file.
pub fn replace(path: &Path, text: &str) -> anyhow::Result<()> {
    // Preserve a symlink, the mode and the owner: the file may contain passwords.
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_path_buf());
    let temporary = path.with_extension("json.skep");
    let write = || {
        fs::create_dir_all(path.parent().unwrap_or(&path))?;
        let before = if_found(fs::metadata(&path))?;
        let mut options = OpenOptions::new();
        let mode = before.as_ref().map_or(0o644, |before| before.mode() & 0o777);
        let mut file = options
            .write(true)
            .create(true)
            .truncate(true)
            .mode(mode)
            .open(&temporary)?;
        if let Some(before) = before {
            fchown(&file, Some(before.uid()), Some(before.gid()))?;
        }
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, &path)
    };
    write().with_context(|| format!("write {}", path.display()))
}

/// Replaces `daemon.json` with `text`, or removes the file if `text` is `None`.
pub fn replace_or_remove(path: &Path, text: Option<String>) -> anyhow::Result<()> {
    match text {
        Some(text) => replace(path, &text),
        None => fs::remove_file(path).with_context(|| format!("remove {}", path.display())),
    }
}
