//! One pass: scans the source, and sends names, then contents, then attributes.
//!
//! A pass skips a file only if the file is *settled*: an earlier pass has read it, and any later write would
//! have changed its ctime. Two kinds of writes leave the ctime as it is:
//!
//! - A write in the same tick of the clock as the previous write. So a file settles only if its ctime is
//!   older than [`Options::settle`] when the pass begins.
//! - A write through `mmap` to a page that is dirty already. So a pass begins with `syncfs`. That
//!   write-protects all dirty pages, and the next write to any of them faults and sets the ctime. On file
//!   systems without this behaviour, no file ever settles.
//!
//! For a large file on ext4, a pass reads only the parts that the kernel has reported as written
//! (`write_tracking.rs`). While the programs are stopped or frozen, a pass lists only the directories that
//! have changed (`delta.rs`).

use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use tokio::sync::watch;
use tokio::time::Instant;

use super::delta::{self, Delta};
use super::transfer::{Progress, Snapshot, Transfer};
use super::write_tracking::WriteTracker;
use crate::core::entry::Time;
use crate::core::target_model::Replica;
use crate::core::wire::Body;
use crate::error::Error;
use crate::io::connection::Connection;
use crate::io::root_dir::RootDir;
use crate::io::scan;
use crate::io::tracer::Changes;
use crate::options::Options;

/// With at least this many paths, a pass in [`Mode::Frozen`] waits up to 10 ms for [`delta::barrier`]. The
/// barrier can replace the second scan that checks for concurrent writes. With fewer paths, that scan is
/// faster than the wait.
const MIN_NAMES_FOR_BARRIER: usize = 2000;

/// The statistics of a pass. Sizes are in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PassStats {
    /// The total size of the files that were read because they may have changed.
    pub read: u64,
    pub sent: u64,
    /// The number of paths that were compared with the target. Paths that only had their timestamps checked
    /// do not count.
    pub compared: usize,
    pub took: Duration,
    /// The mount points inside the directory, which were skipped.
    pub mounts: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The programs that use the directory are running, and may write.
    Live,
    /// The programs that use the directory are stopped, so any change is an error.
    Stopped,
    /// Like `Stopped`, but the programs are only frozen. [`Session::send_snapshots`] sends the contents of
    /// large files afterwards.
    Frozen,
}

/// The sender's state between passes.
pub struct Session {
    location: PathBuf,
    options: Options,
    replica: Replica,
    /// The changed files, which a pass in [`Mode::Frozen`] has moved out of `replica`.
    /// [`Session::send_snapshots`] sends their contents, and moves the files back into `replica`.
    delta: Replica,
    /// The directories whose contents may be missing from the replica, regardless of their timestamps.
    incomplete: Vec<Vec<u8>>,
    progress: watch::Sender<Progress>,
    snapshots: Vec<Snapshot>,
    tracking: WriteTracker,
}

impl Session {
    pub fn new(location: PathBuf, options: Options, progress: watch::Sender<Progress>) -> Self {
        progress.send_replace(Progress::default());
        Self {
            location,
            options,
            replica: Replica::new(options.memory),
            delta: Replica::default(),
            incomplete: vec![Vec::new()],
            progress,
            snapshots: Vec::new(),
            tracking: WriteTracker::default(),
        }
    }

    pub fn receive_listing(&mut self, conn: &Connection) -> Result<(), Error> {
        // Fail on a missing directory before the target does any work.
        RootDir::open(&self.location, "source")?;
        loop {
            match conn.receive()? {
                (path, Body::ListEntry(entry)) => self.replica.add_name(path, entry)?,
                (_, Body::Hashes(hashes)) => self.replica.add_hashes(&hashes)?,
                (_, Body::Listed(())) => return Ok(()),
                _ => return Err(Error::Protocol("it is not part of a list of files")),
            }
        }
    }

    pub fn live_pass(&mut self, conn: &Connection) -> Result<PassStats, Error> {
        self.pass(conn, Mode::Live)
    }

    pub fn last_pass(&mut self, conn: &Connection) -> Result<PassStats, Error> {
        let pass = self.pass(conn, Mode::Stopped)?;
        conn.send(b"", Body::Finish(()))?;
        expect_response(conn, &Body::Finished(()))?;
        Ok(pass)
    }

    fn pass(&mut self, conn: &Connection, mode: Mode) -> Result<PassStats, Error> {
        let start = Instant::now();
        let sent_before = conn.sent();
        let pass = self.send_changes(conn, mode)?;
        conn.send(b"", Body::Sync(()))?;
        expect_response(conn, &Body::Synced(()))?;
        self.progress.send_modify(|progress| progress.sent = conn.sent());
        Ok(PassStats {
            sent: conn.sent() - sent_before,
            took: start.elapsed(),
            ..pass
        })
    }

    /// Runs a pass without waiting for the target. The session can continue after [`Error::StillWritten`].
    pub fn send_changes(&mut self, conn: &Connection, mode: Mode) -> Result<PassStats, Error> {
        let start = Instant::now();
        let sent_before = conn.sent();
        self.progress.send_modify(|progress| {
            *progress = Progress {
                pass: progress.pass + 1,
                read: 0,
                to_read: 0,
                ..*progress
            };
        });
        let dir = RootDir::open(&self.location, "source")?;
        let pass = match mode {
            Mode::Live => self.send_all(&dir, conn)?,
            Mode::Stopped | Mode::Frozen => self.send_delta(&dir, conn, mode)?,
        };
        Ok(PassStats {
            sent: conn.sent() - sent_before,
            took: start.elapsed(),
            ..pass
        })
    }

    fn send_all(&mut self, dir: &RootDir, conn: &Connection) -> Result<PassStats, Error> {
        let scan = || scan::scan(dir, self.options.memory, || conn.check());
        let mut settled_before = None;
        let mut changes = Changes::new();
        if dir.has_reliable_stamps() {
            if self.tracking.needs_scan(dir) {
                self.tracking.select_files(&scan()?.0);
            }
            settled_before = time_ago(self.options.settle);
            changes = self.tracking.take_changes(dir);
            rustix::fs::syncfs(dir.root()).map_err(dir.error("sync", b""))?;
        }
        let (tree, omitted) = scan()?;
        self.incomplete = omitted.incomplete;
        self.tracking.select_files(&tree);
        let transfer = Transfer {
            dir,
            conn,
            progress: &self.progress,
            is_last: false,
            changes: &changes,
        };
        Ok(PassStats {
            read: transfer.send(&mut self.replica, &tree, settled_before, None)?,
            compared: tree.len(),
            mounts: omitted.mounts,
            ..PassStats::default()
        })
    }

    fn send_delta(&mut self, dir: &RootDir, conn: &Connection, mode: Mode) -> Result<PassStats, Error> {
        let memory = self.options.memory;
        // A second scan at the end of this pass detects writes that happened after the first scan. A pass in
        // `Mode::Frozen` may skip the second scan. The last pass of a move must run it, because an undetected
        // write would be lost.
        let may_scan_once = mode == Mode::Frozen && self.replica.names.len() >= MIN_NAMES_FOR_BARRIER;
        let barrier = may_scan_once.then(delta::barrier).flatten();
        let Delta { old, tree, omitted } =
            delta::scan(dir, &self.replica, &self.incomplete, memory, &|| conn.check())?;
        self.incomplete = omitted.incomplete;
        self.delta = self.replica.split_off(&old);
        let transfer = Transfer {
            dir,
            conn,
            progress: &self.progress,
            is_last: true,
            // The kernel's trace reports the writes from before the scan. A later write changes the file's
            // timestamp, which `check_unchanged` detects below.
            changes: &self.tracking.changes(dir),
        };
        let may_snapshot = mode == Mode::Frozen && dir.has_reliable_stamps();
        let snapshots = may_snapshot.then_some(&mut self.snapshots);
        let read = transfer.send(&mut self.delta, &tree, None, snapshots)?;
        let needs_rescan = !barrier.is_some_and(|time| delta::is_older(&tree, time));
        delta::check_unchanged(dir, needs_rescan.then_some(&self.replica), &tree)?;
        Ok(PassStats {
            read,
            compared: tree.len(),
            mounts: omitted.mounts,
            ..PassStats::default()
        })
    }

    /// Sends the contents of the reflink snapshots that the last pass took. Must be called after each pass in
    /// [`Mode::Frozen`].
    pub fn send_snapshots(&mut self, conn: &Connection) -> Result<(), Error> {
        let transfer = Transfer {
            dir: &RootDir::open(&self.location, "source")?,
            conn,
            progress: &self.progress,
            is_last: false,
            changes: &Changes::new(),
        };
        transfer.send_snapshots(&mut self.delta, &std::mem::take(&mut self.snapshots))?;
        self.replica.merge(std::mem::take(&mut self.delta));
        Ok(())
    }

    /// Sends the checksums of the files that have changed since the last call. The first call sends all.
    pub fn send_checksums(&mut self, conn: &Connection) -> Result<(), Error> {
        for (path, number) in &self.replica.names {
            let file = &mut self.replica.files[*number];
            if file.size > 0 && !file.has_checksum {
                conn.send(path, Body::Checksum(file.checksum()))?;
                file.has_checksum = true;
            }
        }
        Ok(())
    }
}

pub fn expect_response(conn: &Connection, response: &Body) -> Result<(), Error> {
    if conn.receive()?.1 != *response {
        return Err(Error::Protocol("it is not the expected response"));
    }
    Ok(())
}

fn time_ago(duration: Duration) -> Option<Time> {
    let time = UNIX_EPOCH.elapsed().ok()?.checked_sub(duration)?;
    Some(Time {
        seconds: time.as_secs().try_into().ok()?,
        nanos: time.subsec_nanos(),
    })
}
