//! Collects the source's changes on the target, and commits them atomically.
//!
//! The newest state is never modified before the next state is complete. Writes to its files go to a redo
//! journal. New files are written directly, because no state refers to them yet. A commit first saves the
//! bytes that it will overwrite, then replaces the file `head`, and then applies the journal. After a crash,
//! `store/repair.rs` replays the journal, or drops it.

mod history;
pub mod repair;

use std::collections::BTreeMap;
use std::ops::Range;

use rustix::fs::{OFlags, SeekFrom, seek};
use rustix::io::Errno;

use self::history::History;
use super::journal::Journal;
use super::layout::{Head, Layout, RecoveryTimes, StandbyStatus, content_path, remove};
use crate::core::entry::{Kind, name_memory};
use crate::core::recovery_point_time::commit_time;
use crate::core::standby_index::{self, File, Id, Index};
use crate::core::wire::{Body, Commit};
use crate::error::Error;
use crate::io::connection::CancelCheck;
use crate::io::disk_usage::disk_space_of;
use crate::io::root_dir::RootDir;
use crate::options::Options;
use crate::receiver::apply::Target;

/// How many bytes are written between two checks of the free space. Each change counts as at least one disk
/// block.
const SPACE_CHECK_BYTES: u64 = 4 << 20;
const MIN_CHANGE_BYTES: u64 = 4096;

pub struct Store<'a> {
    layout: &'a Layout,
    files: &'a RootDir,
    target: Target<'a>,
    options: Options,
    head: Head,
    history: History<'a>,
    /// The index of the newest state. It is empty before the first recovery point.
    committed: Index,
    /// The index including all received changes.
    pub index: Index,
    /// The size of the files in `index`.
    bytes: u64,
    last_id: Id,
    redo: Option<Journal>,
    /// The disk space that replaying the journal may take. A run of zeros is small in the journal, but takes
    /// its full size in the file.
    replay_bytes: u64,
    /// The parts of the newest state's files that the journal changes.
    overwritten: BTreeMap<Id, Vec<Range<u64>>>,
    /// The bytes that may be written before the next check of the free space.
    allowance: u64,
    memory: u64,
}

impl<'a> Store<'a> {
    /// Opens the store. `files` is the `files/` directory of a copy that `repair::prepare_for_writing` has
    /// prepared.
    pub fn open(
        layout: &'a Layout,
        files: &'a RootDir,
        dirs: usize,
        options: Options,
        check_cancelled: CancelCheck<'a>,
    ) -> Result<Self, Error> {
        let head = layout.head()?;
        let index = layout.index(&head)?;
        let mut store = Self {
            layout,
            files,
            target: Target::new(files, check_cancelled, 0),
            options,
            history: History::new(layout),
            committed: if head.is_complete() {
                index.clone()
            } else {
                Index::default()
            },
            memory: index.memory(),
            bytes: index.bytes(),
            index,
            last_id: head.last_id,
            head,
            redo: None,
            replay_bytes: 0,
            overwritten: BTreeMap::new(),
            allowance: 0,
        };
        for root in (0..dirs).map(|dir| standby_index::name(dir, b"")) {
            if !store.index.names.contains_key(&root) {
                store.create_file(root, Kind::new(Kind::DIRECTORY))?;
            }
        }
        Ok(store)
    }

    pub fn status(&self) -> StandbyStatus {
        self.head.status
    }

    /// Applies one change to a valid path in the directory with this number.
    pub fn change(&mut self, dir: usize, path: &[u8], change: Body) -> Result<(), Error> {
        let name = standby_index::name(dir, path);
        match change {
            Body::Create(kind) => self.create_file(name, kind),
            Body::Link(existing) => {
                self.account_memory(name_memory(&name))?;
                match self.index.find(&standby_index::name(dir, &existing))? {
                    (_, file) if file.kind.is_directory() => Err(Error::Protocol("it links to a directory")),
                    (id, _) => self.index.add_name(name, id),
                }
            }
            Body::Remove(()) => self.index.remove_name(&name),
            Body::Attributes(attributes) => {
                let (_, file) = self.index.find(&name)?;
                let before = file.memory();
                // Clone the attributes to drop the spare capacity that decoding has allocated. That capacity
                // can be large, and the memory estimate would miss it.
                file.attributes = Some(attributes.clone());
                let added = file.memory().saturating_sub(before);
                self.account_memory(added)
            }
            Body::Checksum(checksum) => {
                self.index.find(&name)?.1.checksum = checksum;
                Ok(())
            }
            _ => self.change_contents(&name, change),
        }
    }

    fn create_file(&mut self, name: Vec<u8>, kind: Kind) -> Result<(), Error> {
        let file = File {
            kind,
            ..File::default()
        };
        self.account_memory(name_memory(&name) + file.memory())?;
        self.last_id += 1;
        if file.kind.is_file() {
            self.reserve(MIN_CHANGE_BYTES)?;
            self.target
                .apply(&content_path(self.last_id), Body::Create(Kind::new(Kind::FILE)))?;
        }
        self.index.files.insert(self.last_id, file);
        self.index.add_name(name, self.last_id)
    }

    fn change_contents(&mut self, name: &[u8], change: Body) -> Result<(), Error> {
        let (id, file) = self.index.find(name)?;
        let (range, bytes) = match &change {
            _ if !file.kind.is_file() => return Err(Error::Protocol("its file has no contents")),
            Body::Resize(size) if i64::try_from(*size).is_ok() => {
                let old = std::mem::replace(&mut file.size, *size);
                self.bytes = self.bytes.saturating_sub(old).saturating_add(*size);
                (old.min(*size)..old, 0)
            }
            Body::Write(write) => (
                checked_range(file, write.offset, write.data.len() as u64)?,
                write.data.len() as u64,
            ),
            Body::Zeros(extent) => (checked_range(file, extent.offset, extent.length)?, extent.length),
            Body::Hole(extent) => (checked_range(file, extent.offset, extent.length)?, 0),
            _ => return Err(Error::Protocol("it is not a change of a file")),
        };
        self.reserve(bytes.max(MIN_CHANGE_BYTES))?;
        if !self.committed.files.contains_key(&id) {
            self.head.status.bytes += if self.head.is_complete() { 0 } else { bytes };
            return self.target.apply(&content_path(id), change);
        }
        if let Body::Resize(size) = change {
            self.check_size(id, size)?;
        }
        self.account_memory(size_of::<Range<u64>>() as u64)?;
        self.overwritten.entry(id).or_default().push(range);
        let redo = match &mut self.redo {
            Some(redo) => redo,
            None => self.redo.insert(Journal::create(
                self.layout.numbered("redo", self.head.number + 1),
            )?),
        };
        redo.append(id, change)?;
        self.replay_bytes = self.replay_bytes.saturating_add(bytes.max(MIN_CHANGE_BYTES));
        // Data that is appended to a file also goes through the journal, so a growing volume needs a larger
        // journal. The limit therefore uses the larger of the committed size and the new size of the data.
        let size = self.bytes.max(self.head.status.bytes);
        match redo.bytes > size.saturating_mul(2).saturating_add(self.options.max_backlog) {
            true => Err(Error::Backlog),
            false => Ok(()),
        }
    }

    /// Fails if the file system cannot store a file of this size. This must be checked before the commit,
    /// because a committed journal with such a size would fail at every replay.
    fn check_size(&self, id: Id, size: u64) -> Result<(), Error> {
        let path = content_path(id);
        let file = self
            .files
            .resolve(&path)
            .and_then(|handle| handle.open(OFlags::RDONLY));
        // lseek(2) has the same limit as ftruncate(2), and changes nothing.
        let result = match file.and_then(|file| seek(file, SeekFrom::Start(size))) {
            Err(Errno::INVAL) => Err(Errno::FBIG),
            other => other.map(drop),
        };
        result.map_err(self.files.error("resize", &path))
    }

    /// Frees the space of new files that no longer have a name.
    pub fn end_pass(&mut self) -> Result<(), Error> {
        for (id, file) in self.index.remove_unlinked() {
            self.overwritten.remove(&id);
            if file.kind.is_file() && !self.committed.files.contains_key(&id) {
                self.target.apply(&content_path(id), Body::Remove(()))?;
            }
        }
        self.bytes = self.index.bytes();
        let ranges: usize = self.overwritten.values().map(Vec::len).sum();
        self.memory = self.index.memory() + (ranges * size_of::<Range<u64>>()) as u64;
        Ok(())
    }

    /// Commits all changes. Returns when they are on disk.
    pub fn commit(&mut self, mut commit: Commit) -> Result<(), Error> {
        if commit.at <= 0 {
            return Err(Error::Protocol("its time is out of range"));
        }
        if let Some(previous) = self.head.status.times {
            commit.at = commit_time(commit.at, previous.newest_at, history::now_ns());
            if commit.at < previous.newest_at {
                tracing::warn!("a standby copy has timestamps in the future; correcting them");
                self.history.clamp_times(&mut self.head, commit.at)?;
            }
        }
        self.end_pass()?;
        let has_changed = !self.head.is_complete() || self.redo.is_some() || self.index != self.committed;
        let mut head = match has_changed {
            true => self.prepare(&commit)?,
            false => self.head,
        };
        if let Some(times) = &mut head.status.times {
            times.newest_at = commit.at;
        }
        // The metadata is written first, so that it is never older than the data.
        if !commit.metadata.is_empty() {
            self.layout.write_commit(&commit)?;
        }
        self.layout.write_head(&head)?;
        self.head = head;
        if has_changed {
            repair::redo(self.layout, &head, &self.index, &mut self.target)?;
            remove(&self.layout.numbered("index", head.number - 1))?;
            if head.oldest == head.number {
                self.remove_deleted_files()?;
            }
            self.committed = self.index.clone();
        }
        self.history.expire(&mut self.head, self.files, self.options)
    }

    /// Writes everything that the next state needs, and returns the head that commits it.
    fn prepare(&mut self, commit: &Commit) -> Result<Head, Error> {
        let overwritten = std::mem::take(&mut self.overwritten);
        let undo_bytes = self.history.undo_bytes(&self.committed, &overwritten)?;
        let undo_fits = self.reserve_commit(undo_bytes)?;
        self.target.sync()?;
        self.redo.take().map(Journal::finish).transpose()?;
        let mut head = Head {
            number: self.head.number + 1,
            last_id: self.last_id,
            ..self.head
        };
        let oldest_at = match self.head.status.times {
            Some(times) if undo_fits => {
                head.status.history_bytes += self.history.add(
                    self.head.number,
                    times.changed_at,
                    &self.committed,
                    &self.index,
                    overwritten,
                )?;
                times.oldest_at
            }
            _ => {
                head.oldest = head.number;
                commit.at
            }
        };
        head.status.times = Some(RecoveryTimes {
            newest_at: commit.at,
            changed_at: commit.at,
            oldest_at,
        });
        head.status.pause_ms = commit.pause_ms;
        head.status.bytes = self.index.bytes();
        self.layout.write_index(head.number, &self.index)?;
        Ok(head)
    }

    /// Reserves disk space for a commit: for replaying the redo journal, and for the undo journal that the
    /// history needs. If the undo journal does not fit, drops the history and returns `false`.
    ///
    /// Failing instead could block replication forever. For example, when a file is truncated, the undo
    /// journal must hold the removed data, which may be larger than the free space.
    fn reserve_commit(&mut self, undo_bytes: u64) -> Result<bool, Error> {
        let replay_bytes = std::mem::take(&mut self.replay_bytes);
        match self.reserve(replay_bytes.saturating_add(undo_bytes)) {
            Err(Error::DiskFull { .. }) => {
                self.reserve(replay_bytes)?;
                self.history.clear(&mut self.head)?;
                Ok(false)
            }
            result => result.map(|()| true),
        }
    }

    /// Removes the contents of the files that a commit has deleted. Call this only if the previous state is
    /// not kept in the history, which would need these contents.
    fn remove_deleted_files(&self) -> Result<(), Error> {
        let ids = self.committed.files.keys();
        ids.filter(|id| !self.index.files.contains_key(id))
            .try_for_each(|id| remove(&self.layout.file(*id)))
    }

    /// Ends a session. A partially received first copy is kept, so the next session does not have to send it
    /// again.
    pub fn close(self) -> Result<(), Error> {
        // Read the file `head` from disk instead of using `self.head`, because a commit may have replaced the
        // file before it failed.
        let stored = self.layout.head()?;
        if stored.is_complete() {
            return remove(&self.layout.numbered("redo", stored.number + 1));
        }
        let number = self.head.number + 1;
        let last_id = self.last_id;
        self.layout.write_index(number, &self.index)?;
        self.layout.write_head(&Head {
            number,
            oldest: number,
            last_id,
            ..self.head
        })
    }

    /// Fails if writing `bytes` could reduce the free space below `keep_free`, even after dropping old
    /// history.
    fn reserve(&mut self, bytes: u64) -> Result<(), Error> {
        if self.allowance < bytes {
            let options = Options {
                keep_free: self.options.keep_free.saturating_add(bytes),
                ..self.options
            };
            // Do not drop history for a write that cannot fit anyway.
            let max_bytes = disk_space_of(self.files)?
                .available(self.options.keep_free)
                .saturating_add(self.head.status.history_bytes);
            if bytes <= max_bytes {
                self.history.expire(&mut self.head, self.files, options)?;
            }
            let spare = disk_space_of(self.files)?.available(self.options.keep_free);
            self.allowance = spare.min(SPACE_CHECK_BYTES.max(bytes));
        }
        self.allowance = self.allowance.checked_sub(bytes).ok_or_else(|| Error::DiskFull {
            path: "the copy".to_string(),
        })?;
        Ok(())
    }

    fn account_memory(&mut self, bytes: u64) -> Result<(), Error> {
        self.memory += bytes;
        match self.memory > self.options.memory {
            true => Err(Error::TooLarge {
                limit: self.options.memory,
            }),
            false => Ok(()),
        }
    }
}

fn checked_range(file: &File, offset: u64, length: u64) -> Result<Range<u64>, Error> {
    // Reject an empty range now. The kernel refuses to punch a hole of length 0, and replaying a journal must
    // not fail.
    if length == 0 {
        return Err(Error::Protocol("it changes an empty part of its file"));
    }
    let end = offset.checked_add(length).filter(|end| *end <= file.size);
    Ok(offset..end.ok_or(Error::Protocol("it writes beyond the end of its file"))?)
}
