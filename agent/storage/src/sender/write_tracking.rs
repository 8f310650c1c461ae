//! Decides which files of a session the kernel watches (`io/tracer.rs`): the largest ones, on ext4 and XFS.

use std::cmp::Reverse;
use std::io;

use skep_common::chain;

use crate::core::entry::Tree;
use crate::io::root_dir::RootDir;
use crate::io::tracer::{Changes, Watch};

/// The min size of a traced file. Smaller files take only milliseconds to read completely.
const MIN_TRACED_BYTES: u64 = 20 << 20;
/// The max number of traced files per session. All sessions of a process share the kernel's filter.
const MAX_TRACED_FILES: usize = 120;

#[derive(Default)]
pub struct WriteTracker {
    watch: Option<Watch>,
    has_failed: bool,
    /// The inodes of the large files in the last scan, largest first. `None` before the first scan.
    inodes: Option<Vec<u64>>,
}

impl WriteTracker {
    /// Whether the directory must be scanned before the next pass, to select the large files to trace. That
    /// way, the kernel already traces those files when the pass reads them.
    pub fn needs_scan(&self, dir: &RootDir) -> bool {
        self.inodes.is_none() && dir.can_be_traced()
    }

    pub fn select_files(&mut self, tree: &Tree) {
        let mut large: Vec<_> = tree
            .values()
            .map(|entry| entry.stamp)
            .filter(|stamp| stamp.size >= MIN_TRACED_BYTES)
            .collect();
        large.sort_by_key(|stamp| Reverse(stamp.size));
        self.inodes = Some(
            large
                .iter()
                .take(MAX_TRACED_FILES)
                .map(|stamp| stamp.inode.number)
                .collect(),
        );
    }

    /// Returns the blocks that were written since the last call. The caller must then sync the file system.
    pub fn take_changes(&mut self, dir: &RootDir) -> Changes {
        if let Err(error) = self.update_watch(dir) {
            tracing::info!(error = %chain(&error), "the kernel's tracer cannot be used, so a copy reads each changed file completely");
            self.watch = None;
            self.has_failed = true;
        }
        self.watch
            .as_ref()
            .map(|watch| watch.changes(true))
            .unwrap_or_default()
    }

    /// Like [`Self::take_changes`], but keeps the record of written blocks. This is for a pass that does not
    /// sync: the pages stay dirty, so the next pass has to read them again.
    pub fn changes(&self, dir: &RootDir) -> Changes {
        self.watch
            .as_ref()
            .filter(|_| dir.can_be_traced())
            .map(|watch| watch.changes(false))
            .unwrap_or_default()
    }

    fn update_watch(&mut self, dir: &RootDir) -> io::Result<()> {
        let inodes = self.inodes.as_deref().unwrap_or_default();
        if inodes.is_empty() || self.has_failed || !dir.can_be_traced() {
            self.watch = None;
            return Ok(());
        }
        match &self.watch {
            Some(watch) => watch.set_inodes(inodes),
            None => self.watch.insert(Watch::start(dir)?).set_inodes(inodes),
        }
    }
}
