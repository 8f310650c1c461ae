//! The Raft thread. It runs the Raft core, its connections and the election timer, and serves the leader's
//! heartbeats. The manager's other work, such as thousands of sessions, therefore cannot delay a heartbeat.

use std::io;

use tokio::runtime::{Builder, Handle};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// A thread with its own tokio runtime. Dropping this handle ends the thread and cancels its tasks.
pub struct RaftThread {
    runtime: Handle,
    stop: CancellationToken,
    /// Cancelled once the thread has dropped its tasks.
    ended: CancellationToken,
}

impl RaftThread {
    pub fn start() -> io::Result<RaftThread> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let thread = RaftThread {
            runtime: runtime.handle().clone(),
            stop: CancellationToken::new(),
            ended: CancellationToken::new(),
        };
        let (stop, ended) = (thread.stop.clone(), thread.ended.clone().drop_guard());
        std::thread::Builder::new()
            .name("skep-raft".to_string())
            .spawn(move || {
                runtime.block_on(stop.cancelled());
                drop((runtime, ended));
            })?;
        Ok(thread)
    }

    /// Runs `work` on the thread, together with all tasks that it spawns. `work` must not block.
    pub fn spawn<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.runtime.spawn(work)
    }

    /// Ends the thread. Returns once its tasks are gone, so they no longer hold the store open.
    pub async fn stop(&self) {
        self.stop.cancel();
        self.ended.cancelled().await;
    }
}

impl Drop for RaftThread {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
