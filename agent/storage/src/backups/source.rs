//! Lists and opens the files to back up. No program may change the directories meanwhile.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;

use rustix::fs::OFlags;

use super::record::{VolumeDir, path_of};
use crate::core::entry::Entry;
use crate::core::path;
use crate::core::wire::Attributes;
use crate::error::Error;
use crate::io::attributes;
use crate::io::content::data_in;
use crate::io::folder::Folder;
use crate::io::scan::scan;
use crate::options::Options;

/// The max total size of holes in one backup, in bytes. The library reads and hashes holes as zeros, which delays the node's other backups.
const MAX_HOLE_BYTES: u64 = 256 << 30;

/// A file of any kind that is backed up.
#[derive(Clone)]
pub struct Item {
    /// The absolute path inside the backup.
    pub path: PathBuf,
    pub entry: Entry,
    folder: Arc<Folder>,
    /// The path relative to the volume's directory.
    inside: Vec<u8>,
}

impl Item {
    pub fn attributes(&self) -> Result<Attributes, Error> {
        let read = self
            .folder
            .find(&self.inside)
            .and_then(|handle| attributes::read(&handle, &self.entry));
        read.map_err(self.folder.error("read the attributes of", &self.inside))
    }

    pub fn open(&self) -> Result<File, Error> {
        let opened = self
            .folder
            .find(&self.inside)
            .and_then(|handle| handle.expect(&self.entry)?.open(OFlags::RDONLY));
        opened.map_err(self.folder.error("open", &self.inside))
    }

    fn hole_bytes(&self) -> Result<u64, Error> {
        let size = self.entry.stamp.size;
        if size <= self.entry.bytes_on_disk {
            return Ok(0);
        }
        // A compressed file also takes fewer bytes than its size, so only the file system can tell what is a hole.
        let runs = data_in(&self.open()?, 0..size).map_err(self.folder.error("read", &self.inside))?;
        Ok(size - runs.iter().map(|run| run.end - run.start).sum::<u64>())
    }
}

/// Fails if the holes of all files exceed [`MAX_HOLE_BYTES`]. The error names the file with the most hole bytes.
fn check_holes(items: &[Item]) -> Result<(), Error> {
    let holes = items
        .iter()
        .map(Item::hole_bytes)
        .collect::<Result<Vec<_>, _>>()?;
    let total = holes.iter().copied().fold(0, u64::saturating_add);
    match items.iter().zip(holes).max_by_key(|(_, bytes)| *bytes) {
        Some((item, bytes)) if total > MAX_HOLE_BYTES => Err(Error::Backup(format!(
            "sparse files have {} GiB of holes, and a backup reads at most {} GiB: shrink or remove {} ({} GiB of holes), or give its service the label skep.volume.backup=off",
            total >> 30,
            MAX_HOLE_BYTES >> 30,
            path::show(item.path.as_os_str().as_bytes()),
            bytes >> 30
        ))),
        _ => Ok(()),
    }
}

/// Lists all files of the volumes. Each directory is followed by its contents, sorted by name.
pub fn list(dirs: &[VolumeDir]) -> Result<Vec<Item>, Error> {
    let mut items = Vec::new();
    for dir in dirs {
        let (folder, base) = (Arc::new(Folder::open(&dir.folder, "node")?), path_of(&dir.volume));
        let (tree, _) = scan(&folder, Options::default().memory, || Ok(()))?;
        items.extend(tree.into_iter().map(|(inside, entry)| Item {
            path: match inside.is_empty() {
                true => base.clone(),
                false => base.join(OsStr::from_bytes(&inside)),
            },
            entry,
            folder: folder.clone(),
            inside,
        }));
    }
    check_holes(&items)?;
    items.sort_by(|one, other| one.path.cmp(&other.path));
    match items.windows(2).find(|pair| pair[0].path == pair[1].path) {
        Some(pair) => Err(Error::Backup(format!(
            "{} lies in two volumes: name only the outer folder",
            pair[0].path.display()
        ))),
        None => Ok(items),
    }
}
