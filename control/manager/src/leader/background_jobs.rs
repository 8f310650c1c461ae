//! Lets other crates run jobs beside the leader's loops: ordering certificates, sending alerts, starting backups
//! and planning volume replication. These jobs store their decisions with `propose_as_leader`, because a job
//! learns of a leader change only after a delay.

use std::future::pending;
use std::sync::Arc;

use tokio::sync::watch;

use crate::Manager;

/// Runs `work` whenever this node's manager is the leader, and cancels it when leadership is lost. Returns
/// when the sender of `manager` is dropped.
pub async fn run_while_leader<W: Future<Output = ()>>(
    mut manager: watch::Receiver<Option<Arc<Manager>>>,
    work: impl Fn(Arc<Manager>) -> W,
) {
    loop {
        let current = manager.borrow_and_update().clone();
        let leading = async {
            if let Some(current) = current {
                while_set(current.is_leading(), || work(current.clone())).await;
            }
            pending::<()>().await
        };
        tokio::select! {
            () = leading => {}
            changed = manager.changed() => if changed.is_err() { return },
        }
    }
}

/// Starts `work` each time `flag` becomes true, and cancels it when `flag` changes again. If `work` finishes
/// earlier, it is not restarted before that change. Returns when the sender is dropped.
async fn while_set<W: Future<Output = ()>>(mut flag: watch::Receiver<bool>, work: impl Fn() -> W) {
    loop {
        let is_set = *flag.borrow_and_update();
        let working = async {
            if is_set {
                work().await;
            }
            pending::<()>().await
        };
        tokio::select! {
            biased;
            changed = flag.changed() => if changed.is_err() { return },
            () = working => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::mpsc;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_term_restarts_the_job() {
        let (is_leading, flag) = watch::channel(false);
        let (started, mut jobs) = mpsc::unbounded_channel();
        let runner = tokio::spawn(while_set(flag, move || {
            let (running, job) = watch::channel(());
            started.send(job).unwrap();
            async move {
                let _running = running;
                pending().await
            }
        }));
        let settle = || sleep(Duration::from_secs(1));
        settle().await;
        assert!(jobs.is_empty());

        is_leading.send_replace(true);
        let first = jobs.recv().await.unwrap();
        // The job must not carry its state into the next term, even if it misses the gap.
        is_leading.send_replace(false);
        is_leading.send_replace(true);
        let second = jobs.recv().await.unwrap();
        assert!(first.has_changed().is_err() && second.has_changed().is_ok());

        is_leading.send_replace(false);
        settle().await;
        assert!(second.has_changed().is_err() && jobs.is_empty());
        drop(is_leading);
        runner.await.unwrap();
    }
}
