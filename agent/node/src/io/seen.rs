//! Regularly writes `seen.pb`, which holds the newest Raft index that this node has heard of. From this index, a manager can notice
//! that its own disk was rolled back.

use std::path::{Path, PathBuf};
use std::time::Duration;

use prost::Message;
use skep_common::disk;
use skep_model::Seen;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

/// Between two writes. What is newer is in memory, and goes with every greeting.
const PERIOD: Duration = Duration::from_secs(60);

pub struct SeenFile {
    path: PathBuf,
    written: Option<Instant>,
    /// Counts writes under way: a node that leaves waits for them before it deletes the file.
    writes: TaskTracker,
}

impl SeenFile {
    pub fn new(state_dir: &Path, writes: TaskTracker) -> SeenFile {
        SeenFile {
            path: state_dir.join("seen.pb"),
            written: None,
            writes,
        }
    }

    /// `None` when there is none that can be read: managers ask several nodes.
    pub fn load(&self) -> Option<Seen> {
        let bytes = disk::read(&self.path).ok()?;
        Seen::decode(bytes.as_slice()).ok()
    }

    /// Writes it down, unless that was done lately.
    ///
    /// # Errors
    /// The old file stays, or what is left of it proves nothing.
    pub async fn keep(&mut self, seen: &Seen) -> std::io::Result<()> {
        if self.written.is_some_and(|at| at.elapsed() < PERIOD) {
            return Ok(());
        }
        self.written = Some(Instant::now());
        let (path, bytes) = (self.path.clone(), seen.encode_to_vec());
        let write = self
            .writes
            .spawn_blocking(move || disk::replace_unsynced(&path, &bytes));
        write.await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[skep_sim_kernel::test]
    async fn it_is_written_now_and_then() {
        let dir = tempfile::tempdir().unwrap();
        let seen = |index| Seen {
            index,
            seal: vec![1, 2],
        };
        let mut file = SeenFile::new(dir.path(), TaskTracker::new());
        assert_eq!(file.load(), None);
        file.keep(&seen(5)).await.unwrap();
        file.keep(&seen(6)).await.unwrap();
        assert_eq!(file.load(), Some(seen(5)));
        file.written = None;
        file.keep(&seen(7)).await.unwrap();
        assert_eq!(
            SeenFile::new(dir.path(), TaskTracker::new()).load(),
            Some(seen(7))
        );
    }
}
