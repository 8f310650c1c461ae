//! Lists and opens the files to back up. No program may change the directories meanwhile.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;

use rustix::fs::OFlags;

use super::backup_metadata::{VolumeDir, backup_path};
use crate::core::entry::Entry;
use crate::core::path;
use crate::core::wire::Attributes;
use crate::error::Error;
use crate::io::attributes;
use crate::io::content::data_ranges;
use crate::io::root_dir::RootDir;
use crate::io::scan::scan;
use crate::options::Options;

/// The max total size of holes in one backup, in bytes. The library reads and hashes holes as zeros, which
/// delays the node's other backups.
const MAX_HOLE_BYTES: u64 = 256 << 30;

/// A file of any kind that is backed up.
#[derive(Clone)]
pub struct SourceFile {
    /// The absolute path inside the backup.
    pub path: PathBuf,
    pub entry: Entry,
    dir: Arc<RootDir>,
    /// The path relative to the volume's directory.
    relative_path: Vec<u8>,
}

impl SourceFile {
    pub fn attributes(&self) -> Result<Attributes, Error> {
        let read = self
            .dir
            .resolve(&self.relative_path)
            .and_then(|handle| attributes::read(&handle, &self.entry));
        read.map_err(self.dir.error("read the attributes of", &self.relative_path))
    }

    pub fn open(&self) -> Result<File, Error> {
        let opened = self
            .dir
            .resolve(&self.relative_path)
            .and_then(|handle| handle.ensure_same(&self.entry)?.open(OFlags::RDONLY));
        opened.map_err(self.dir.error("open", &self.relative_path))
    }

    fn hole_bytes(&self) -> Result<u64, Error> {
        let size = self.entry.stamp.size;
        if size <= self.entry.bytes_on_disk {
            return Ok(0);
        }
        // Query the file system for the holes. Disk usage does not reveal them, because a compressed file also
        // uses fewer bytes than its size.
        let runs =
            data_ranges(&self.open()?, 0..size).map_err(self.dir.error("read", &self.relative_path))?;
        Ok(size - runs.iter().map(|run| run.end - run.start).sum::<u64>())
    }
}

/// Fails if the holes of all files exceed [`MAX_HOLE_BYTES`]. The error names the file with the most hole
/// bytes.
fn check_holes(files: &[SourceFile]) -> Result<(), Error> {
    let holes = files
        .iter()
        .map(SourceFile::hole_bytes)
        .collect::<Result<Vec<_>, _>>()?;
    let total = holes.iter().copied().fold(0, u64::saturating_add);
    match files.iter().zip(holes).max_by_key(|(_, bytes)| *bytes) {
        Some((file, bytes)) if total > MAX_HOLE_BYTES => Err(Error::Backup(format!(
            "sparse files have {} GiB of holes, and a backup reads at most {} GiB: shrink or remove {} ({} GiB of holes), or give its service the label skep.volume.backup=false",
            total >> 30,
            MAX_HOLE_BYTES >> 30,
            path::display(file.path.as_os_str().as_bytes()),
            bytes >> 30
        ))),
        _ => Ok(()),
    }
}

/// Lists all files of the volumes. Each directory is followed by its contents, sorted by name.
pub fn list(dirs: &[VolumeDir]) -> Result<Vec<SourceFile>, Error> {
    let mut files = Vec::new();
    for dir in dirs {
        let root = Arc::new(RootDir::open(&dir.dir, "node")?);
        let base = backup_path(&dir.volume);
        let (tree, _) = scan(&root, Options::default().memory, || Ok(()))?;
        files.extend(tree.into_iter().map(|(relative_path, entry)| SourceFile {
            path: match relative_path.is_empty() {
                true => base.clone(),
                false => base.join(OsStr::from_bytes(&relative_path)),
            },
            entry,
            dir: root.clone(),
            relative_path,
        }));
    }
    check_holes(&files)?;
    files.sort_by(|file, other| file.path.cmp(&other.path));
    match files.windows(2).find(|pair| pair[0].path == pair[1].path) {
        Some(pair) => Err(Error::Backup(format!(
            "{} is in two volumes: name only the outer directory",
            pair[0].path.display()
        ))),
        None => Ok(files),
    }
}
