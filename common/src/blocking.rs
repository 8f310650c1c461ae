//! Runs blocking work, such as a write to a disk that may hang, outside the threads of the async runtime.

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{block_in_place, spawn_blocking};

/// Runs `work` on another thread. The work continues even if the future is dropped. A panic in `work` is
/// propagated to the caller.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let done = spawn_blocking(work).await;
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
}

/// Runs blocking `work` on this thread. The runtime first moves its other tasks to another thread. The caller
/// cannot be cancelled meanwhile, so the work never outlives a lock that the caller holds.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => block_in_place(work),
        _ => work(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_blocking_in_place() {
        let blocked = tokio::spawn(async {
            let (sender, receiver) = mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            in_place(|| receiver.recv_timeout(Duration::from_secs(60)))
        });
        blocked.await.unwrap().unwrap();
    }
}
