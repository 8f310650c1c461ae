//! Saves what a commit overwrites or removes, and decides when earlier states are dropped: after a day, or when the disk gets full.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::core::blocks::SPAN;
use crate::core::index::{Id, Index};
use crate::core::wire::Body;
use crate::error::Error;
use crate::io::content::data_in;
use crate::io::folder::Folder;
use crate::io::size::disk_space_of;
use crate::options::Options;
use crate::replication::journal::Journal;
use crate::replication::layout::{Head, Layout, Past, failed, remove};

/// An upper bound for the size of a journal frame without its data, in bytes.
const FRAME_OVERHEAD: u64 = 64;

pub struct History<'a> {
    layout: &'a Layout,
    /// The oldest state's number and [`Past::ended_s`], cached so that each check does not have to read them.
    oldest: Option<(u64, u64)>,
}

impl<'a> History<'a> {
    pub fn new(layout: &'a Layout) -> Self {
        Self { layout, oldest: None }
    }

    /// The disk space that [`Self::add`] needs for the undo journal. It saves no holes, and nothing beyond a file's old size.
    pub fn undo_bytes(&self, old: &Index, overwritten: &BTreeMap<Id, Vec<Range<u64>>>) -> Result<u64, Error> {
        let mut bytes = 0;
        for (id, ranges) in overwritten {
            let path = self.layout.file(*id);
            let file = File::open(&path).map_err(failed("open", &path))?;
            let size = old.files.get(id).map_or(0, |file| file.size);
            bytes += FRAME_OVERHEAD;
            for range in merged(ranges.clone(), size) {
                let runs = data_in(&file, range).map_err(|errno| failed("read", &path)(errno.into()))?;
                bytes += FRAME_OVERHEAD + runs.iter().map(journal_bytes).sum::<u64>();
            }
        }
        Ok(bytes)
    }

    /// Saves the undo information from `new` back to the head's state, whose files must still be unchanged. Returns the disk space that this takes.
    pub fn add(
        &self,
        head: &Head,
        old: &Index,
        new: &Index,
        overwritten: BTreeMap<Id, Vec<Range<u64>>>,
    ) -> Result<u64, Error> {
        let mut undo = Journal::create(self.layout.numbered("undo", head.number))?;
        let ids = overwritten.keys().copied().collect();
        for (id, ranges) in overwritten {
            let (path, size) = (
                self.layout.file(id),
                old.files.get(&id).map_or(0, |file| file.size),
            );
            let file = File::open(&path).map_err(failed("open", &path))?;
            undo.add(id, Body::Resize(size))?;
            for range in merged(ranges, size) {
                undo.add_present(id, (&file, &path), range)?;
            }
        }
        let files = old.files.iter().filter(|(_, file)| file.kind.is_file());
        let removed = files.filter(|(id, _)| !new.files.contains_key(id));
        let past = Past {
            at: head.held.changed_at,
            ended_s: now_s(),
            back: new.difference_to(old),
            overwritten: ids,
            bytes: removed
                .clone()
                .fold(undo.bytes, |sum, (_, file)| sum.saturating_add(file.size)),
            removed: removed.map(|(id, _)| *id).collect(),
        };
        undo.finish()?;
        self.layout.write_past(head.number, &past)?;
        Ok(past.bytes)
    }

    /// Drops the oldest states while they are too old, or while the disk is short of space.
    pub fn expire(&mut self, head: &mut Head, files: &Folder, options: Options) -> Result<(), Error> {
        while head.oldest < head.number {
            let ended_s = match self.oldest.filter(|(number, _)| *number == head.oldest) {
                Some((_, ended_s)) => ended_s,
                None => self.layout.past(head.oldest)?.ended_s,
            };
            self.oldest = Some((head.oldest, ended_s));
            // History is dropped early, so that it never makes the disk count as nearly full.
            let is_short = disk_space_of(files)?.spare(options.keep_free.saturating_mul(2)) == 0;
            if !is_short && now_s() < ended_s.saturating_add(options.history.as_secs()) {
                break;
            }
            self.drop_oldest(head)?;
        }
        Ok(())
    }

    /// Lowers all times after `max` to `max`, so that the states stay in order. The caller writes the head.
    pub fn clamp_times(&self, head: &mut Head, max: i64) -> Result<(), Error> {
        for number in (head.oldest..head.number).rev() {
            let past = self.layout.past(number)?;
            if past.at <= max {
                break;
            }
            self.layout.write_past(number, &Past { at: max, ..past })?;
        }
        head.held.changed_at = head.held.changed_at.min(max);
        head.held.oldest_at = head.held.oldest_at.min(max);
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
        let (number, past) = (head.oldest, self.layout.past(head.oldest)?);
        head.oldest += 1;
        head.held.history_bytes = head.held.history_bytes.saturating_sub(past.bytes);
        head.held.oldest_at = match head.oldest < head.number {
            true => self.layout.past(head.oldest)?.at,
            false => head.held.changed_at,
        };
        // Write the head first, so that it never refers to a state whose files are gone. Only on a completely full disk is space freed before that.
        let undo = self.layout.numbered("undo", number);
        match self.layout.write_head(head) {
            Err(Error::Full { .. }) => remove(&undo).and_then(|()| self.layout.write_head(head))?,
            other => other?,
        }
        let files = past.removed.iter().map(|id| self.layout.file(*id));
        files
            .chain([undo, self.layout.numbered("past", number)])
            .try_for_each(|path| remove(&path))
    }
}

/// The bytes that a run of data takes in a journal: a frame for each span, and one for the hole before the run.
fn journal_bytes(run: &Range<u64>) -> u64 {
    let length = run.end - run.start;
    length + FRAME_OVERHEAD * (length.div_ceil(SPAN) + 1)
}

/// The standby's clock, in nanoseconds since 1970.
pub fn now_ns() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH);
    elapsed.map_or(0, |time| time.as_nanos().try_into().unwrap_or(i64::MAX))
}

fn now_s() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |time| time.as_secs())
}

/// Returns the ranges clipped to `size`, sorted and merged.
fn merged(mut ranges: Vec<Range<u64>>, size: u64) -> Vec<Range<u64>> {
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
