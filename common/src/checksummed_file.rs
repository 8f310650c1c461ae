//! Reads and writes files that must survive a crash, such as the node's stored assignments. Each file is
//! replaced atomically and ends with a checksum. A damaged file is kept with the suffix `.damaged`, and
//! `skep status` lists it.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};

use crate::blocking::in_place;
use crate::disk;

/// File extension for damaged files.
const DAMAGED_EXTENSION: &str = "damaged";

/// The result of reading a file.
#[derive(Debug, PartialEq, Eq)]
pub enum Content {
    Missing,
    Intact(Vec<u8>),
    /// The file is corrupt or unreadable. Holds the reason.
    Damaged(String),
}

/// Reads a file that [`write()`] created. Any error other than a missing file counts as damage, because
/// callers handle all such errors alike.
pub fn read(path: &Path) -> Content {
    let mut bytes = match in_place(|| disk::read(path)) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => return Content::Missing,
        Err(error) => return Content::Damaged(error.to_string()),
    };
    let Some(length) = bytes.len().checked_sub(SHA256_OUTPUT_LEN) else {
        return Content::Damaged("it is too short".to_string());
    };
    let checksum = bytes.split_off(length);
    if digest(&SHA256, &bytes).as_ref() != checksum {
        return Content::Damaged("its checksum is wrong".to_string());
    }
    Content::Intact(bytes)
}

/// Replaces a file. With `durable`, the new content is on the disk when this returns, and a power cut leaves
/// either the old or the new content. Without `durable`, a power cut may damage the file.
///
/// # Errors
/// If the write fails, the old content stays.
pub fn write(path: &Path, content: &[u8], durable: bool) -> io::Result<()> {
    let bytes = [content, digest(&SHA256, content).as_ref()].concat();
    let replace = if durable {
        disk::replace
    } else {
        disk::replace_unsynced
    };
    in_place(|| replace(path, &bytes))
}

/// Renames a damaged file to keep it for analysis, and overwrites any copy that was kept earlier. Returns the
/// new path.
///
/// # Errors
/// If the rename fails, the file stays where it is.
pub fn retain_damaged(path: &Path) -> io::Result<PathBuf> {
    let retained = path.with_added_extension(DAMAGED_EXTENSION);
    disk::rename(path, &retained)?;
    Ok(retained)
}

/// Lists the retained damaged files in a directory.
pub fn list_damaged(dir: &Path) -> Vec<PathBuf> {
    let mut files = disk::list(dir).unwrap_or_default();
    files.retain(|path| {
        path.extension()
            .is_some_and(|extension| extension == DAMAGED_EXTENSION)
    });
    files.sort();
    files
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn detects_every_flipped_bit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("assignments.pb");
        assert_eq!(read(&path), Content::Missing);
        write(&path, b"what stands here", true).unwrap();
        assert_eq!(read(&path), Content::Intact(b"what stands here".to_vec()));
        let intact = fs::read(&path).unwrap();
        for bit in 0..intact.len() * 8 {
            let mut flipped = intact.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            fs::write(&path, &flipped).unwrap();
            assert!(matches!(read(&path), Content::Damaged(_)), "bit {bit}");
        }
        for length in 0..intact.len() {
            fs::write(&path, &intact[..length]).unwrap();
            assert!(matches!(read(&path), Content::Damaged(_)), "{length} bytes");
        }
    }

    #[test]
    fn a_damaged_file_is_kept_for_inspection() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("assignments.pb");
        fs::write(&path, b"nonsense").unwrap();
        let retained = retain_damaged(&path).unwrap();
        assert_eq!(read(&path), Content::Missing);
        assert_eq!(fs::read(&retained).unwrap(), b"nonsense");
        assert_eq!(list_damaged(dir.path()), [retained]);
    }

    #[test]
    fn failed_write_keeps_old_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("assignments.pb");
        write(&path, b"old", false).unwrap();
        // The new content would be written to this temporary path first.
        fs::create_dir(dir.path().join("assignments.pb.new")).unwrap();
        assert!(write(&path, b"new", false).is_err());
        assert_eq!(read(&path), Content::Intact(b"old".to_vec()));
    }
}
