//! The storage backend of a repository, and its implementation for a local directory.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use skep_common::{FileContext, FileError, chain, disk, if_found};
use skep_storage::Error;

/// Stores a repository's files. Names consist of components separated by `/`.
pub trait Storage: Send + Sync + 'static {
    /// The storage's location, for messages.
    fn location(&self) -> String;
    /// Lists the base name and size of each file at any depth below `dir`.
    fn list(&self, dir: &str) -> Result<Vec<(String, u64)>, Error>;
    /// Whether there is any file below `dir`. Unlike [`Storage::list`], this does not fail if the
    /// repository's directory does not exist yet.
    fn has_files(&self, dir: &str) -> Result<bool, Error> {
        Ok(!self.list(dir)?.is_empty())
    }
    /// Reads a file or a part of it. Returns `None` if the file does not exist.
    fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Vec<u8>>, Error>;
    /// Writes a file atomically. The file is durable when this returns.
    fn write(&self, name: &str, content: Vec<u8>) -> Result<(), Error>;
    /// Removes a file. A missing file is not an error.
    fn remove(&self, name: &str) -> Result<(), Error>;
    /// Whether [`Storage::remove`] is allowed.
    fn may_remove(&self) -> Result<bool, Error>;
}

/// A directory on this host, such as the mount point of an NFS export.
pub struct DirStorage(pub PathBuf);

fn backup_error(error: FileError) -> Error {
    Error::Backup(chain(&error))
}

fn list_recursive(dir: &Path, files: &mut Vec<(String, u64)>) -> Result<(), FileError> {
    for entry in if_found(fs::read_dir(dir))
        .on_file("list", dir)?
        .into_iter()
        .flatten()
    {
        let entry = entry.on_file("list", dir)?;
        match if_found(entry.metadata()).on_file("inspect", entry.path())? {
            Some(found) if found.is_dir() => list_recursive(&entry.path(), files)?,
            Some(found) => files.push((entry.file_name().to_string_lossy().into_owned(), found.len())),
            None => {}
        }
    }
    Ok(())
}

impl Storage for DirStorage {
    fn location(&self) -> String {
        self.0.display().to_string()
    }

    fn list(&self, dir: &str) -> Result<Vec<(String, u64)>, Error> {
        let mut files = Vec::new();
        list_recursive(&self.0.join(dir), &mut files).map_err(backup_error)?;
        // Check that the directory still exists. If its file system has just been unmounted, the empty list
        // would look like a repository without backups.
        fs::metadata(&self.0)
            .on_file("inspect", &self.0)
            .map_err(backup_error)?;
        Ok(files)
    }

    fn has_files(&self, dir: &str) -> Result<bool, Error> {
        let mut files = Vec::new();
        list_recursive(&self.0.join(dir), &mut files).map_err(backup_error)?;
        Ok(!files.is_empty())
    }

    fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Vec<u8>>, Error> {
        let path = self.0.join(name);
        let content = match range {
            None => fs::read(&path),
            Some(range) => File::open(&path).and_then(|file| {
                let mut content = vec![0; (range.end - range.start) as usize];
                file.read_exact_at(&mut content, range.start).map(|()| content)
            }),
        };
        if_found(content).on_file("read", &path).map_err(backup_error)
    }

    fn write(&self, name: &str, content: Vec<u8>) -> Result<(), Error> {
        // Check that the repository is still there. If the file system was unmounted, the backup must not
        // continue in the empty mount point.
        if name != "config" && !name.starts_with("keys/") {
            let config = self.0.join("config");
            fs::metadata(&config)
                .on_file("inspect", &config)
                .map_err(backup_error)?;
        }
        let path = self.0.join(name);
        let written = disk::create_dir_all(path.parent().unwrap_or(&self.0))
            .and_then(|()| disk::replace(&path, &content));
        match written {
            Err(error) if [ErrorKind::StorageFull, ErrorKind::QuotaExceeded].contains(&error.kind()) => {
                Err(Error::Backup(format!("the disk of {} is full", self.location())))
            }
            other => other.on_file("write", &path).map_err(backup_error),
        }
    }

    fn remove(&self, name: &str) -> Result<(), Error> {
        let path = self.0.join(name);
        disk::remove(&path).on_file("remove", &path).map_err(backup_error)
    }

    fn may_remove(&self) -> Result<bool, Error> {
        Ok(true)
    }
}
