//! Writes the files of a backup into an empty directory. The backup is not trusted: no name or link in it can
//! escape the directory.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{self, AtFlags, OFlags};
use rustix::io::Errno;

use super::backup_metadata::Activity;
use crate::core::entry::Kind;
use crate::core::path;
use crate::core::wire::Attributes;
use crate::error::Error;
use crate::io::attributes;
use crate::io::disk_usage::disk_space_of;
use crate::io::root_dir::{RootDir, create_file};

/// A block of zeros of this size, in bytes, is written as a hole.
const BLOCK_SIZE: usize = 16 << 10;
static ZEROS: [u8; BLOCK_SIZE] = [0; BLOCK_SIZE];

pub struct Sink<'a> {
    dir: RootDir,
    keep_free: u64,
    activity: &'a Activity,
}

impl<'a> Sink<'a> {
    /// Writing fails when fewer than `keep_free` bytes would stay free on the disk.
    pub fn open(location: &Path, keep_free: u64, activity: &'a Activity) -> Result<Self, Error> {
        let dir = RootDir::open(location, "node")?;
        Ok(Self {
            dir,
            keep_free,
            activity,
        })
    }

    /// Joins a name from the backup to its parent's path. Fails if the name is invalid.
    pub fn join(parent: &[u8], name: &[u8]) -> Result<Vec<u8>, Error> {
        let joined = path::join(parent, name);
        match !name.is_empty() && !name.contains(&b'/') && path::is_valid(&joined) {
            true => Ok(joined),
            false => Err(Error::Backup(format!(
                "the backup has the invalid name {}",
                path::display(&joined)
            ))),
        }
    }

    /// Creates a file of this kind. Fails if the name exists.
    pub fn create(&self, path: &[u8], kind: &Kind) -> Result<(), Error> {
        self.check_free_space(0)?;
        let (parent, name) = path::split(path);
        let created = self
            .dir
            .resolve(parent)
            .and_then(|parent| create_file(&parent, name, kind));
        created.map_err(|errno| self.error("create", path, errno))
    }

    pub fn link(&self, path: &[u8], existing: &[u8]) -> Result<(), Error> {
        let ((parent, name), (old_parent, old_name)) = (path::split(path), path::split(existing));
        let linked = self.dir.resolve(parent).and_then(|parent| {
            fs::linkat(
                self.dir.resolve(old_parent)?,
                old_name,
                parent,
                name,
                AtFlags::empty(),
            )
        });
        linked.map_err(|errno| self.error("link", path, errno))
    }

    /// Calls `produce` to write the content of a new file. The content must be exactly `size` bytes.
    pub fn write_file(
        &self,
        path: &[u8],
        size: u64,
        produce: impl FnOnce(&mut FileWriter) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let opened = self
            .dir
            .resolve(path)
            .and_then(|handle| handle.open(OFlags::WRONLY));
        let mut content = FileWriter {
            sink: self,
            path,
            file: opened.map_err(|errno| self.error("open", path, errno))?,
            length: 0,
            failure: None,
        };
        let produced = produce(&mut content);
        content.failure.map_or(produced, Err)?;
        if content.length != size {
            return Err(Error::Backup(format!(
                "the backup of {} is damaged",
                path::display(path)
            )));
        }
        fs::ftruncate(&content.file, size).map_err(|errno| self.error("resize", path, errno))
    }

    /// Sets a file's attributes. Call this for a directory after writing its contents, which would otherwise
    /// change its timestamp and inherit its ACL.
    pub fn set_attributes(&self, path: &[u8], desired: &Attributes) -> Result<(), Error> {
        self.activity.add(0);
        let handle = self.dir.resolve(path).map_err(self.dir.error("open", path))?;
        attributes::write(&handle, desired).map_err(|(action, errno)| self.dir.error(action, path)(errno))
    }

    /// Returns when everything is on disk.
    pub fn sync(&self) -> Result<(), Error> {
        fs::syncfs(self.dir.root()).map_err(|errno| self.error("sync", b"", errno))
    }

    fn check_free_space(&self, bytes: u64) -> Result<(), Error> {
        let disk_space = disk_space_of(&self.dir)?;
        // Some file systems, such as ramfs, report no size at all.
        match disk_space.total != 0 && disk_space.free < self.keep_free + bytes {
            true => Err(self.error("write", b"", Errno::NOSPC)),
            false => Ok(()),
        }
    }

    fn error(&self, action: &'static str, path: &[u8], errno: Errno) -> Error {
        match errno {
            Errno::NOSPC | Errno::DQUOT => {
                Error::Backup("the node's disk has no space for the data".to_string())
            }
            _ => self.dir.error(action, path)(errno),
        }
    }
}

/// A file that is being written.
pub struct FileWriter<'a> {
    sink: &'a Sink<'a>,
    path: &'a [u8],
    file: File,
    length: u64,
    /// The last write error. It is kept here because the producer may replace it with an error of its own.
    failure: Option<Error>,
}

impl FileWriter<'_> {
    fn append(&mut self, data: &[u8]) -> Result<(), Error> {
        self.sink.check_free_space(data.len() as u64)?;
        for block in data.chunks(BLOCK_SIZE) {
            if *block != ZEROS[..block.len()] {
                self.file.write_all_at(block, self.length).map_err(|error| {
                    self.sink.error(
                        "write",
                        self.path,
                        Errno::from_io_error(&error).unwrap_or(Errno::IO),
                    )
                })?;
            }
            self.length += block.len() as u64;
        }
        self.sink.activity.add(data.len());
        Ok(())
    }
}

impl Write for FileWriter<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        match self.append(data) {
            Ok(()) => Ok(data.len()),
            Err(error) => Err(io::Error::other(self.failure.insert(error).clone())),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
