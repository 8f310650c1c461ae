//! Stores the network driver's records (`network/core/records.rs`), so that the driver knows its networks and containers after a
//! restart. There are two copies of `driver.json`, one on disk and one in memory. This module handles a full disk and damaged files.
//!
//! The file in memory can be written even when the disk is full or broken. So containers can still join and leave networks, and a
//! restarted agent knows them. A reboot removes both that file and the containers. The file on disk still has the networks.

use std::fs;
use std::path::{Path, PathBuf};

use skep_plumbing::{FileContext, FileError};

use crate::core::causes::chain;
use crate::io::checked::{self, Content};
use crate::network::core::records::DriverRecords;

/// The two copies of the driver's records, one in memory and one on disk.
#[derive(Debug)]
pub struct RecordsFile {
    memory: PathBuf,
    disk: PathBuf,
    /// Whether the last write reached the file in memory, but not the disk.
    is_behind: bool,
}

impl RecordsFile {
    /// Uses `driver.json` in `run_dir` (which is in memory) and `network/driver.json` in `state_dir`.
    ///
    /// # Errors
    /// When the directory in memory cannot be made.
    pub fn open(state_dir: &Path, run_dir: &Path) -> Result<Self, FileError> {
        let memory = run_dir.join("driver.json");
        fs::create_dir_all(run_dir).on_file("make the folder of the network driver's records", &memory)?;
        Ok(Self {
            memory,
            disk: state_dir.join("network").join("driver.json"),
            is_behind: false,
        })
    }

    /// Reads the newest undamaged records, or returns empty records. A damaged file is moved aside. If networks are lost that way, the
    /// driver later reads them from the Engine.
    pub fn load(&mut self) -> DriverRecords {
        let (memory, disk) = (read(&self.memory), read(&self.disk));
        self.is_behind = memory.is_some() && memory != disk;
        memory.or(disk).unwrap_or_default()
    }

    /// Writes the records to both files. With `durable`, they are synced to disk before this returns. Only changes to networks need
    /// `durable`, because endpoints never outlive a reboot. A failed write to the disk is repeated later: see
    /// [`RecordsFile::is_behind`].
    ///
    /// # Errors
    /// When the file in memory cannot be written. Its old content then stays.
    pub fn save(&mut self, records: &DriverRecords, durable: bool) -> Result<(), FileError> {
        let operation = "write the network driver's records";
        let bytes = serde_json::to_vec(records).on_file(operation, &self.memory)?;
        checked::write(&self.memory, &bytes, false).on_file(operation, &self.memory)?;
        let folder = self.disk.parent().unwrap_or(Path::new("/"));
        let written = fs::create_dir_all(folder).and_then(|()| checked::write(&self.disk, &bytes, durable));
        if let Err(error) = &written
            && !self.is_behind
        {
            tracing::warn!(
                path = %self.disk.display(), error = %chain(error),
                "the network driver's records are in memory only"
            );
        }
        self.is_behind = written.is_err();
        Ok(())
    }

    /// Whether the file on disk is older than the one in memory, so that the records should be saved again.
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }
}

fn read(path: &Path) -> Option<DriverRecords> {
    let reason = match checked::read(path) {
        Content::Missing => return None,
        Content::Whole(bytes) => match serde_json::from_slice(&bytes) {
            Ok(records) => return Some(records),
            Err(error) => error.to_string(),
        },
        Content::Damaged(reason) => reason,
    };
    let aside = checked::put_aside(path);
    tracing::error!(path = %path.display(), reason, ?aside, "the network driver's records are damaged");
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(last_container: u32) -> DriverRecords {
        DriverRecords {
            last_container,
            ..DriverRecords::default()
        }
    }

    #[test]
    fn a_full_or_damaged_disk_costs_no_endpoint() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, memory) = (dir.path().join("disk"), dir.path().join("memory"));
        // A file at this path keeps the folder from being made.
        fs::write(&disk, "").unwrap();
        let mut file = RecordsFile::open(&disk, &memory).unwrap();
        file.save(&records(1), true).unwrap();
        assert!(file.is_behind());
        assert_eq!(RecordsFile::open(&disk, &memory).unwrap().load(), records(1));
        fs::remove_file(&disk).unwrap();
        file.save(&records(2), true).unwrap();
        assert!(!file.is_behind());
        // This simulates a reboot.
        fs::remove_dir_all(&memory).unwrap();
        assert_eq!(RecordsFile::open(&disk, &memory).unwrap().load(), records(2));
        let damage = || fs::write(disk.join("network/driver.json"), "{}").unwrap();
        damage();
        assert_eq!(file.load(), records(0));
        assert_eq!(checked::kept_aside(&disk.join("network")).len(), 1);
        // Only the file on disk is damaged. It must be marked for rewriting, because a reboot would remove the copy in memory.
        file.save(&records(3), true).unwrap();
        damage();
        assert_eq!(file.load(), records(3));
        assert!(file.is_behind());
    }
}
