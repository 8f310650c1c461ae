//! The files of one volume during a move, and the names under which data is retained. Every function here
//! blocks.
//!
//! The target receives into `.skep-move-ID-N/data` beside the volume's data. A rename then installs the copy,
//! so a task never sees a partial copy. Data is never renamed onto other data: `rename(2)` replaces only an
//! empty directory.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use skep_common::{FileContext, FileError, disk, if_found};
use skep_model::MoveAssignment;
use skep_orchestrator::volume_data::bind_mounts::is_dir;

/// A directory that a blank ext4 disk has.
pub const LOST_AND_FOUND: &str = "lost+found";

/// Why data is retained.
#[derive(Clone, Copy, Debug)]
pub enum RetainReason {
    /// The source's data after a move.
    Moved,
    /// The source's data after a failover. It may contain writes that the standby lacked.
    Newer,
    /// Data that the target node already had under the volume's name, or that a restore has replaced.
    Replaced,
    /// A copy that was already installed on the target when the move failed.
    Unused,
}

impl RetainReason {
    /// The name of the volume or directory that retains the data, such as `db.moved-20261226-093000`. The
    /// time is in UTC.
    pub fn name(self, volume: &str, assignment: &MoveAssignment) -> String {
        self.name_at(volume, assignment.created_at)
    }

    /// Like [`RetainReason::name`], for a time in nanoseconds since 1970.
    pub fn name_at(self, volume: &str, at: i64) -> String {
        let suffix = match self {
            RetainReason::Moved => "moved",
            RetainReason::Newer => "newer",
            RetainReason::Replaced => "replaced",
            RetainReason::Unused => "unused",
        };
        let time = Timestamp::from_nanosecond(at.into()).unwrap_or_default();
        format!("{volume}.{suffix}-{}", time.strftime("%Y%m%d-%H%M%S"))
    }
}

#[derive(Clone, Debug)]
pub struct VolumePaths {
    /// The directory that containers mount.
    pub live: PathBuf,
    /// The work directory. It exists only on the target, and only during the move.
    pub work: PathBuf,
}

impl VolumePaths {
    /// `number` is the volume's index in the move.
    pub fn new(live: PathBuf, move_id: &str, number: usize) -> VolumePaths {
        let work = live.with_file_name(format!(".skep-move-{move_id}-{number}"));
        VolumePaths { live, work }
    }

    pub fn incoming_dir(&self) -> PathBuf {
        self.work.join("data")
    }

    /// Creates [`VolumePaths::incoming_dir`] and its missing parents.
    pub fn create_incoming_dir(&self) -> Result<(), FileError> {
        // Use `fs::create_dir_all` for the parents, so that they get the default mode. `disk::create_dir_all`
        // would make them accessible only to root.
        let parent = self.work.parent().unwrap_or(&self.work);
        fs::create_dir_all(parent).on_file("create", parent)?;
        disk::create_dir_all(&self.incoming_dir()).on_file("create", self.incoming_dir())
    }

    /// The path of the marker file that is written once all volumes of the move have been received.
    pub fn complete_marker(&self) -> PathBuf {
        self.work.join("complete")
    }

    /// The path of the marker file that is written if the move has created the Docker volume.
    pub fn created_marker(&self) -> PathBuf {
        self.work.join("created")
    }

    /// Whether the received copy has been renamed to the live path.
    pub fn is_installed(&self) -> Result<bool, FileError> {
        Ok(exists(&self.complete_marker())? && !exists(&self.incoming_dir())?)
    }
}

/// Whether the path exists. Unlike `Path::exists`, this returns I/O errors instead of treating them as a
/// missing file.
pub fn exists(path: &Path) -> Result<bool, FileError> {
    Ok(if_found(fs::symlink_metadata(path))
        .on_file("check for", path)?
        .is_some())
}

/// Whether the directory exists and is not empty.
pub fn has_data(dir: &Path) -> Result<bool, FileError> {
    let entries = if_found(fs::read_dir(dir)).on_file("list", dir)?;
    Ok(entries.is_some_and(|mut entries| entries.next().is_some()))
}

/// Whether the directory is missing, or has no more than a blank disk has.
pub fn is_blank(dir: &Path) -> Result<bool, FileError> {
    let entries = if_found(fs::read_dir(dir)).on_file("list", dir)?;
    let is_default =
        |entry: std::io::Result<fs::DirEntry>| entry.is_ok_and(|entry| entry.file_name() == LOST_AND_FOUND);
    Ok(entries.is_none_or(|mut entries| entries.all(is_default)))
}

/// Renames a directory, and syncs the change to disk. Fails unless `to` is missing or empty.
pub fn rename(from: &Path, to: &Path) -> Result<(), FileError> {
    disk::rename(from, to).on_file(&format!("rename {} to", from.display()), to)
}

/// The directory itself if it exists, otherwise its nearest existing ancestor.
pub fn nearest_existing(dir: &Path) -> &Path {
    let mut parents = dir.ancestors();
    parents
        .find(|path| fs::symlink_metadata(path).is_ok())
        .unwrap_or(dir)
}

/// The device id of the file system that holds or would hold the directory.
pub fn device_id(dir: &Path) -> Result<u64, FileError> {
    let path = nearest_existing(dir);
    Ok(fs::metadata(path).on_file("inspect", path)?.dev())
}

/// Whether a rename from the directory into `parent` would cross a mount boundary, which is not possible.
pub fn is_on_other_mount(dir: &Path, parent: &Path) -> Result<bool, skep_storage::Error> {
    Ok(skep_storage::mount_id(nearest_existing(dir))? != skep_storage::mount_id(nearest_existing(parent))?)
}

/// Returns the path to pass to `skep-storage`, which rejects symbolic links. Links in the path of a Docker
/// volume are resolved, because only root can have created them.
pub fn transfer_path(volume: &str, dir: &Path) -> Result<PathBuf, FileError> {
    match is_dir(volume) {
        true => Ok(dir.to_path_buf()),
        false => fs::canonicalize(dir).on_file("resolve", dir),
    }
}

/// Returns the reason why a host directory must not be moved or replaced, as a phrase to append to its path.
/// `reserved` lists the directories of Docker and Skep.
pub fn failed_path_precondition(dir: &Path, reserved: &[&Path]) -> Result<Option<String>, FileError> {
    let existing = nearest_existing(dir);
    let real = if_found(fs::canonicalize(existing)).on_file("resolve", existing)?;
    if real.as_deref() != Some(existing) {
        return Ok(Some("has a symbolic link in its path".to_string()));
    }
    if !existing.is_dir() {
        return Ok(Some("is not a directory".to_string()));
    }
    let mut reserved = reserved
        .iter()
        .map(|reserved| fs::canonicalize(reserved).unwrap_or_else(|_| reserved.to_path_buf()));
    let overlap = reserved.find(|reserved| reserved.starts_with(dir) || dir.starts_with(reserved));
    Ok(overlap.map(|reserved| {
        format!(
            "overlaps with {}, which belongs to Docker or Skep",
            reserved.display()
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_files_and_internal_dirs_fail_precondition() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path().canonicalize().unwrap();
        fs::create_dir_all(root.join("data/docker")).unwrap();
        fs::write(root.join("file"), "").unwrap();
        std::os::unix::fs::symlink("/etc", root.join("link")).unwrap();
        std::os::unix::fs::symlink("/nowhere", root.join("dangling")).unwrap();
        let failed_precondition =
            |path: &str| failed_path_precondition(&root.join(path), &[&root.join("data/docker")]).unwrap();
        assert_eq!(
            (failed_precondition("data/db"), failed_precondition("new/db")),
            (None, None)
        );
        for path in ["link", "link/ssh", "link/new", "dangling"] {
            assert!(
                failed_precondition(path).unwrap().contains("symbolic link"),
                "{path}"
            );
        }
        assert!(failed_precondition("file").unwrap().contains("not a directory"));
        for path in ["data", "data/docker/volumes"] {
            assert!(
                failed_precondition(path).unwrap().contains("belongs to Docker"),
                "{path}"
            );
        }
    }
}
