//! Recovers a standby copy before a session uses it: finishes a commit that a crash interrupted, and removes
//! files that no state needs.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use skep_common::{disk, if_found};

use crate::core::standby_index::Index;
use crate::error::Error;
use crate::io::connection::CancelCheck;
use crate::io::content::data_ranges;
use crate::io::root_dir::RootDir;
use crate::receiver::apply::Target;
use crate::replication::journal::replay;
use crate::replication::layout::{Head, Layout, file_error, remove};

/// Replays the redo journal of the newest state, if that has not been done yet. `target` is the `files/`
/// directory.
pub fn redo(layout: &Layout, head: &Head, index: &Index, target: &mut Target) -> Result<(), Error> {
    let path = layout.numbered("redo", head.number);
    if if_found(fs::metadata(&path))
        .map_err(file_error("check for", &path))?
        .is_some()
    {
        // Skip the files that this state has removed, because the history needs them unchanged.
        replay(&path, target, |id| Ok(index.files.contains_key(&id)))?;
        target.sync()?;
        disk::remove(&path).map_err(file_error("remove", &path))?;
    }
    Ok(())
}

/// Returns the newest state, and ensures that `files/` has its contents. The caller must have locked the
/// copy.
pub fn prepare_for_reading(layout: &Layout, check_cancelled: CancelCheck) -> Result<(Head, Index), Error> {
    let head = layout.head()?;
    let index = layout.index(&head)?;
    let files = RootDir::open(&layout.files(), "target")?;
    redo(
        layout,
        &head,
        &index,
        &mut Target::new(&files, check_cancelled, 0).assume_synced(),
    )?;
    Ok((head, index))
}

/// Prepares the copy for a session with its source. A damaged copy is reset, because the source has all the
/// data.
pub fn prepare_for_writing(layout: &Layout, check_cancelled: CancelCheck) -> Result<(), Error> {
    disk::create_dir_all(&layout.files()).map_err(file_error("create", &layout.files()))?;
    match check(layout, check_cancelled) {
        Err(Error::Damaged(reason)) => {
            tracing::warn!(reason, "a standby copy is damaged; replication restarts");
            layout.write_head(&Head::default())?;
            check(layout, check_cancelled)
        }
        other => other,
    }
}

fn check(layout: &Layout, check_cancelled: CancelCheck) -> Result<(), Error> {
    let (head, index) = prepare_for_reading(layout, check_cancelled)?;
    let head = drop_damaged_history(layout, head)?;
    let mut needed = BTreeSet::from([
        layout.0.join("head"),
        layout.0.join("commit"),
        layout.files(),
        layout.numbered("index", head.number),
    ]);
    for number in head.oldest..head.number {
        check_cancelled()?;
        needed.extend(
            layout
                .history_entry(number)?
                .removed
                .iter()
                .map(|id| layout.file(*id)),
        );
        needed.extend(["past", "undo"].map(|kind| layout.numbered(kind, number)));
    }
    let files = || index.files.iter().filter(|(_, file)| file.kind.is_file());
    needed.extend(files().map(|(id, _)| layout.file(*id)));
    for dir in [&layout.0, &layout.files()] {
        let present = disk::list(dir).map_err(file_error("list", dir))?;
        present
            .iter()
            .filter(|path| !needed.contains(*path))
            .try_for_each(|path| remove(path))?;
    }
    files().try_for_each(|(id, file)| {
        check_cancelled()?;
        check_file(layout, layout.file(*id), file.size, head.is_complete())
    })
}

/// Drops the damaged part of the history. A state can only be restored through all later ones, so all states
/// before a damaged one are dropped too.
fn drop_damaged_history(layout: &Layout, head: Head) -> Result<Head, Error> {
    let Some(mut times) = head.status.times else {
        return Ok(head);
    };
    let mut new_head = Head {
        oldest: head.number,
        ..head
    };
    new_head.status.history_bytes = 0;
    times.oldest_at = times.changed_at;
    while new_head.oldest > head.oldest {
        match layout.history_entry(new_head.oldest - 1) {
            Ok(entry) => {
                new_head.oldest -= 1;
                times.oldest_at = entry.at;
                new_head.status.history_bytes = new_head.status.history_bytes.saturating_add(entry.bytes);
            }
            Err(Error::Damaged(reason)) => {
                tracing::warn!(reason, "a standby copy loses some recovery points");
                new_head.status.times = Some(times);
                return layout.write_head(&new_head).map(|()| new_head);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(head)
}

fn check_file(layout: &Layout, path: PathBuf, size: u64, is_complete: bool) -> Result<(), Error> {
    let found = if_found(fs::metadata(&path)).map_err(file_error("inspect", &path))?;
    match found.filter(|found| found.len() == size) {
        // `unpack` has hard-linked the file into a volume, whose data must not change. Replace the link with
        // a copy.
        Some(found) if found.nlink() > 1 => {
            let draft = layout.0.join("draft");
            let copied = duplicate(&path, &draft).and_then(|file| file.sync_all());
            copied
                .and_then(|()| disk::rename(&draft, &path))
                .map_err(file_error("copy", &path))
        }
        Some(_) => Ok(()),
        None if is_complete => Err(Error::Damaged(format!(
            "{} is missing or has a wrong size",
            path.display()
        ))),
        // The first copy is not synced to disk until it is complete, so a crash may have lost this file.
        // Recreate it with the right size. The next session compares the contents, and sends what differs.
        None => {
            let file = File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .open(&path);
            file.and_then(|file| file.set_len(size))
                .map_err(file_error("resize", &path))
        }
    }
}

/// Copies the contents of a file to a new file.
pub fn duplicate(from: &Path, to: &Path) -> io::Result<File> {
    let copy = File::create(to)?;
    copy_contents(from, &copy)?;
    Ok(copy)
}

/// Copies a file's contents into an empty file. Holes are preserved, and the kernel shares blocks where the
/// file system supports that.
pub fn copy_contents(from: &Path, mut copy: &File) -> io::Result<()> {
    let mut original = &File::open(from)?;
    let size = original.metadata()?.len();
    copy.set_len(size)?;
    for run in data_ranges(original, 0..size)? {
        original.seek(SeekFrom::Start(run.start))?;
        copy.seek(SeekFrom::Start(run.start))?;
        io::copy(&mut original.take(run.end - run.start), &mut copy)?;
    }
    Ok(())
}
