//! Lets `rustic_core` access the repository's files through a [`Storage`]. Also records the first failure of
//! an operation, because the library ignores some errors.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};
use skep_storage::Error;
use skep_storage::backups::Activity;

use crate::storage::Storage;

/// The library's storage backend. It also holds the state that the library's threads share.
pub struct Backend {
    pub storage: Box<dyn Storage>,
    pub activity: Arc<Activity>,
    pub failure: OnceLock<Error>,
    /// The number of entries still to be listed, plus the number of files still to be read completely.
    pub unread: AtomicUsize,
    /// The pack list to use instead of the real one if the repository is damaged. See
    /// `Repository::hide_damaged_packs`.
    pub intact_packs: OnceLock<Vec<(Id, u32)>>,
    /// While this is set, no snapshot and no setting is written to the storage. See `small_files.rs`.
    pub is_drafting: AtomicBool,
    /// The snapshot that was held back.
    draft: OnceLock<(Id, Bytes)>,
}

impl Backend {
    pub fn new(storage: Box<dyn Storage>, activity: Arc<Activity>) -> Self {
        Self {
            storage,
            activity,
            failure: OnceLock::new(),
            unread: AtomicUsize::new(0),
            intact_packs: OnceLock::new(),
            is_drafting: AtomicBool::new(false),
            draft: OnceLock::new(),
        }
    }

    /// Records `error` unless an earlier failure is recorded. Returns the first failure, for the library.
    pub fn fail(&self, error: Error) -> Box<RusticError> {
        RusticError::new(ErrorKind::Backend, self.failure.get_or_init(|| error).to_string())
    }

    /// Converts a result of the library. Returns the first recorded failure, even if the library ignored it.
    pub fn check<T>(&self, result: RusticResult<T>) -> Result<T, Error> {
        if let Some(failure) = self.failure.get() {
            return Err(failure.clone());
        }
        result.map_err(|error| {
            let location = self.storage.location();
            let reason = error.display_log();
            Error::Backup(format!(
                "the repository in {location}: {}",
                reason.trim_start_matches("Error: ")
            ))
        })
    }

    /// Calls the storage, unless a failure was recorded. After a failure, nothing more is written or removed.
    fn call<T>(&self, call: impl FnOnce(&dyn Storage) -> Result<T, Error>) -> RusticResult<T> {
        if let Some(failure) = self.failure.get() {
            return Err(self.fail(failure.clone()));
        }
        let result = call(&*self.storage);
        self.activity.add(0);
        result.map_err(|error| self.fail(error))
    }

    fn read(&self, kind: FileType, id: &Id, range: Option<Range<u64>>) -> RusticResult<Bytes> {
        let name = storage_path(kind, id);
        let missing = || Error::Backup(format!("{name} is missing in {}", self.storage.location()));
        self.call(|storage| storage.read(&name, range)?.map(Bytes::from).ok_or_else(missing))
    }
}

/// The name of a repository's file in the storage.
pub fn storage_path(kind: FileType, id: &Id) -> String {
    let hex = id.to_hex();
    match kind {
        FileType::Config => "config".to_string(),
        FileType::Pack => format!("data/{}/{}", &hex[..2], hex.as_str()),
        _ => format!("{}/{}", kind.dirname(), hex.as_str()),
    }
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        self.storage.location()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        if kind == FileType::Config {
            let config = self.call(|storage| storage.read("config", None))?;
            return Ok(Vec::from_iter(
                config.map(|content| (Id::default(), content.len() as u32)),
            ));
        }
        if let (FileType::Pack, Some(packs)) = (kind, self.intact_packs.get()) {
            return Ok(packs.clone());
        }
        let files = self.call(|storage| storage.list(kind.dirname()))?.into_iter();
        // Skip empty snapshot files, which a crash of the storage can leave. The library would fail on them.
        let is_empty_snapshot = |size| kind == FileType::Snapshot && size == 0;
        Ok(files
            .filter(|(_, size)| !is_empty_snapshot(*size))
            .filter_map(|(name, size)| Some((name.parse().ok()?, size.try_into().ok()?)))
            .collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        match self.draft.get() {
            Some((draft, content)) if draft == id => Ok(content.clone()),
            _ => self.read(kind, id, None),
        }
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        _: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        self.read(
            kind,
            id,
            Some(offset.into()..u64::from(offset) + u64::from(length)),
        )
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        storage_path(kind, id)
    }
}

impl WriteBackend for Backend {
    fn write_bytes(&self, kind: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        if kind == FileType::Snapshot && self.unread.load(Ordering::SeqCst) != 0 {
            return Err(self.fail(Error::Backup("some files were not read".to_string())));
        }
        let bytes = content.slice().concat();
        drop(content);
        match (kind, self.is_drafting.load(Ordering::SeqCst)) {
            (FileType::Config, true) => Ok(()),
            (FileType::Snapshot, true) => {
                self.draft.get_or_init(|| (*id, bytes.into()));
                Ok(())
            }
            _ => self.call(|storage| storage.write(&storage_path(kind, id), bytes)),
        }
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        self.call(|storage| storage.remove(&storage_path(kind, id)))
    }
}
