//! Runs and checks the copy passes of moves, backups and replications.

use futures_util::future::try_join_all;
use skep_storage::PassStats;
use skep_storage::worker::Sender;

use crate::error::VolumeError;

/// Runs passes on all volumes until another pass would not shorten the final one.
pub async fn catch_up(senders: &mut [Sender]) -> Result<(), VolumeError> {
    let passes: Vec<_> = senders.iter_mut().map(Sender::catch_up).collect();
    ensure_complete(&try_join_all(passes).await?)?;
    // Run one more pass, because a small volume may have changed while a large one was copied.
    if senders.len() > 1 {
        let passes: Vec<_> = senders.iter_mut().map(Sender::pass).collect();
        try_join_all(passes).await?;
    }
    Ok(())
}

/// Fails if the transfer skipped a mount inside a directory. A move or a backup must be complete.
pub fn ensure_complete(passes: &[PassStats]) -> Result<(), VolumeError> {
    match passes.iter().flat_map(|pass| &pass.mounts).next() {
        Some(mount) => Err(VolumeError::permanent(format!(
            "another file system is mounted at {mount} inside the data"
        ))),
        None => Ok(()),
    }
}
