//! Applies the sender's changes to the target's directory, and syncs them to disk.

use std::collections::BTreeSet;
use std::fs::File;

use rustix::fs::{self, AtFlags, FallocateFlags, OFlags};
use rustix::io::Errno;

use crate::core::blocks::SPAN_SIZE;
use crate::core::path;
use crate::core::wire::{Body, Extent};
use crate::error::Error;
use crate::io::attributes;
use crate::io::connection::CancelCheck;
use crate::io::disk_usage::disk_space_of;
use crate::io::root_dir::{Handle, RootDir, create_file};

/// Up to this many changed files are synced individually. `syncfs` also waits for the data of all other
/// programs, which can be slow.
const MAX_SINGLE_SYNCS: usize = 128;
/// How many bytes are written between two checks of the free space. A new file name counts as one disk block.
const SPACE_CHECK_BYTES: u64 = 4 << 20;
const BYTES_PER_NAME: u64 = 4096;

pub struct Target<'a> {
    dir: &'a RootDir,
    check_cancelled: CancelCheck<'a>,
    keep_free: u64,
    /// The bytes that may be written before the next check of the free space.
    allowance: u64,
    /// The file that was written last.
    open: Option<(Vec<u8>, File)>,
    /// The paths that have changed since the last sync. `None` means all paths, including any that an earlier
    /// session left unsynced.
    unsynced: Option<BTreeSet<Vec<u8>>>,
}

impl<'a> Target<'a> {
    pub fn new(dir: &'a RootDir, check_cancelled: CancelCheck<'a>, keep_free: u64) -> Self {
        Self {
            dir,
            check_cancelled,
            keep_free,
            allowance: 0,
            open: None,
            unsynced: None,
        }
    }

    /// Declares that everything in the directory is already on disk.
    pub fn assume_synced(self) -> Self {
        let unsynced = Some(BTreeSet::new());
        Self { unsynced, ..self }
    }

    /// Applies one change to a valid path.
    pub fn apply(&mut self, path: &[u8], change: Body) -> Result<(), Error> {
        self.mark_unsynced(path);
        match change {
            Body::Create(kind) => {
                self.reserve(path, BYTES_PER_NAME)?;
                self.change_name("create", path, |parent, name| create_file(parent, name, &kind))
            }
            Body::Link(existing) => {
                self.reserve(path, BYTES_PER_NAME)?;
                let (old_parent, old_name) = path::split(&existing);
                let dir = self.dir;
                self.change_name("link", path, |parent, name| {
                    fs::linkat(dir.resolve(old_parent)?, old_name, parent, name, AtFlags::empty())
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
                    result => result.map_err(|errno| self.error("punch a hole in", path, errno)),
                }
            }
            Body::Attributes(desired) => {
                let handle = self.dir.resolve(path).map_err(self.dir.error("open", path))?;
                // `ENOSPC` here does not mean a full disk. ext4 also returns it if a file's extended
                // attributes do not fit into one block.
                attributes::write(&handle, &desired)
                    .map_err(|(action, errno)| self.dir.error(action, path)(errno))
            }
            _ => Err(Error::Protocol("it is not a change of a file")),
        }
    }

    /// Returns when all changes are on disk.
    pub fn sync(&mut self) -> Result<(), Error> {
        self.open = None;
        let mut needs_all = self.unsynced.is_none();
        for path in self.unsynced.replace(BTreeSet::new()).unwrap_or_default() {
            match self
                .dir
                .resolve(&path)
                .and_then(|handle| fs::fsync(handle.open(OFlags::RDONLY)?))
            {
                // These errors mean that the file was removed. Its directory is also in `unsynced`, so the
                // removal is still synced.
                Ok(()) | Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {}
                // Symbolic links and special files cannot be synced individually.
                Err(Errno::INVAL) => needs_all = true,
                Err(errno) => return Err(self.error("sync", &path, errno)),
            }
        }
        if needs_all {
            fs::syncfs(self.dir.root()).map_err(|errno| self.error("sync", b"", errno))?;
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
        self.mark_unsynced(parent);
        let changed = self.dir.resolve(parent).and_then(|parent| change(&parent, name));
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
        let zeros = vec![0; extent.length.min(SPAN_SIZE) as usize];
        for done in (0..extent.length).step_by(SPAN_SIZE as usize) {
            (self.check_cancelled)()?;
            let length = (extent.length - done).min(SPAN_SIZE) as usize;
            self.write(path, extent.offset.saturating_add(done), &zeros[..length])?;
        }
        Ok(())
    }

    fn file(&mut self, path: &[u8]) -> Result<&File, Errno> {
        let open = match self.open.take() {
            Some(open) if open.0 == path => open,
            _ => (path.to_vec(), self.dir.resolve(path)?.open(OFlags::WRONLY)?),
        };
        Ok(&self.open.insert(open).1)
    }

    fn mark_unsynced(&mut self, path: &[u8]) {
        if let Some(paths) = &mut self.unsynced {
            paths.insert(path.to_vec());
        }
        self.unsynced.take_if(|paths| paths.len() > MAX_SINGLE_SYNCS);
    }

    /// Fails if writing `bytes` could reduce the free space below `keep_free`.
    fn reserve(&mut self, path: &[u8], bytes: u64) -> Result<(), Error> {
        if self.allowance < bytes {
            self.allowance = disk_space_of(self.dir)?
                .available(self.keep_free)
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
            Errno::NOSPC | Errno::DQUOT => Error::DiskFull {
                path: path::display(path),
            },
            _ => self.dir.error(action, path)(errno),
        }
    }
}
