//! Reads and writes markers. A marker is a file beside a volume's data that records the volume's id and
//! generation. Every function here blocks.
//!
//! The marker of a Docker volume is beside `_data`, so Docker removes both together. A *labelled directory*
//! is a host directory that a service label declares as a volume. Its marker is in its parent directory.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::libc::{O_NOFOLLOW, O_NONBLOCK};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;
use skep_common::{FileContext, FileError, chain, disk, if_found};
use skep_model::VolumeMarker;
use skep_orchestrator::trusted_roots::digest;
use skep_orchestrator::volume_data::bind_mounts::is_dir;

/// The name of a directory in Docker's data root. It lists the host directories that have a marker, and is
/// kept when the node leaves its swarm.
const DIR_INDEX: &str = "skep-bind-mounts";
const MAX_MARKER_SIZE: u64 = 16 << 10;
/// Markers are padded to a multiple of this size, so that a higher version does not change the file's length.
const SECTOR_SIZE: usize = 512;

/// Serializes writes, because writers of one marker share a temporary file.
static WRITE_LOCK: Mutex<()> = Mutex::new(());

#[derive(Serialize, Deserialize)]
struct MarkerFile {
    #[serde(flatten)]
    marker: VolumeMarker,
    /// The inode number of the data's directory. The device number is left out, because it can change at a boot.
    inode: Option<u64>,
}

/// The marker's path. `live` is the directory that containers mount.
fn path(volume: &str, live: &Path) -> PathBuf {
    match live.file_name().filter(|_| is_dir(volume)) {
        Some(name) => live.with_file_name(format!(".{}.skep-volume", name.display())),
        None => live.with_file_name("skep-volume.json"),
    }
}

/// Reads the marker. Returns `None` if it is missing, is damaged, or belongs to another volume name.
pub fn read(volume: &str, live: &Path) -> Result<Option<VolumeMarker>, FileError> {
    Ok(read_file(volume, live)?.map(|file| file.marker))
}

/// Whether the marker was written for another directory than the one that is now at `live`.
pub fn is_for_other_dir(volume: &str, live: &Path) -> Result<bool, FileError> {
    let Some(file) = read_file(volume, live)? else {
        return Ok(false);
    };
    Ok(file.inode != inode(live)?)
}

fn inode(live: &Path) -> Result<Option<u64>, FileError> {
    let metadata = if_found(fs::metadata(live)).on_file("inspect", live)?;
    Ok(metadata.map(|metadata| metadata.ino()))
}

fn read_file(volume: &str, live: &Path) -> Result<Option<MarkerFile>, FileError> {
    let path = path(volume, live);
    // The parent of a labelled directory may belong to a user, who could put a FIFO there.
    let opened = File::options()
        .read(true)
        .custom_flags(O_NOFOLLOW | O_NONBLOCK)
        .open(&path);
    let Some(file) = if_found(opened).on_file("open", &path)? else {
        return Ok(None);
    };
    let mut bytes = Vec::new();
    file.take(MAX_MARKER_SIZE)
        .read_to_end(&mut bytes)
        .on_file("read", &path)?;
    let file = serde_json::from_slice::<MarkerFile>(&bytes).ok();
    Ok(file.filter(|file| file.marker.name == volume))
}

/// Writes the marker, and syncs it to disk. Keeps a higher version of the same generation, because the
/// managers may know that version already.
///
/// On a full disk, a new version overwrites the file in place, so that backups and replication go on.
pub fn write(marker: &VolumeMarker, live: &Path) -> Result<(), FileError> {
    let _writing = WRITE_LOCK.lock();
    let path = path(&marker.name, live);
    let stored = read(&marker.name, live)?.filter(|stored| stored.satisfies(marker));
    let mut content = json!(MarkerFile {
        marker: VolumeMarker {
            version: stored.map_or(marker.version, |stored| stored.version),
            ..marker.clone()
        },
        inode: inode(live)?,
    })
    .to_string()
    .into_bytes();
    content.resize(content.len().next_multiple_of(SECTOR_SIZE), b' ');
    let is_full =
        |error: &io::Error| matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
    let written = match disk::replace(&path, &content) {
        Err(error) if is_full(&error) => overwrite(&path, &content).unwrap_or(Err(error)),
        written => written,
    };
    written.on_file("write", &path)
}

/// Overwrites a file of one sector, which a disk writes atomically. Returns `None` if `path` is no such file.
fn overwrite(path: &Path, content: &[u8]) -> Option<io::Result<()>> {
    let mut options = File::options();
    let file = options
        .write(true)
        .custom_flags(O_NOFOLLOW | O_NONBLOCK)
        .open(path)
        .ok()?;
    let metadata = file.metadata().ok()?;
    // A user who owns the directory could link another file there.
    let is_marker = metadata.is_file() && metadata.nlink() == 1 && metadata.len() == SECTOR_SIZE as u64;
    (is_marker && content.len() == SECTOR_SIZE)
        .then(|| file.write_all_at(content, 0).and_then(|()| file.sync_data()))
}

pub fn remove(volume: &str, live: &Path) -> Result<(), FileError> {
    let path = path(volume, live);
    disk::remove(&path).on_file("remove", &path)
}

/// Registers a labelled directory, so that [`list_all`] finds its marker.
pub fn index_dir(data_root: &Path, dir: &str) -> Result<(), FileError> {
    let _writing = WRITE_LOCK.lock();
    let hash = hex::encode(&digest(dir)[..16]);
    let entry = data_root.join(DIR_INDEX).join(hash);
    let written = disk::create_dir_all(&data_root.join(DIR_INDEX));
    written
        .and_then(|()| disk::replace(&entry, dir.as_bytes()))
        .on_file("write", &entry)
}

/// Returns the markers of all volumes and labelled directories on this host whose data exists. Unreadable
/// markers are skipped.
pub fn list_all(data_root: &Path) -> Result<Vec<VolumeMarker>, FileError> {
    let list = |dir: PathBuf| {
        Ok(if_found(disk::list(&dir))
            .on_file("list", &dir)?
            .unwrap_or_default())
    };
    let mut volumes = Vec::new();
    for dir in list(data_root.join("volumes"))? {
        let name = String::from_utf8_lossy(dir.file_name().unwrap_or_default().as_bytes());
        volumes.push((name.into_owned(), dir.join("_data")));
    }
    for entry in list(data_root.join(DIR_INDEX))? {
        let dir = if_found(fs::read_to_string(&entry)).on_file("read", &entry)?;
        volumes.extend(dir.map(|dir| (dir.clone(), PathBuf::from(dir))));
    }
    volumes.sort();
    let readable = volumes.iter().filter_map(|(name, live)| {
        let log = |error: &FileError| tracing::debug!(volume = name, error = %chain(error), "cannot read a volume's marker");
        // Read the marker before accessing the data directory, because the directory of an external volume
        // may hang on a dead NFS server.
        read(name, live).inspect_err(log).ok()?.filter(|_| live.is_dir())
    });
    Ok(readable.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marked(name: &str, live: &Path) -> VolumeMarker {
        let marker = VolumeMarker {
            id: "id".into(),
            name: name.to_string(),
            generation: 7,
            ..VolumeMarker::default()
        };
        fs::create_dir_all(live).unwrap();
        write(&marker, live).unwrap();
        marker
    }

    #[test]
    fn markers_are_found_outside_of_the_data() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("docker");
        let data_dir = dir.path().join("srv/db");
        let name = data_dir.to_str().unwrap();
        let markers = [
            marked(name, &data_dir),
            marked("db", &root.join("volumes/db/_data")),
        ];
        index_dir(&root, name).unwrap();
        fs::write(root.join("volumes/metadata.db"), "").unwrap();
        assert_eq!(list_all(&root).unwrap(), markers);
        assert_eq!(fs::read_dir(&data_dir).unwrap().count(), 0);

        fs::remove_dir(&data_dir).unwrap();
        remove("db", &root.join("volumes/db/_data")).unwrap();
        assert_eq!(list_all(&root).unwrap(), []);
    }

    #[test]
    fn the_version_of_a_generation_never_falls() {
        let dir = tempfile::tempdir().unwrap();
        let live = dir.path().join("_data");
        let first = marked("db", &live);
        let second = first.advanced(&first).unwrap();
        write(&second, &live).unwrap();
        write(&first, &live).unwrap();
        assert_eq!(read("db", &live).unwrap(), Some(second));
    }

    #[test]
    fn a_marker_knows_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        let live = dir.path().join("_data");
        let marker = marked("db", &live);
        assert!(!is_for_other_dir("db", &live).unwrap());
        fs::rename(&live, dir.path().join("disk")).unwrap();
        fs::create_dir(&live).unwrap();
        assert!(is_for_other_dir("db", &live).unwrap());
        write(&marker, &live).unwrap();
        assert!(!is_for_other_dir("db", &live).unwrap());
    }

    #[test]
    fn only_a_marker_is_overwritten_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let live = dir.path().join("_data");
        let (path, content) = (path("db", &live), [b' '; SECTOR_SIZE]);
        assert!(overwrite(&path, &content).is_none());
        marked("db", &live);
        overwrite(&path, &content).unwrap().unwrap();
        assert_eq!(fs::read(&path).unwrap(), content);
        fs::hard_link(&path, dir.path().join("other")).unwrap();
        assert!(overwrite(&path, &content).is_none());
    }

    #[test]
    fn a_copied_or_damaged_marker_does_not_count() {
        let dir = tempfile::tempdir().unwrap();
        let live = dir.path().join("_data");
        marked("db", &live);
        assert_eq!(read("db-copy", &live).unwrap(), None);
        fs::write(path("db", &live), "{").unwrap();
        assert_eq!(read("db", &live).unwrap(), None);
    }
}
