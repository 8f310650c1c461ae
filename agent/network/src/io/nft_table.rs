//! An nftables table that a step replaces as a whole. A slow `nft` goes on in the background, so that it
//! delays no other step.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::io::nft;
use crate::io::tool_error::ToolError;

/// How long [`NftTable::sync`] waits for `nft`. It usually takes a few milliseconds.
const FOREGROUND_TIME: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct NftTable {
    /// Describes the update in errors.
    operation: &'static str,
    /// The script of the last update; empty if it has failed, or the table's state is unknown.
    script: String,
    background: Option<BackgroundUpdate>,
    /// The error of the last update that has ended. It is reported until an update succeeds.
    failure: Option<Arc<ToolError>>,
    background_ended: watch::Sender<()>,
}

#[derive(Debug)]
struct BackgroundUpdate {
    result: oneshot::Receiver<Result<(), ToolError>>,
    _task: AbortOnDropHandle<()>,
}

impl NftTable {
    /// `background_ended` changes when an update in the background has ended. The owner must then call
    /// [`Self::sync`] again.
    pub fn new(operation: &'static str, background_ended: watch::Sender<()>) -> Self {
        Self {
            operation,
            script: String::new(),
            background: None,
            failure: None,
            background_ended,
        }
    }

    /// Subscribes to the sender that [`Self::new`] got.
    pub fn background_ended(&self) -> watch::Receiver<()> {
        self.background_ended.subscribe()
    }

    /// Records that another program removed the table, so that the next [`Self::sync`] installs it again.
    pub fn invalidate(&mut self) {
        self.script.clear();
    }

    /// Runs `script` in one transaction if it has changed. Returns whether it is in force; otherwise `nft`
    /// is still running. At most one `nft` runs at a time, so an older script never overwrites a newer one.
    ///
    /// # Errors
    /// Fails if `nft` is missing, refuses the script or times out. The old table then stays in force.
    pub async fn sync(&mut self, script: String) -> Result<bool, Arc<ToolError>> {
        let operation = self.operation;
        self.sync_with(
            script,
            |script| async move { nft::apply(operation, &script).await },
        )
        .await
    }

    async fn sync_with<F>(
        &mut self,
        script: String,
        apply: impl FnOnce(String) -> F,
    ) -> Result<bool, Arc<ToolError>>
    where
        F: Future<Output = Result<(), ToolError>> + Send + 'static,
    {
        let follows_slow_update = self.background.is_some();
        if let Some(background) = &mut self.background {
            match background.result.try_recv() {
                Ok(result) => self.finish(result)?,
                Err(TryRecvError::Empty) => return self.unfinished(),
                // The runtime has cancelled the task.
                Err(TryRecvError::Closed) => self.invalidate(),
            }
            self.background = None;
        }
        if script == self.script {
            return Ok(true);
        }
        self.script.clone_from(&script);
        let mut update = Box::pin(apply(script));
        // If every `nft` is slow and the script keeps changing, it would never be in force in the background.
        if follows_slow_update {
            return self.finish(update.await).map(|()| true);
        }
        if let Ok(result) = timeout(FOREGROUND_TIME, &mut update).await {
            return self.finish(result).map(|()| true);
        }
        let (sender, result) = oneshot::channel();
        let ended = self.background_ended.clone();
        let task = tokio::spawn(async move {
            // The send fails only if the table has been dropped.
            drop(sender.send(update.await));
            ended.send_replace(());
        });
        let _task = AbortOnDropHandle::new(task);
        self.background = Some(BackgroundUpdate { result, _task });
        self.unfinished()
    }

    fn finish(&mut self, result: Result<(), ToolError>) -> Result<(), Arc<ToolError>> {
        let result = result.map_err(Arc::new);
        self.background = None;
        self.failure = result.clone().err();
        result.inspect_err(|_| self.invalidate())
    }

    fn unfinished(&self) -> Result<bool, Arc<ToolError>> {
        self.failure.clone().map_or(Ok(false), Err)
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use tokio::time::sleep;

    use super::*;

    const SLOW: Duration = Duration::from_secs(3);
    const HANGS: Duration = Duration::from_secs(10);

    /// A table with a scripted `nft`.
    struct Fixture {
        table: NftTable,
        ended: watch::Receiver<()>,
        applied: Arc<Mutex<Vec<String>>>,
    }

    impl Fixture {
        fn new() -> Self {
            let (sender, ended) = watch::channel(());
            Self {
                table: NftTable::new("replace the table", sender),
                ended,
                applied: Arc::default(),
            }
        }

        async fn sync(&mut self, script: &str, takes: Duration) -> Result<bool, String> {
            let applied = self.applied.clone();
            let apply = |script| async move {
                sleep(takes).await;
                if takes == HANGS {
                    return Err(ToolError::TimedOut("nft", "end", takes));
                }
                applied.lock().push(script);
                Ok(())
            };
            let result = self.table.sync_with(script.to_string(), apply).await;
            result.map_err(|error| error.to_string())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_newer_script_runs_after_the_slow_one() {
        let mut nft = Fixture::new();
        assert_eq!(nft.sync("old", SLOW).await, Ok(false));
        assert_eq!(nft.sync("new", Duration::ZERO).await, Ok(false));
        nft.ended.changed().await.unwrap();
        assert_eq!(nft.sync("new", SLOW).await, Ok(true));
        assert_eq!(nft.sync("new", Duration::ZERO).await, Ok(true));
        assert_eq!(*nft.applied.lock(), ["old", "new"]);
        assert!(!nft.ended.has_changed().unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn a_table_that_is_lost_during_an_update_is_written_again() {
        let mut nft = Fixture::new();
        assert_eq!(nft.sync("rules", SLOW).await, Ok(false));
        nft.table.invalidate();
        nft.ended.changed().await.unwrap();
        assert_eq!(nft.sync("rules", Duration::ZERO).await, Ok(true));
        assert_eq!(*nft.applied.lock(), ["rules", "rules"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_is_reported_until_an_update_succeeds() {
        let failure = Err("nft timed out: it did not end within 10 s".to_string());
        let mut nft = Fixture::new();
        assert_eq!(nft.sync("rules", HANGS).await, Ok(false));
        nft.ended.changed().await.unwrap();
        assert_eq!(nft.sync("rules", SLOW).await, failure);
        assert_eq!(nft.sync("rules", SLOW).await, failure);
        nft.ended.changed().await.unwrap();
        assert_eq!(nft.sync("rules", SLOW).await, Ok(true));
        assert_eq!(*nft.applied.lock(), ["rules"]);
    }

    #[tokio::test(start_paused = true)]
    async fn dropping_the_table_cancels_its_update() {
        let mut nft = Fixture::new();
        assert_eq!(nft.sync("rules", SLOW).await, Ok(false));
        drop(nft.table);
        sleep(SLOW * 2).await;
        assert_eq!(*nft.applied.lock(), [""; 0]);
    }
}
