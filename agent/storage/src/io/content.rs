//! Reads and hashes the contents of files, on several threads, and skips holes.

use std::fs::File;
use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::fs::{self, OFlags, SeekFrom};
use rustix::io::Errno;

use super::root_dir::{RootDir, none_if_changed};
use crate::core::blocks::{self, BLOCK_SIZE, BlockBitmap, HOLE, Hash, SPAN_SIZE, UNREAD};
use crate::core::entry::Entry;
use crate::error::Error;

/// A part of a file that one thread reads.
pub struct Job<'a> {
    /// The caller's number for the file.
    pub file: usize,
    pub path: &'a [u8],
    pub entry: &'a Entry,
    /// A reflink snapshot of the file. If set, the job reads it instead of the live file.
    pub snapshot: Option<&'a File>,
    region: Region,
}

enum Region {
    Spans(Range<u64>),
    Blocks(BlockBitmap),
}

/// Splits a file into jobs of at least 64 MiB. The number of jobs is capped at 64, because a sparse file can
/// have almost any size.
pub fn jobs_for_file<'a>(file: usize, path: &'a [u8], entry: &'a Entry) -> impl Iterator<Item = Job<'a>> {
    let count = entry.stamp.size.div_ceil(SPAN_SIZE);
    let step = count.div_ceil(64).max(64);
    let starts = (0..count).step_by(step as usize);
    starts.map(move |start| Job {
        file,
        path,
        entry,
        snapshot: None,
        region: Region::Spans(start..count.min(start + step)),
    })
}

/// Splits the marked blocks of a file into jobs of 64 spans.
pub fn jobs_for_blocks<'a>(
    file: usize,
    path: &'a [u8],
    entry: &'a Entry,
    marks: &BlockBitmap,
) -> Vec<Job<'a>> {
    let inside = marks.range(..entry.stamp.size.div_ceil(SPAN_SIZE));
    let spans = Vec::from_iter(inside.map(|(span, bits)| (*span, *bits)));
    let job = |spans: &[(u64, u64)]| Job {
        file,
        path,
        entry,
        snapshot: None,
        region: Region::Blocks(spans.iter().copied().collect()),
    };
    spans.chunks(64).map(job).collect()
}

impl Job<'_> {
    /// The number of bytes that the job covers, including holes.
    pub fn bytes(&self) -> u64 {
        match &self.region {
            Region::Spans(spans) => {
                self.entry.stamp.size.min(spans.end * SPAN_SIZE) - spans.start * SPAN_SIZE
            }
            Region::Blocks(marks) => blocks::marked_bytes(marks.values()),
        }
    }
}

pub enum Chunk<'a> {
    /// Spans without any data.
    Holes(Range<u64>),
    /// A span (group of 64 blocks) that contains data. A job from [`jobs_for_blocks`] reads only the blocks
    /// in its bitmap. The other blocks have the hash [`UNREAD`], and their bytes in `data` are meaningless.
    Span {
        number: u64,
        data: &'a [u8],
        hashes: &'a [Hash],
    },
    /// The file has vanished or was replaced since the scan.
    Gone,
}

/// Runs the jobs and calls `on_chunk` for each chunk, in any order. Stops at the first error.
///
/// The file size from the scan is used. A file that has shrunk since then is padded with zeros.
pub fn read(
    dir: &RootDir,
    jobs: &[Job],
    threads: usize,
    on_chunk: impl Fn(&Job, Chunk) -> Result<(), Error> + Sync,
) -> Result<(), Error> {
    let next = AtomicUsize::new(0);
    let failure = OnceLock::new();
    let work = || {
        let mut buffer = vec![0; SPAN_SIZE as usize];
        while let Some(job) = jobs
            .get(next.fetch_add(1, Ordering::Relaxed))
            .filter(|_| failure.get().is_none())
        {
            if let Err(error) = read_job(dir, job, &mut buffer, |chunk| on_chunk(job, chunk)) {
                failure.get_or_init(|| error);
            }
        }
    };
    super::threads::run(threads.min(jobs.len()), work);
    failure.into_inner().map_or(Ok(()), Err)
}

fn open(dir: &RootDir, path: &[u8], entry: &Entry) -> Result<File, Errno> {
    dir.resolve(path)?.ensure_same(entry)?.open(OFlags::RDONLY)
}

/// Snapshots a file as an unnamed reflink, which shares all blocks and preserves the current contents. This
/// takes milliseconds. Fails on file systems without reflinks, such as ext4.
pub fn snapshot(dir: &RootDir, path: &[u8], entry: &Entry) -> Result<File, Errno> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    let original = open(dir, path, entry)?;
    let snapshot = fs::openat(dir.root(), ".", flags, fs::Mode::RUSR)?;
    fs::ioctl_ficlone(&snapshot, original)?;
    // Check the size, because XFS before Linux 6.13 does not report an error in the middle of a clone (commit
    // 7ce31f20a077).
    match fs::fstat(&snapshot)?.st_size.unsigned_abs() == entry.stamp.size {
        true => Ok(snapshot.into()),
        false => Err(Errno::NOSPC),
    }
}

/// Returns the data extents within a range of a sparse file.
pub fn data_ranges(file: &File, range: Range<u64>) -> Result<Vec<Range<u64>>, Errno> {
    let mut extents = Extents { file, current: 0..0 };
    let mut runs = Vec::new();
    let mut offset = range.start;
    while offset < range.end {
        let start = extents.next_data(offset)?;
        offset = extents.current.end;
        runs.extend((start < range.end).then(|| start..offset.min(range.end)));
    }
    Ok(runs)
}

fn read_job(
    dir: &RootDir,
    job: &Job,
    buffer: &mut [u8],
    on_chunk: impl Fn(Chunk) -> Result<(), Error>,
) -> Result<(), Error> {
    let failed = dir.error("read", job.path);
    let opened = match job.snapshot {
        Some(_) => None,
        None => none_if_changed(open(dir, job.path, job.entry)).map_err(&failed)?,
    };
    let Some(file) = job.snapshot.or(opened.as_ref()) else {
        return on_chunk(Chunk::Gone);
    };
    let mut extents = Extents { file, current: 0..0 };
    let mut read = |spans: Range<u64>, bits: u64| {
        let mut number = spans.start;
        while number < spans.end {
            let start = number * SPAN_SIZE;
            let first_with_data = (extents.next_data(start).map_err(&failed)? / SPAN_SIZE).min(spans.end);
            if first_with_data > number {
                on_chunk(Chunk::Holes(number..first_with_data))?;
                number = first_with_data;
                continue;
            }
            let data = &mut buffer[..(job.entry.stamp.size - start).min(SPAN_SIZE) as usize];
            let hashes = read_span(&mut extents, start, data, bits).map_err(&failed)?;
            on_chunk(Chunk::Span {
                number,
                data,
                hashes: &hashes,
            })?;
            number += 1;
        }
        Ok(())
    };
    match &job.region {
        Region::Spans(spans) => read(spans.clone(), u64::MAX),
        Region::Blocks(marks) => marks
            .iter()
            .try_for_each(|(span, bits)| read(*span..span + 1, *bits)),
    }
}

/// Reads and hashes the blocks whose bit is set in `bits`.
fn read_span(extents: &mut Extents, start: u64, data: &mut [u8], bits: u64) -> Result<Vec<Hash>, Errno> {
    let count = data.len().div_ceil(BLOCK_SIZE);
    let mut hashes = Vec::new();
    while hashes.len() < count {
        let first = hashes.len();
        let run_length = (bits >> first).trailing_ones() as usize;
        if run_length == 0 {
            hashes.push(UNREAD);
            continue;
        }
        let end = data.len().min((first + run_length) * BLOCK_SIZE);
        let run = &mut data[first * BLOCK_SIZE..end];
        read_at(extents.file, run, start + (first * BLOCK_SIZE) as u64)?;
        for block in run.chunks(BLOCK_SIZE) {
            let offset = start + (hashes.len() * BLOCK_SIZE) as u64;
            let has_data = extents.next_data(offset)? < offset + block.len() as u64;
            hashes.push(if has_data { blocks::hash(block) } else { HOLE });
        }
    }
    Ok(hashes)
}

/// Fills `data`, padding with zeros after the end of the file.
fn read_at(file: &File, data: &mut [u8], offset: u64) -> Result<(), Errno> {
    let mut filled = 0;
    while filled < data.len() {
        match rustix::io::pread(file, &mut data[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(Errno::INTR) => {}
            Err(errno) => return Err(errno),
        }
    }
    data[filled..].fill(0);
    Ok(())
}

/// Finds the data in a sparse file.
struct Extents<'a> {
    file: &'a File,
    /// The last data extent that was found. It is cached because finding its end can take time proportional
    /// to its length.
    current: Range<u64>,
}

impl Extents<'_> {
    /// Returns the first offset with data at or after `offset`, or `u64::MAX`. Offsets must not decrease
    /// between calls.
    fn next_data(&mut self, offset: u64) -> Result<u64, Errno> {
        if self.current.end <= offset {
            let run = fs::seek(self.file, SeekFrom::Data(offset))
                .and_then(|start| Ok(start..fs::seek(self.file, SeekFrom::Hole(start))?));
            self.current = match run {
                Err(Errno::NXIO) => u64::MAX..u64::MAX,
                run => run?,
            };
        }
        Ok(self.current.start.max(offset))
    }
}
