//! Passes the files of a new backup to `rustic_core`. Counts each entry that the library has listed and each
//! file that it has read completely, so that an incomplete backup is never stored.

use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rustic_core::{ReadSource, ReadSourceEntry, ReadSourceOpen, RusticResult};
use skep_storage::Error;
use skep_storage::backups::source_files::SourceFile;

use super::backend::Backend;
use super::metadata::to_restic_node;

/// The files of the backup in progress.
pub struct Files {
    list: Arc<Vec<SourceFile>>,
    backend: Arc<Backend>,
    /// The files of at least this size are in the draft. They count as unread only if the library opens them again.
    drafted_size: u64,
}

impl Files {
    /// Also starts the count of what is unread.
    pub fn new(list: Vec<SourceFile>, backend: Arc<Backend>, drafted_size: Option<u64>) -> Self {
        let drafted_size = drafted_size.unwrap_or(u64::MAX);
        let is_read = |file: &&SourceFile| file.entry.kind.is_file() && file.entry.stamp.size < drafted_size;
        let unread = list.len() + list.iter().filter(is_read).count();
        backend.unread.store(unread, Ordering::SeqCst);
        let list = Arc::new(list);
        Self {
            list,
            backend,
            drafted_size,
        }
    }
}

impl ReadSource for Files {
    type Open = UnopenedFile;
    type Iter = Box<dyn Iterator<Item = RusticResult<ReadSourceEntry<UnopenedFile>>> + Send>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        let files = self.list.clone();
        let backend = self.backend.clone();
        let drafted_size = self.drafted_size;
        Box::new((0..files.len()).map_while(move |number| {
            let file = &files[number];
            backend.failure.get().is_none().then(|| {
                let node = to_restic_node(file).map_err(|error| backend.fail(error))?;
                backend.unread.fetch_sub(1, Ordering::SeqCst);
                let path = file.path.clone();
                let open = Some(UnopenedFile {
                    source: file.clone(),
                    backend: backend.clone(),
                    is_drafted: file.entry.stamp.size >= drafted_size,
                });
                Ok(ReadSourceEntry { path, node, open })
            })
        }))
    }
}

pub struct UnopenedFile {
    source: SourceFile,
    backend: Arc<Backend>,
    is_drafted: bool,
}

impl ReadSourceOpen for UnopenedFile {
    type Reader = Reader;

    fn open(self) -> RusticResult<Reader> {
        let UnopenedFile {
            source,
            backend,
            is_drafted,
        } = self;
        if is_drafted {
            backend.unread.fetch_add(1, Ordering::SeqCst);
        }
        let file = source.open().map_err(|error| backend.fail(error))?;
        let remaining = source.entry.stamp.size;
        if remaining == 0 {
            backend.unread.fetch_sub(1, Ordering::SeqCst);
        }
        let path = source.path;
        Ok(Reader {
            file,
            remaining,
            path,
            backend,
        })
    }
}

pub struct Reader {
    file: File,
    /// The bytes that have yet to be read.
    remaining: u64,
    path: PathBuf,
    backend: Arc<Backend>,
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = buffer.len().min(self.remaining.try_into().unwrap_or(usize::MAX));
        if let Err(error) = self.file.read_exact(&mut buffer[..count]) {
            self.backend.fail(Error::Backup(format!(
                "cannot read {}: {error}",
                self.path.display()
            )));
            return Err(error);
        }
        self.remaining -= count as u64;
        if count != 0 && self.remaining == 0 {
            self.backend.unread.fetch_sub(1, Ordering::SeqCst);
        }
        self.backend.activity.add(count);
        Ok(count)
    }
}
