//! Sends the names, contents and attributes that differ between a scan of the source and the *replica*, which
//! is the sender's model of the target.

use std::collections::HashSet;
use std::fs;
use std::ops::Range;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::watch;

use crate::core::blocks::{self, BLOCK_SIZE, BlockBitmap, BlockContent, Hash, SPAN_SIZE, UNREAD};
use crate::core::entry::{Entry, Time, Tree};
use crate::core::path;
use crate::core::target_model::{File, Replica};
use crate::core::tree_diff::{TreeDiff, sync_tree};
use crate::core::wire::{Body, Extent, Write};
use crate::error::Error;
use crate::io::connection::Connection;
use crate::io::content::{self, Chunk, Job};
use crate::io::root_dir::{RootDir, none_if_changed};
use crate::io::tracer::{Changes, now};
use crate::io::{attributes, threads};

/// The min size of a file for a reflink snapshot. Smaller files are read directly, which is faster.
const MIN_BYTES_FOR_SNAPSHOT: u64 = 1 << 20;
/// The min number of changed bytes for a reflink snapshot. Smaller changes are read directly. That is faster,
/// because a snapshot first writes the file's dirty pages to disk.
const MIN_CHANGED_FOR_SNAPSHOT: u64 = 16 << 20;
/// The max number of reflink snapshots, because each one is an open file.
const MAX_SNAPSHOTS: usize = 256;

/// How often a traced file is read completely. In between, passes read only the parts that the kernel's trace
/// reports. The full read repairs anything that the trace has missed.
const FULL_READ_INTERVAL: Duration = Duration::from_secs(3600);
/// A file that has grown by more than this many spans (of 1 MiB) is read completely, because a complete read
/// skips holes faster.
const MAX_NEW_SPANS: u64 = 1 << 16;

/// A snapshot of a file, taken during a pass and sent later.
pub struct Snapshot {
    number: usize,
    path: Vec<u8>,
    entry: Entry,
    file: fs::File,
    /// The blocks to read, or `None` for the entire file.
    marks: Option<BlockBitmap>,
}

/// The progress of a transfer. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Progress {
    /// The number of the pass, starting at 1. It is 0 while the target lists its data.
    pub pass: u32,
    /// How much this pass has read so far. Like `to_read`, this includes holes.
    pub read: u64,
    pub to_read: u64,
    /// The total sent by all passes.
    pub sent: u64,
}

pub struct Transfer<'a> {
    pub dir: &'a RootDir,
    pub conn: &'a Connection,
    pub progress: &'a watch::Sender<Progress>,
    pub is_last: bool,
    pub changes: &'a Changes,
}

impl Transfer<'_> {
    /// Sends the differences, and returns the number of bytes read. If a file was read completely and its
    /// ctime is before `settled_before`, later passes skip it until it changes.
    ///
    /// If `snapshots` is given and the file system supports reflinks, large files are added to that list
    /// instead of being read.
    pub fn send(
        &self,
        replica: &mut Replica,
        tree: &Tree,
        settled_before: Option<Time>,
        mut snapshots: Option<&mut Vec<Snapshot>>,
    ) -> Result<u64, Error> {
        let TreeDiff { changes, sources } = sync_tree(replica, tree);
        replica.recompute_memory()?;
        for (path, change) in changes {
            self.conn.send(&path, change)?;
        }
        let mut jobs = Vec::new();
        for (number, (file, (path, entry))) in replica.files.iter_mut().zip(&sources).enumerate() {
            let marks = self.changed_blocks(file, entry);
            if !file.is_current(entry) {
                file.synced_stamp = None;
                self.send_size(file, path, entry.stamp.size)?;
                let is_large = match &marks {
                    Some(marks) => blocks::marked_bytes(marks.values()) >= MIN_CHANGED_FOR_SNAPSHOT,
                    None => entry.stamp.size >= MIN_BYTES_FOR_SNAPSHOT,
                };
                if let Some(list) = &mut snapshots
                    && is_large
                    && list.len() < MAX_SNAPSHOTS
                {
                    // If the snapshot fails, the file is read directly below. That read reports any error of
                    // the file itself.
                    if let Ok(file) = content::snapshot(self.dir, path, entry) {
                        let path = path.to_vec();
                        let entry = Entry::clone(entry);
                        list.push(Snapshot {
                            number,
                            path,
                            entry,
                            file,
                            marks,
                        });
                        continue;
                    }
                }
                jobs.extend(read_jobs(number, path, entry, marks.as_ref()));
            }
        }
        let to_read = jobs.iter().map(Job::bytes).fold(0, u64::saturating_add);
        self.progress.send_modify(|progress| progress.to_read = to_read);
        let missed = self.send_contents(replica, &jobs)?;
        for number in &missed {
            replica.files[*number].tracked = None;
        }
        for (number, (file, (path, entry))) in replica.files.iter_mut().zip(&sources).enumerate() {
            if file.is_unchanged(entry) {
                continue;
            }
            let is_complete = self.send_attributes(file, path, entry)? && !missed.contains(&number);
            if !is_complete && self.is_last {
                return Err(Error::StillWritten {
                    path: path::display(path),
                });
            }
            if is_complete && settled_before.is_some_and(|limit| entry.stamp.changed < limit) {
                file.synced_stamp = Some(entry.stamp);
            }
        }
        Ok(to_read)
    }

    /// Returns the blocks that the pass has to read, or `None` for the entire file. Also records whether the
    /// next pass may rely on the trace.
    fn changed_blocks(&self, file: &mut File, entry: &Entry) -> Option<BlockBitmap> {
        let inode = entry.stamp.inode;
        let size = entry.stamp.size;
        let watched = self.changes.get(&inode.number);
        let was_tracked = file.tracked == Some(inode);
        // A pass that runs while the programs are stopped or frozen (`is_last`) does not sync the file
        // system, so it must not start relying on the trace for a file. Without a sync, pages that were dirty
        // before tracing began stay dirty, and the kernel does not report further writes to a dirty page.
        file.tracked = (watched.is_some() && (was_tracked || !self.is_last)).then_some(inode);
        let since = file.partly_read_since.take();
        let is_due = !self.is_last && since.is_some_and(|since| now() - since >= FULL_READ_INTERVAL);
        let marks = watched.filter(|_| was_tracked && !is_due).cloned().flatten();
        // Do not trust the timestamps of a file with traced writes. A long write can continue after it has
        // updated the timestamps.
        if was_tracked && marks.as_ref().is_none_or(|marks| !marks.is_empty()) {
            file.synced_stamp = None;
        }
        let mut marks = marks?;
        file.partly_read_since = since.or_else(|| (!file.is_current(entry)).then(now));
        if file.size != size {
            let new = file.size.min(size) / SPAN_SIZE..size.div_ceil(SPAN_SIZE);
            let new = Some(new).filter(|new| new.end - new.start <= MAX_NEW_SPANS)?;
            marks.extend(new.map(|span| (span, u64::MAX)));
        }
        Some(marks)
    }

    /// Sends the contents that [`Self::send`] has left out. The replica must not have changed since.
    pub fn send_snapshots(&self, replica: &mut Replica, snapshots: &[Snapshot]) -> Result<(), Error> {
        let mut jobs = Vec::new();
        for snapshot in snapshots {
            for mut job in read_jobs(
                snapshot.number,
                &snapshot.path,
                &snapshot.entry,
                snapshot.marks.as_ref(),
            ) {
                job.snapshot = Some(&snapshot.file);
                jobs.push(job);
            }
        }
        self.send_contents(replica, &jobs).map(drop)
    }

    fn send_size(&self, file: &mut File, path: &[u8], size: u64) -> Result<(), Error> {
        if file.size == size {
            return Ok(());
        }
        file.blocks.resize(file.size, size);
        file.size = size;
        file.mark_changed();
        self.conn.send(path, Body::Resize(size))
    }

    /// Sends the changed blocks. Returns the indexes in `replica.files` of the files that were removed or
    /// replaced since the scan.
    fn send_contents(&self, replica: &mut Replica, jobs: &[Job]) -> Result<HashSet<usize>, Error> {
        let replica = Mutex::new(replica);
        let missed = Mutex::new(HashSet::new());
        // While the programs that use the directory run, leave half of the CPUs to them.
        let threads = threads::max().div_ceil(if self.is_last { 1 } else { 2 });
        content::read(self.dir, jobs, threads, |job, chunk| {
            self.conn.check()?;
            let (read, changes) = match chunk {
                Chunk::Gone => {
                    missed.lock().insert(job.file);
                    return Ok(());
                }
                Chunk::Holes(spans) => {
                    let hole =
                        extent(spans.start * SPAN_SIZE..job.entry.stamp.size.min(spans.end * SPAN_SIZE));
                    let had_data = replica.lock().files[job.file].blocks.clear(spans);
                    (hole.length, Vec::from_iter(had_data.then_some(Body::Hole(hole))))
                }
                Chunk::Span { number, data, hashes } => {
                    let new = replica.lock().files[job.file].blocks.fill_unread(number, hashes);
                    let old = replica.lock().replace_span(job.file, number, &new)?;
                    let unread = hashes.iter().filter(|hash| **hash == UNREAD).count();
                    (
                        data.len().saturating_sub(unread * BLOCK_SIZE) as u64,
                        span_changes(number * SPAN_SIZE, data, &old, &new),
                    )
                }
            };
            if !changes.is_empty() {
                replica.lock().files[job.file].mark_changed();
            }
            for change in changes {
                self.conn.send(job.path, change)?;
            }
            self.progress.send_modify(|progress| {
                progress.read = progress.read.saturating_add(read);
                progress.sent = self.conn.sent();
            });
            Ok(())
        })?;
        Ok(missed.into_inner())
    }

    /// Sends the file's attributes if they have changed. Returns whether the file still exists.
    fn send_attributes(&self, file: &mut File, path: &[u8], entry: &Entry) -> Result<bool, Error> {
        self.conn.check()?;
        let found = self
            .dir
            .resolve(path)
            .and_then(|handle| attributes::read(&handle.ensure_same(entry)?, entry));
        let found =
            none_if_changed(found).map_err(self.dir.error("read the extended attributes of", path))?;
        let Some(attributes) = found else { return Ok(false) };
        let summary = Some((blocks::hash(&attributes.encode_to_vec()), entry.accessed));
        if file.attributes != summary {
            file.attributes = summary;
            self.conn.send(path, Body::Attributes(attributes))?;
        }
        Ok(true)
    }
}

/// The jobs for the marked blocks of a file, or for the entire file.
fn read_jobs<'a>(
    number: usize,
    path: &'a [u8],
    entry: &'a Entry,
    marks: Option<&BlockBitmap>,
) -> Vec<Job<'a>> {
    match marks {
        Some(marks) => content::jobs_for_blocks(number, path, entry, marks),
        None => content::jobs_for_file(number, path, entry).collect(),
    }
}

/// The changes for the span that begins at the offset `start`.
fn span_changes(start: u64, data: &[u8], old: &[Hash], new: &[Hash]) -> Vec<Body> {
    let changes = blocks::differences(old, new).into_iter().map(|(run, fill)| {
        let bytes = run.start * BLOCK_SIZE..data.len().min(run.end * BLOCK_SIZE);
        let range = extent(start + bytes.start as u64..start + bytes.end as u64);
        match fill {
            BlockContent::Data => Body::Write(Write {
                offset: range.offset,
                data: data[bytes].to_vec(),
            }),
            BlockContent::Zeros => Body::Zeros(range),
            BlockContent::Hole => Body::Hole(range),
        }
    });
    changes.collect()
}

fn extent(bytes: Range<u64>) -> Extent {
    Extent {
        offset: bytes.start,
        length: bytes.end - bytes.start,
    }
}
