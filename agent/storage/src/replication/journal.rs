//! A journal of changes to the file contents of a standby copy. Each entry is a frame of the wire format,
//! with the file's id as the path.
//!
//! Replaying a journal is idempotent, so it can be repeated after a crash. Each byte ends up with the value
//! of its last change, and bytes without a change are never touched.

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, ErrorKind, Read, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::layout::{content_path, file_error};
use crate::core::blocks::SPAN_SIZE;
use crate::core::standby_index::Id;
use crate::core::wire::{self, Body, Extent, Write};
use crate::error::Error;
use crate::io::content::data_ranges;
use crate::receiver::apply::Target;

pub struct Journal {
    path: PathBuf,
    file: BufWriter<File>,
    pub bytes: u64,
}

impl Journal {
    pub fn create(path: PathBuf) -> Result<Self, Error> {
        let file = BufWriter::new(File::create(&path).map_err(file_error("create", &path))?);
        Ok(Self { path, file, bytes: 0 })
    }

    pub fn append(&mut self, id: Id, change: Body) -> Result<(), Error> {
        let frame = wire::encode(&content_path(id), change);
        self.bytes += 4 + frame.len() as u64;
        let length = (frame.len() as u32).to_be_bytes();
        let written = self
            .file
            .write_all(&length)
            .and_then(|()| self.file.write_all(&frame));
        written.map_err(|error| file_error("write", &self.path)(error))
    }

    /// Appends the changes that restore the current contents of a range of the file.
    pub fn append_current(
        &mut self,
        id: Id,
        (file, path): (&File, &Path),
        range: Range<u64>,
    ) -> Result<(), Error> {
        let runs =
            data_ranges(file, range.clone()).map_err(|errno| file_error("read", path)(errno.into()))?;
        let mut done = range.start;
        for run in runs.into_iter().chain(std::iter::once(range.end..range.end)) {
            if done < run.start {
                let offset = done;
                let length = run.start - done;
                self.append(id, Body::Hole(Extent { offset, length }))?;
            }
            for offset in run.clone().step_by(SPAN_SIZE as usize) {
                let mut data = vec![0; (run.end - offset).min(SPAN_SIZE) as usize];
                file.read_exact_at(&mut data, offset)
                    .map_err(|error| file_error("read", path)(error))?;
                self.append(id, Body::Write(Write { offset, data }))?;
            }
            done = run.end;
        }
        Ok(())
    }

    /// Syncs the journal's contents to disk. The caller must sync the directory entry.
    pub fn finish(mut self) -> Result<(), Error> {
        let synced = self.file.flush().and_then(|()| self.file.get_ref().sync_data());
        synced.map_err(file_error("write", &self.path))
    }
}

/// Applies the journal's changes to the files for which `filter` returns true.
pub fn replay(
    path: &Path,
    target: &mut Target,
    filter: impl Fn(Id) -> Result<bool, Error>,
) -> Result<(), Error> {
    let unreadable = file_error("read", path);
    let mut reader = BufReader::new(File::open(path).map_err(&unreadable)?);
    while !reader.fill_buf().map_err(&unreadable)?.is_empty() {
        let mut length = [0; 4];
        read_exact(&mut reader, &mut length, path)?;
        let mut frame = vec![0; (u32::from_be_bytes(length) as usize).min(wire::MAX_FRAME_BYTES)];
        read_exact(&mut reader, &mut frame, path)?;
        let (name, change) = wire::decode(&frame).map_err(|_| damaged(path))?;
        let id = String::from_utf8_lossy(&name)
            .parse()
            .map_err(|_| damaged(path))?;
        if filter(id)? {
            target.apply(&name, change)?;
        }
    }
    Ok(())
}

/// Reads from a journal, and reports damage only if the journal is truncated. Other I/O errors may be
/// transient. They must not count as damage, because a damaged standby copy is reset.
fn read_exact(reader: &mut impl Read, buffer: &mut [u8], path: &Path) -> Result<(), Error> {
    reader.read_exact(buffer).map_err(|error| match error.kind() {
        ErrorKind::UnexpectedEof => damaged(path),
        _ => file_error("read", path)(error),
    })
}

fn damaged(path: &Path) -> Error {
    Error::Damaged(format!("{} is cut short or invalid", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn io_error_is_not_damage() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path();
        // Reading a directory fails with EISDIR.
        let failed = read_exact(&mut File::open(path).unwrap(), &mut [0; 4], path);
        assert!(matches!(failed, Err(Error::File { .. })), "{failed:?}");
        let truncated = read_exact(&mut std::io::empty(), &mut [0; 4], path);
        assert_eq!(truncated, Err(damaged(path)));
    }
}
