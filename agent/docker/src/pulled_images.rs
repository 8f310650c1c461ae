//! Stores the ledger of pulled images (`core/image_ledger.rs`) in `pulled-images.json`, and keeps it in line with
//! the Engine. If the file is lost, its images count as the user's.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use skep_common::checksummed_file::{self, Content};
use skep_host::error_format::chain;
use tokio::sync::Notify;

use crate::core::image_ledger::Ledger;

#[derive(Debug)]
pub struct PulledImages {
    path: PathBuf,
    ledger: Mutex<Ledger>,
    /// The file's content. The lock orders the writes.
    stored: tokio::sync::Mutex<Vec<u8>>,
    /// Notified after each pull.
    pub pulled: Notify,
    /// Notified after anybody has removed an image or a tag.
    pub removed: Notify,
}

impl PulledImages {
    pub fn load(state_dir: &Path) -> PulledImages {
        let path = state_dir.join("pulled-images.json");
        let ledger = match checksummed_file::read(&path) {
            Content::Missing => Ok(Ledger::default()),
            Content::Intact(bytes) => serde_json::from_slice(&bytes).map_err(|error| error.to_string()),
            Content::Damaged(reason) => Err(reason),
        };
        let ledger: Ledger = ledger.unwrap_or_else(|reason| {
            tracing::warn!(path = %path.display(), reason, "the images that were pulled so far will stay");
            Ledger::default()
        });
        PulledImages {
            path,
            stored: serde_json::json!(ledger).to_string().into_bytes().into(),
            ledger: Mutex::new(ledger),
            pulled: Notify::new(),
            removed: Notify::new(),
        }
    }

    /// Reads or changes the ledger in memory.
    pub fn with<T>(&self, work: impl FnOnce(&mut Ledger) -> T) -> T {
        work(&mut self.ledger.lock())
    }

    /// Writes the ledger if it has changed. The next call repeats a write that has failed.
    pub async fn store(&self) {
        let mut stored = self.stored.lock().await;
        let content = self.with(|ledger| serde_json::json!(ledger).to_string().into_bytes());
        if content == *stored {
            return;
        }
        match checksummed_file::write(&self.path, &content, true) {
            Ok(()) => *stored = content,
            Err(error) => {
                tracing::warn!(path = %self.path.display(), error = %chain(&error), "record the pulled images")
            }
        }
    }

    /// Marks a pull as in flight, until the result is dropped.
    pub(crate) fn begin<'a>(&'a self, name: &'a str) -> InFlight<'a> {
        self.with(|ledger| ledger.begin_pull(name));
        InFlight(self, name)
    }
}

pub(crate) struct InFlight<'a>(&'a PulledImages, &'a str);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.with(|ledger| ledger.end_pull(self.1));
    }
}
