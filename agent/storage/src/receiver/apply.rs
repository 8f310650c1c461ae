//! Applies the sender's changes to the target's directory, and syncs them to disk.

use std::collections::BTreeSet;
use std::fs::File;

use rustix::fs::{self, AtFlags, FallocateFlags, OFlags};
use rustix::io::Errno;

use crate::core::blocks::SPAN;
use crate::core::path;
use crate::core::wire::{Body, Extent};
use crate::error::Error;
use crate::io::attributes;
use crate::io::folder::{Folder, Handle, make};
use crate::io::link::GoOn;
use crate::io::size::disk_space_of;

/// Up to this many changed files are synced individually. `syncfs` also waits for the data of all other programs, which can be slow.
const MAX_SINGLE_SYNCS: usize = 128;
/// The free space is checked again after this many bytes. A new name counts as one disk block.
const SPACE_CHECK_BYTES: u64 = 4 << 20;
const BYTES_OF_NAME: u64 = 4096;

pub struct Target<'a> {
    folder: &'a Folder,
    go_on: GoOn<'a>,
    keep_free: u64,
    /// The bytes that may be written before the next check of the free space.
    allowance: u64,
    /// The file that was written last.
    open: Option<(Vec<u8>, File)>,
    /// The paths that have changed since the last sync. `None` means all paths, including any that an earlier session left unsynced.
    unsynced: Option<BTreeSet<Vec<u8>>>,
}

impl<'a> Target<'a> {
    pub fn new(folder: &'a Folder, go_on: GoOn<'a>, keep_free: u64) -> Self {
        Self {
            folder,
            go_on,
            keep_free,
            allowance: 0,
            open: None,
            unsynced: None,
        }
    }

    /// Declares that everything in the directory is already on disk.
    pub fn synced(self) -> Self {
        let unsynced = Some(BTreeSet::new());
        Self { unsynced, ..self }
    }

    /// Applies one change to a valid path.
    pub fn apply(&mut self, path: &[u8], change: Body) -> Result<(), Error> {
        self.touch(path);
        match change {
            Body::Make(kind) => {
                self.reserve(path, BYTES_OF_NAME)?;
                self.change_name("make", path, |parent, name| make(parent, name, &kind))
            }
            Body::Link(existing) => {
                self.reserve(path, BYTES_OF_NAME)?;
                let (old_parent, old_name) = path::split(&existing);
                let folder = self.folder;
                self.change_name("link", path, |parent, name| {
                    fs::linkat(folder.find(old_parent)?, old_name, parent, name, AtFlags::empty())
                })
            }
            Body::Remove(()) => self.change_name("remove", path, |parent, name| {
                match fs::unlinkat(parent, name, AtFlags::empty()) {
                    Err(Errno::ISDIR) => fs::unlinkat(parent, name, AtFlags::REMOVEDIR),
                    result => result,
                }
            }),
            Body::Resize(size) => {
                let resized = self.file(path).and_then(|file| fs::ftruncate(file, size));
                resized.map_err(|errno| self.error("resize", path, errno))
            }
            Body::Write(write) => self.write(path, write.offset, &write.data),
            Body::Zeros(extent) => self.write_zeros(path, extent),
            Body::Hole(extent) => {
                let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                match self
                    .file(path)
                    .and_then(|file| fs::fallocate(file, flags, extent.offset, extent.length))
                {
                    Err(Errno::OPNOTSUPP) => self.write_zeros(path, extent),
                    result => result.map_err(|errno| self.error("make a hole in", path, errno)),
                }
            }
            Body::Attributes(wanted) => {
                let handle = self.folder.find(path).map_err(self.folder.error("open", path))?;
                // `ENOSPC` here does not mean a full disk: ext4 has only one block for a file's extended attributes.
                attributes::write(&handle, &wanted)
                    .map_err(|(action, errno)| self.folder.error(action, path)(errno))
            }
            _ => Err(Error::Protocol("it is no change of a file")),
        }
    }

    /// Returns when all changes are on disk.
    pub fn sync(&mut self) -> Result<(), Error> {
        self.open = None;
        let mut needs_all = self.unsynced.is_none();
        for path in self.unsynced.replace(BTreeSet::new()).unwrap_or_default() {
            match self
                .folder
                .find(&path)
                .and_then(|handle| fs::fsync(handle.open(OFlags::RDONLY)?))
            {
                // The name was removed. Its directory is in the set, too.
                Ok(()) | Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {}
                // Symbolic links and special files cannot be synced individually.
                Err(Errno::INVAL) => needs_all = true,
                Err(errno) => return Err(self.error("sync", &path, errno)),
            }
        }
        if needs_all {
            fs::syncfs(self.folder.root()).map_err(|errno| self.error("sync", b"", errno))?;
        }
        Ok(())
    }

    fn change_name(
        &mut self,
        action: &'static str,
        path: &[u8],
        change: impl FnOnce(&Handle, &[u8]) -> Result<(), Errno>,
    ) -> Result<(), Error> {
        let (parent, name) = path::split(path);
        self.open = None;
        self.touch(parent);
        let changed = self.folder.find(parent).and_then(|parent| change(&parent, name));
        changed.map_err(|errno| self.error(action, path, errno))
    }

    fn write(&mut self, path: &[u8], mut offset: u64, mut data: &[u8]) -> Result<(), Error> {
        self.reserve(path, data.len() as u64)?;
        while !data.is_empty() {
            match self
                .file(path)
                .and_then(|file| rustix::io::pwrite(file, data, offset))
            {
                Ok(0) => return Err(self.error("write", path, Errno::IO)),
                Ok(count) => (offset, data) = (offset + count as u64, &data[count..]),
                Err(Errno::INTR) => {}
                Err(errno) => return Err(self.error("write", path, errno)),
            }
        }
        Ok(())
    }

    fn write_zeros(&mut self, path: &[u8], extent: Extent) -> Result<(), Error> {
        let zeros = vec![0; extent.length.min(SPAN) as usize];
        for done in (0..extent.length).step_by(SPAN as usize) {
            (self.go_on)()?;
            let length = (extent.length - done).min(SPAN) as usize;
            self.write(path, extent.offset.saturating_add(done), &zeros[..length])?;
        }
        Ok(())
    }

    fn file(&mut self, path: &[u8]) -> Result<&File, Errno> {
        let open = match self.open.take() {
            Some(open) if open.0 == path => open,
            _ => (path.to_vec(), self.folder.find(path)?.open(OFlags::WRONLY)?),
        };
        Ok(&self.open.insert(open).1)
    }

    fn touch(&mut self, path: &[u8]) {
        if let Some(paths) = &mut self.unsynced {
            paths.insert(path.to_vec());
        }
        self.unsynced.take_if(|paths| paths.len() > MAX_SINGLE_SYNCS);
    }

    /// Fails if writing `bytes` could reduce the free space below `keep_free`.
    fn reserve(&mut self, path: &[u8], bytes: u64) -> Result<(), Error> {
        if self.allowance < bytes {
            self.allowance = disk_space_of(self.folder)?
                .spare(self.keep_free)
                .min(SPACE_CHECK_BYTES);
        }
        self.allowance = self
            .allowance
            .checked_sub(bytes)
            .ok_or_else(|| self.error("write", path, Errno::NOSPC))?;
        Ok(())
    }

    fn error(&self, action: &'static str, path: &[u8], errno: Errno) -> Error {
        match errno {
            Errno::NOSPC | Errno::DQUOT => Error::Full {
                path: path::show(path),
            },
            _ => self.folder.error(action, path)(errno),
        }
    }
}
