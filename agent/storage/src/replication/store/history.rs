//! Saves what a commit overwrites or removes, and decides when earlier states are dropped: after a day, or
//! when the disk gets full.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::time::UNIX_EPOCH;

use crate::core::blocks::SPAN_SIZE;
use crate::core::standby_index::{Id, Index};
use crate::core::wire::Body;
use crate::error::Error;
use crate::io::content::data_ranges;
use crate::io::disk_usage::disk_space_of;
use crate::io::root_dir::RootDir;
use crate::options::Options;
use crate::replication::journal::Journal;
use crate::replication::layout::{Head, HistoryEntry, Layout, file_error, remove};

/// An upper bound for the size of a journal frame without its data, in bytes.
const FRAME_OVERHEAD: u64 = 64;

pub struct History<'a> {
    layout: &'a Layout,
    /// The oldest state's number and [`HistoryEntry::ended_secs`], cached so that each check does not have to
    /// read them.
    oldest: Option<(u64, u64)>,
}

impl<'a> History<'a> {
    pub fn new(layout: &'a Layout) -> Self {
        Self { layout, oldest: None }
    }

    /// Returns the disk space that [`Self::add`] needs for the undo journal. The journal stores no holes, and
    /// nothing beyond a file's old size.
    pub fn undo_bytes(&self, old: &Index, overwritten: &BTreeMap<Id, Vec<Range<u64>>>) -> Result<u64, Error> {
        let mut bytes = 0;
        for (id, ranges) in overwritten {
            let path = self.layout.file(*id);
            let file = File::open(&path).map_err(file_error("open", &path))?;
            let size = old.files.get(id).map_or(0, |file| file.size);
            bytes += FRAME_OVERHEAD;
            for range in merge_ranges(ranges.clone(), size) {
                let runs =
                    data_ranges(&file, range).map_err(|errno| file_error("read", &path)(errno.into()))?;
                bytes += FRAME_OVERHEAD + runs.iter().map(journal_bytes).sum::<u64>();
            }
        }
        Ok(bytes)
    }

    /// Saves what is needed to undo a commit. `number` and `old` are the number and the index of the last
    /// committed state, and `new` is the index of the next state. The files must still have the contents of
    /// the last committed state. Returns the disk space that the saved data takes.
    pub fn add(
        &self,
        number: u64,
        changed_at: i64,
        old: &Index,
        new: &Index,
        overwritten: BTreeMap<Id, Vec<Range<u64>>>,
    ) -> Result<u64, Error> {
        let mut undo = Journal::create(self.layout.numbered("undo", number))?;
        let ids = overwritten.keys().copied().collect();
        for (id, ranges) in overwritten {
            let path = self.layout.file(id);
            let size = old.files.get(&id).map_or(0, |file| file.size);
            let file = File::open(&path).map_err(file_error("open", &path))?;
            undo.append(id, Body::Resize(size))?;
            for range in merge_ranges(ranges, size) {
                undo.append_current(id, (&file, &path), range)?;
            }
        }
        let files = old.files.iter().filter(|(_, file)| file.kind.is_file());
        let removed = files.filter(|(id, _)| !new.files.contains_key(id));
        let entry = HistoryEntry {
            at: changed_at,
            ended_secs: now_secs(),
            reverse_diff: new.diff_to(old),
            overwritten: ids,
            bytes: removed
                .clone()
                .fold(undo.bytes, |sum, (_, file)| sum.saturating_add(file.size)),
            removed: removed.map(|(id, _)| *id).collect(),
        };
        undo.finish()?;
        self.layout.write_history_entry(number, &entry)?;
        Ok(entry.bytes)
    }

    /// Drops the oldest states while they are too old, or while the disk is short of space.
    pub fn expire(&mut self, head: &mut Head, files: &RootDir, options: Options) -> Result<(), Error> {
        while head.oldest < head.number {
            let ended_secs = match self.oldest.filter(|(number, _)| *number == head.oldest) {
                Some((_, ended_secs)) => ended_secs,
                None => self.layout.history_entry(head.oldest)?.ended_secs,
            };
            self.oldest = Some((head.oldest, ended_secs));
            // Start dropping history when the free space falls to twice `keep_free`, so that the history
            // never makes the disk count as nearly full.
            let is_low_on_space = disk_space_of(files)?.available(options.keep_free.saturating_mul(2)) == 0;
            if !is_low_on_space && now_secs() < ended_secs.saturating_add(options.history.as_secs()) {
                break;
            }
            self.drop_oldest(head)?;
        }
        Ok(())
    }

    /// Caps the times of all states at `max`, so that the states stay in order. The caller must write `head`
    /// to disk.
    pub fn clamp_times(&self, head: &mut Head, max: i64) -> Result<(), Error> {
        for number in (head.oldest..head.number).rev() {
            let entry = self.layout.history_entry(number)?;
            if entry.at <= max {
                break;
            }
            self.layout
                .write_history_entry(number, &HistoryEntry { at: max, ..entry })?;
        }
        if let Some(times) = &mut head.status.times {
            times.changed_at = times.changed_at.min(max);
            times.oldest_at = times.oldest_at.min(max);
        }
        Ok(())
    }

    /// Drops all earlier states.
    pub fn clear(&self, head: &mut Head) -> Result<(), Error> {
        while head.oldest < head.number {
            self.drop_oldest(head)?;
        }
        Ok(())
    }

    fn drop_oldest(&self, head: &mut Head) -> Result<(), Error> {
        let number = head.oldest;
        let entry = self.layout.history_entry(head.oldest)?;
        head.oldest += 1;
        head.status.history_bytes = head.status.history_bytes.saturating_sub(entry.bytes);
        if let Some(times) = &mut head.status.times {
            times.oldest_at = match head.oldest < head.number {
                true => self.layout.history_entry(head.oldest)?.at,
                false => times.changed_at,
            };
        }
        // Write `head` before removing the state's files, so that it never refers to files that are gone. If
        // the disk is full, remove the state's undo journal to make space, and write `head` again.
        let undo = self.layout.numbered("undo", number);
        match self.layout.write_head(head) {
            Err(Error::DiskFull { .. }) => remove(&undo).and_then(|()| self.layout.write_head(head))?,
            other => other?,
        }
        let files = entry.removed.iter().map(|id| self.layout.file(*id));
        files
            .chain([undo, self.layout.numbered("past", number)])
            .try_for_each(|path| remove(&path))
    }
}

/// The bytes that a run of data takes in a journal: a frame for each span, and one for the hole before the
/// run.
fn journal_bytes(run: &Range<u64>) -> u64 {
    let length = run.end - run.start;
    length + FRAME_OVERHEAD * (length.div_ceil(SPAN_SIZE) + 1)
}

/// The standby's clock, in nanoseconds since 1970.
pub fn now_ns() -> i64 {
    let elapsed = UNIX_EPOCH.elapsed();
    elapsed.map_or(0, |time| time.as_nanos().try_into().unwrap_or(i64::MAX))
}

fn now_secs() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs())
}

/// Returns the ranges clipped to `size`, sorted and merged.
fn merge_ranges(mut ranges: Vec<Range<u64>>, size: u64) -> Vec<Range<u64>> {
    ranges.sort_by_key(|range| range.start);
    let mut merged: Vec<Range<u64>> = Vec::new();
    for range in ranges.into_iter().map(|range| range.start..range.end.min(size)) {
        match merged.last_mut() {
            _ if range.is_empty() => {}
            Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
            _ => merged.push(range),
        }
    }
    merged
}
