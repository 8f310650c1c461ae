//! Remembers what each volume's directory looked like. That tells a volume that stays empty from the mount point
//! of a disk that is not mounted, and the current files from those that a copy to another disk has left behind.
//! Every function here blocks.
//!
//! The entries are in the state directory, because Docker's data root may be on that disk. A volume without an
//! entry is not known to be empty, so a lost entry never lets a task start without its data. The exception is a
//! copy of an empty volume on a new host, which brings the file [`EMPTY_FLAG`] with it.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;
use skep_common::{FileContext, FileError, disk, if_found};
use skep_orchestrator::trusted_roots::digest;

use super::paths::{LOST_AND_FOUND, is_on_other_mount};

/// Exists beside `_data` while that is a plain, empty directory.
const EMPTY_FLAG: &str = "skep-empty";
const MAX_FORMER_DIRS: usize = 8;

/// Serializes changes, so that an older observation does not replace a newer one.
static WRITE_LOCK: Mutex<()> = Mutex::new(());

/// Identifies a directory. The device number is left out, because it can change at a boot.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
struct DirId {
    inode: u64,
    /// The birth time, if the file system has one. The roots of two disks have the same inode number, and a new
    /// directory may get the number of a removed one.
    born: Option<Duration>,
}

impl DirId {
    fn may_be(self, other: DirId) -> bool {
        self.inode == other.inode && self.born.zip(other.born).is_none_or(|(one, other)| one == other)
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Entry {
    #[serde(flatten)]
    dir: DirId,
    has_data: bool,
    /// Whether the path is a mount point or a symbolic link.
    is_redirected: bool,
    /// The directories that the volume had before, newest first. Each has a birth time.
    #[serde(default)]
    former_dirs: Vec<DirId>,
}

impl Entry {
    /// Returns `None` if the directory does not exist.
    fn observe(live: &Path) -> anyhow::Result<Option<Entry>> {
        let Some(metadata) = if_found(fs::metadata(live)).on_file("inspect", live)? else {
            return Ok(None);
        };
        let born = metadata.created().ok();
        Ok(Some(Entry {
            dir: DirId {
                inode: metadata.ino(),
                born: born.and_then(|born| born.duration_since(UNIX_EPOCH).ok()),
            },
            has_data: has_content(live).on_file("list", live)?,
            is_redirected: live.is_symlink() || is_on_other_mount(live, live.parent().unwrap_or(live))?,
            former_dirs: Vec::new(),
        }))
    }

    fn is_same_dir(&self, other: &Entry) -> bool {
        self.dir.may_be(other.dir) && self.is_redirected == other.is_redirected
    }

    fn is_plain_and_empty(&self) -> bool {
        !self.has_data && !self.is_redirected
    }

    /// Whether `found` is a directory that the volume has left, or that its mount has hidden.
    fn has_left(&self, found: &Entry) -> bool {
        let is_uncovered = self.is_redirected && !found.is_redirected;
        let is_former = self.has_data && self.former_dirs.contains(&found.dir);
        !self.dir.may_be(found.dir) && (is_uncovered || is_former)
    }

    /// Returns the entry that follows this one, if the volume is now in the directory `found`.
    fn followed_by(&self, found: Entry) -> Entry {
        let known = [&self.dir].into_iter().chain(&self.former_dirs).copied();
        let former = known.filter(|dir| dir.born.is_some() && *dir != found.dir);
        Entry {
            former_dirs: former.take(MAX_FORMER_DIRS).collect(),
            ..found
        }
    }
}

/// Sockets and pipes are no content. Servers remove them when they stop, and most copies omit sockets.
fn has_content(dir: &Path) -> std::io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let is_content =
            if_found(entry.file_type())?.is_some_and(|kind| !kind.is_socket() && !kind.is_fifo());
        if is_content && entry.file_name() != LOST_AND_FOUND {
            return Ok(true);
        }
    }
    Ok(false)
}

/// How a volume's directory compares with the one that was last seen.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Comparison {
    /// The volume was last seen empty. A mount point or a link still leads to the same directory.
    pub was_empty: bool,
    pub is_other_dir: bool,
    /// The directory is one that the volume has left, or that its mount has hidden.
    pub is_former_dir: bool,
}

/// A labelled directory has no flag, because its parent belongs to the user.
fn flag_path(live: &Path) -> Option<PathBuf> {
    live.ends_with("_data").then(|| live.with_file_name(EMPTY_FLAG))
}

fn set_flag(live: &Path, is_empty: bool) -> Result<(), FileError> {
    match flag_path(live) {
        Some(flag) if is_empty => disk::replace_unsynced(&flag, &[]).on_file("write", &flag),
        Some(flag) if flag.exists() => disk::remove(&flag).on_file("remove", &flag),
        _ => Ok(()),
    }
}

/// The entries of this host. In all methods, `live` is the directory that containers mount.
pub struct LastSeen {
    dir: PathBuf,
}

impl LastSeen {
    pub fn new(state_dir: &Path) -> LastSeen {
        let dir = state_dir.join("volumes-seen");
        LastSeen { dir }
    }

    /// Compares the directory with the volume's entry.
    pub(crate) fn compare(&self, volume: &str, live: &Path) -> Comparison {
        let compare = || -> anyhow::Result<Comparison> {
            let Some(old) = self.read(volume)? else {
                return Ok(Comparison {
                    was_empty: flag_path(live).is_some_and(|flag| flag.exists()) && live.is_dir(),
                    ..Comparison::default()
                });
            };
            let comparison = Entry::observe(live)?.map(|new| Comparison {
                was_empty: !old.has_data && (!old.is_redirected || old.is_same_dir(&new)),
                is_other_dir: !old.dir.may_be(new.dir),
                is_former_dir: old.has_left(&new),
            });
            Ok(comparison.unwrap_or_default())
        };
        compare().unwrap_or_else(|error| {
            tracing::warn!(
                volume,
                error = format!("{error:#}"),
                "cannot tell whether a volume's directory has changed"
            );
            Comparison::default()
        })
    }

    /// Stores the directory's state, unless a former or empty directory has replaced one that may have had data.
    ///
    /// # Errors
    /// Fails if the directory cannot be read, or if the entry cannot be written.
    pub fn update(&self, volume: &str, live: &Path) -> anyhow::Result<()> {
        self.store(volume, live, |old, new| {
            !old.has_left(new) && (new.has_data || old.is_plain_and_empty() || old.is_same_dir(new))
        })
    }

    /// Stores the state of a directory that is known to be the right one. Only logs a failure, because a full
    /// state directory must not block a task.
    pub(crate) fn replace(&self, volume: &str, live: &Path) {
        if let Err(error) = self.store(volume, live, |_, _| true) {
            tracing::warn!(
                volume,
                error = format!("{error:#}"),
                "cannot store the state of a volume's directory"
            );
        }
    }

    fn store(
        &self,
        volume: &str,
        live: &Path,
        may_replace: fn(&Entry, &Entry) -> bool,
    ) -> anyhow::Result<()> {
        let _writing = WRITE_LOCK.lock();
        let Some(mut new) = Entry::observe(live)? else {
            return Ok(());
        };
        if let Some(old) = self.read(volume)? {
            new = old.followed_by(new);
            if old == new || !may_replace(&old, &new) {
                return Ok(());
            }
        }
        let flagged = set_flag(live, new.is_plain_and_empty());
        let path = self.path(volume);
        disk::create_dir_all(&self.dir).on_file("create", &self.dir)?;
        let written = disk::replace(&path, json!(new).to_string().as_bytes());
        if written.is_err() {
            // The old entry may say that the volume is empty. A removal works on a full disk too.
            disk::remove(&path).on_file("remove", &path)?;
        }
        Ok(written.on_file("write", &path).and(flagged)?)
    }

    /// Removes the entries of the volumes that are neither `assigned` nor in Docker's data root.
    pub(crate) fn prune<'a>(
        &self,
        data_root: &Path,
        assigned: impl Iterator<Item = &'a String>,
    ) -> Result<(), FileError> {
        let _writing = WRITE_LOCK.lock();
        let list = |dir: &Path| {
            if_found(disk::list(dir))
                .on_file("list", dir)
                .map(Option::unwrap_or_default)
        };
        let mut unused = BTreeSet::from_iter(list(&self.dir)?);
        for name in assigned {
            unused.remove(&self.path(name));
        }
        if !unused.is_empty() {
            for dir in list(&data_root.join("volumes"))? {
                unused.remove(&self.path(&dir.file_name().unwrap_or_default().to_string_lossy()));
            }
        }
        unused
            .iter()
            .try_for_each(|path| disk::remove(path).on_file("remove", path))
    }

    /// Returns `None` if the entry is missing or damaged.
    fn read(&self, volume: &str) -> Result<Option<Entry>, FileError> {
        let path = self.path(volume);
        let bytes = if_found(disk::read(&path)).on_file("read", &path)?;
        Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
    }

    fn path(&self, volume: &str) -> PathBuf {
        self.dir.join(hex::encode(&digest(volume)[..16]))
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn empty_volume() -> (TempDir, LastSeen, PathBuf) {
        let root = tempfile::tempdir().unwrap();
        let (seen, live) = (LastSeen::new(root.path()), root.path().join("volumes/db/_data"));
        fs::create_dir_all(&live).unwrap();
        assert!(!seen.compare("db", &live).was_empty);
        seen.update("db", &live).unwrap();
        (root, seen, live)
    }

    fn swap_for_empty_dir(dir: &Path) {
        fs::rename(dir, dir.with_extension("old")).unwrap();
        fs::create_dir(dir).unwrap();
    }

    #[test]
    fn an_empty_directory_may_replace_only_an_empty_one() {
        for has_data in [false, true] {
            let (_root, seen, live) = empty_volume();
            if has_data {
                fs::write(live.join("file"), "").unwrap();
            }
            seen.update("db", &live).unwrap();
            swap_for_empty_dir(&live);
            assert_eq!(seen.compare("db", &live).was_empty, !has_data);
            seen.update("db", &live).unwrap();
            assert_eq!(seen.compare("db", &live).was_empty, !has_data);
            seen.replace("db", &live);
            assert!(seen.compare("db", &live).was_empty);
        }
    }

    #[test]
    fn a_task_may_empty_its_volume() {
        let (_root, seen, live) = empty_volume();
        fs::write(live.join("socket"), "").unwrap();
        seen.update("db", &live).unwrap();
        fs::remove_file(live.join("socket")).unwrap();
        seen.update("db", &live).unwrap();
        assert!(seen.compare("db", &live).was_empty);
    }

    #[test]
    fn a_volume_with_only_a_socket_is_empty() {
        let (_root, seen, live) = empty_volume();
        let _server = std::os::unix::net::UnixListener::bind(live.join("socket")).unwrap();
        seen.update("db", &live).unwrap();
        swap_for_empty_dir(&live);
        assert!(seen.compare("db", &live).was_empty);
    }

    #[test]
    fn a_new_host_tells_an_empty_volume_from_an_unfinished_copy() {
        let (root, seen, live) = empty_volume();
        let new_host = LastSeen::new(&root.path().join("new"));
        assert!(new_host.compare("db", &live).was_empty);
        fs::write(live.join("file"), "").unwrap();
        seen.update("db", &live).unwrap();
        swap_for_empty_dir(&live);
        assert!(!new_host.compare("db", &live).was_empty);
    }

    #[test]
    fn a_link_must_lead_to_the_same_directory() {
        let (root, seen, live) = empty_volume();
        let disk = root.path().join("disk");
        fs::rename(&live, &disk).unwrap();
        std::os::unix::fs::symlink(&disk, &live).unwrap();
        seen.update("db", &live).unwrap();
        assert!(seen.compare("db", &live).was_empty);
        swap_for_empty_dir(&disk);
        seen.update("db", &live).unwrap();
        assert!(!seen.compare("db", &live).was_empty);
    }

    fn volume_with_data() -> (TempDir, LastSeen, PathBuf) {
        let (root, seen, live) = empty_volume();
        fs::write(live.join("file"), "").unwrap();
        seen.replace("db", &live);
        (root, seen, live)
    }

    #[test]
    fn a_plain_directory_may_replace_a_link_only_if_it_is_its_target() {
        let (root, seen, live) = volume_with_data();
        let disk = root.path().join("disk");
        fs::rename(&live, &disk).unwrap();
        std::os::unix::fs::symlink(&disk, &live).unwrap();
        seen.replace("db", &live);
        fs::remove_file(&live).unwrap();
        fs::create_dir(&live).unwrap();
        fs::write(live.join("file"), "").unwrap();
        seen.update("db", &live).unwrap();
        assert!(seen.compare("db", &live).is_former_dir);

        fs::remove_dir_all(&live).unwrap();
        fs::rename(&disk, &live).unwrap();
        assert_eq!(seen.compare("db", &live), Comparison::default());
    }

    #[test]
    fn a_copy_may_replace_a_directory_but_that_may_not_return() {
        let (_root, seen, live) = volume_with_data();
        swap_for_empty_dir(&live);
        fs::write(live.join("file"), "").unwrap();
        assert!(!seen.compare("db", &live).is_former_dir);
        seen.replace("db", &live);

        fs::remove_dir_all(&live).unwrap();
        fs::rename(live.with_extension("old"), &live).unwrap();
        let has_birth_time = live.metadata().unwrap().created().is_ok();
        assert_eq!(seen.compare("db", &live).is_former_dir, has_birth_time);
        seen.replace("db", &live);
        assert_eq!(seen.compare("db", &live), Comparison::default());
    }

    #[test]
    fn birth_times_tell_directories_with_one_inode_number_apart() {
        let dir = |born: Option<u64>| DirId {
            inode: 128,
            born: born.map(Duration::from_secs),
        };
        let same = [Some(1), Some(2), None].map(|born| dir(Some(1)).may_be(dir(born)));
        assert_eq!(same, [true, false, true]);
    }

    #[test]
    fn a_failed_write_leaves_no_stale_entry() {
        let (_root, seen, live) = empty_volume();
        fs::create_dir(disk::temp_path(&seen.path("db"))).unwrap();
        fs::write(live.join("file"), "").unwrap();
        seen.update("db", &live).unwrap_err();
        assert!(!seen.compare("db", &live).was_empty);
    }

    #[test]
    fn only_the_entries_of_removed_volumes_are_pruned() {
        let (root, seen, live) = empty_volume();
        let names = ["db", "assigned", "removed"];
        names.iter().for_each(|name| seen.update(name, &live).unwrap());
        seen.prune(root.path(), ["assigned".to_string()].iter()).unwrap();
        assert_eq!(
            names.map(|name| seen.read(name).unwrap().is_some()),
            [true, true, false]
        );
    }

    /// A file that does not parse counts as missing, so a new field needs a default.
    #[test]
    fn an_entry_of_the_baseline_is_read() {
        let text = r#"{"has_data":true,"inode":4,"is_redirected":false}"#;
        assert!(serde_json::from_str::<Entry>(text).unwrap().has_data);
    }
}
