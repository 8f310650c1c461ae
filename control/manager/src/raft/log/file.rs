//! Opens and creates the file of the Raft log. A new log is renamed to its final path only when it is
//! complete, so a crash never leaves a partial log.

use std::path::{Path, PathBuf};

use redb::Database;
use skep_common::{FileContext, default_if_not_found, disk};

use super::tables::LogError;

const CACHE_BYTES: usize = 16 << 20;

pub(super) fn is_missing_or_empty(path: &Path) -> Result<bool, LogError> {
    Ok(default_if_not_found(disk::size(path)).on_file("inspect", path)? == 0)
}

/// Opens an existing log, and checks every page.
pub(super) fn open(path: &Path) -> Result<Database, LogError> {
    // The previous process may have died between a rename in this directory and the directory's fsync. Sync
    // now, because this process will rely on that rename.
    disk::sync_parent_dir(path).on_file("sync the directory of", path)?;
    open_database(path)
}

/// Creates an empty database beside `path`. Call [`persist`] when the database has its tables.
pub(super) fn create(path: &Path) -> Result<Database, LogError> {
    let temp = temp_path(path);
    disk::remove(&temp).on_file("remove", &temp)?;
    open_database(&temp)
}

pub(super) fn persist(path: &Path) -> Result<(), LogError> {
    Ok(disk::rename(&temp_path(path), path).on_file("create", path)?)
}

fn temp_path(path: &Path) -> PathBuf {
    disk::temp_path(path)
}

fn open_database(path: &Path) -> Result<Database, LogError> {
    let mut builder = Database::builder();
    builder
        .set_cache_size(CACHE_BYTES)
        .set_check_integrity_on_open(true);
    let failed = |source| LogError::Open {
        path: path.to_path_buf(),
        source,
    };
    #[cfg(test)]
    if let Some(sim) = skep_sim::SimDisk::for_path(path) {
        return simulated::open(&builder, &sim, path).map_err(failed);
    }
    builder.create(path).map_err(failed)
}

/// For tests: a redb backend on the simulated disk.
#[cfg(test)]
mod simulated {
    use std::io::ErrorKind;
    use std::path::Path;
    use std::sync::Arc;

    use redb::{BackendError, Builder, Database, DatabaseError, StorageBackend};
    use skep_sim::{SimDisk, SimFile};

    pub(super) fn open(
        builder: &Builder,
        sim: &Arc<SimDisk>,
        path: &Path,
    ) -> Result<Database, DatabaseError> {
        match sim.open(path) {
            Ok(file) => builder.create_with_backend(Backend(file)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Err(DatabaseError::DatabaseAlreadyOpen),
            Err(error) => Err(DatabaseError::Storage(redb::StorageError::Io(error))),
        }
    }

    struct Backend(SimFile);

    impl std::fmt::Debug for Backend {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("a simulated file")
        }
    }

    impl StorageBackend for Backend {
        fn len(&self) -> Result<u64, BackendError> {
            Ok(self.0.size()?)
        }

        fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
            Ok(self.0.read(offset, out)?)
        }

        fn set_len(&self, len: u64) -> Result<(), BackendError> {
            Ok(self.0.set_size(len)?)
        }

        fn sync_data(&self) -> Result<(), BackendError> {
            Ok(self.0.sync()?)
        }

        fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
            Ok(self.0.write(offset, data)?)
        }
    }
}
