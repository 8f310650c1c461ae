//! The standby node's role in a replication: serves the source's connections, one at a time, and reports its
//! state to the managers.

use std::pin::Pin;
use std::time::Duration;

use futures_util::future::OptionFuture;
use skep_common::watch_channel::publish;
use skep_model::{RecoveryTimes, ReplicationAssignment, ReplicationStatus};
use skep_storage::replication::StandbyStatus;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::store::StandbyStore;
use crate::error::{RETRY_TIMEOUT, VolumeError};
use crate::process::TRANSFER;
use crate::task_set::until;
use crate::transport::listener::{AcceptedConnection, Listener};

/// How often an initial sync reports its progress. Each report is an entry in the Raft log.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

pub async fn run(
    standby_store: &StandbyStore,
    listener: &Listener,
    assignment: watch::Receiver<ReplicationAssignment>,
    generation: u64,
    status: &watch::Sender<ReplicationStatus>,
) {
    let id = assignment.borrow().id.clone();
    let report_error = |error: VolumeError| {
        let reported = ReplicationStatus {
            error: error.text.clone(),
            ..status.borrow().clone()
        };
        if publish(status, reported) {
            tracing::warn!(%id, error = error.text, "cannot store a standby copy");
        }
    };
    let state = loop {
        match standby_store.load_state(&id).await {
            Ok(state) => break watch::Sender::new(state),
            Err(error) => report_error(error),
        }
        sleep(RETRY_TIMEOUT / 10).await;
    };
    let (port, connections) = listener.open(id.to_string()).await;
    let session = |accepted| {
        serve(
            standby_store,
            assignment.borrow().clone(),
            generation,
            accepted,
            &state,
        )
    };
    tokio::join!(
        accept(connections, &assignment, session, report_error),
        publish_status(state.subscribe(), port, status)
    );
}

/// Serves the newest connection, unless the replication is paused.
async fn accept<C, F: Future<Output = Result<(), VolumeError>>>(
    mut connections: mpsc::Receiver<C>,
    assignment: &watch::Receiver<ReplicationAssignment>,
    serve: impl Fn(C) -> F,
    report: impl Fn(VolumeError),
) {
    let mut session: Option<Pin<Box<F>>> = None;
    loop {
        tokio::select! {
            // A new connection means that the source has abandoned the previous one, even if it still looks
            // open here.
            Some(connection) = connections.recv() => {
                let is_paused = assignment.borrow().is_paused;
                session = (!is_paused).then(|| Box::pin(serve(connection)));
            }
            () = until(assignment, |assignment| assignment.is_paused), if session.is_some() => session = None,
            Some(ended) = OptionFuture::from(session.as_mut()) => {
                session = None;
                // Report only permanent errors. The source already reports a broken connection.
                ended.err().filter(|error| !error.is_transient).map(&report);
            }
            else => return,
        }
    }
}

async fn serve(
    standby_store: &StandbyStore,
    assignment: ReplicationAssignment,
    generation: u64,
    (number, connection): AcceptedConnection,
    state: &watch::Sender<StandbyStatus>,
) -> Result<(), VolumeError> {
    let handshake = connection.handshake.clone();
    let before = *state.borrow();
    let (location, options) = standby_store.prepare(&handshake, before, generation).await?;
    let stream = connection.accept().await?;
    match handshake.recovery_point {
        // Mark the error as transient, so that this node does not report it. The source receives the error,
        // and the standby itself is fine.
        Some(at) => TRANSFER
            .send_back(stream, location, number, at, options)
            .await
            .map_err(|error| VolumeError::transient(error.to_string())),
        None => match TRANSFER
            .run_standby(stream, location, assignment.volumes.len(), options, state)
            .await
        {
            Err(skep_storage::Error::Peer { text, .. }) => Err(VolumeError::transient(text)),
            Err(error @ skep_storage::Error::DiskFull { .. })
                if standby_store.load_state(&assignment.id).await?.times.is_none() =>
            {
                standby_store.discard(&assignment.id).await?;
                state.send_replace(StandbyStatus::default());
                Err(error.into())
            }
            result => Ok(result?),
        },
    }
}

/// Publishes the standby's status. An error stays in the status until the standby makes progress again.
async fn publish_status(
    mut state: watch::Receiver<StandbyStatus>,
    port: u16,
    status: &watch::Sender<ReplicationStatus>,
) {
    loop {
        let (current, previous) = (*state.borrow_and_update(), status.borrow().clone());
        let has_newer_point =
            current.times.map(|times| times.newest_at) > previous.times.map(|times| times.newest_at);
        let has_advanced = previous.port.is_none() || has_newer_point || current.bytes > previous.bytes;
        let reported = ReplicationStatus {
            error: if has_advanced {
                String::new()
            } else {
                previous.error
            },
            is_relayed: false,
            port: Some(port.into()),
            times: current.times.map(|times| RecoveryTimes {
                newest_at: times.newest_at,
                changed_at: times.changed_at,
                oldest_at: times.oldest_at,
            }),
            pause_ms: current.pause_ms,
            bytes: current.bytes,
            history_bytes: current.history_bytes,
        };
        publish(status, reported);
        if current.times.is_none() {
            sleep(PROGRESS_INTERVAL).await;
        }
        if state.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_timeline::Timeline;

    #[tokio::test(start_paused = true)]
    async fn a_newer_connection_or_a_pause_ends_the_session() {
        let log = &Timeline::new();
        let item = watch::Sender::new(ReplicationAssignment::default());
        let (source, connections) = mpsc::channel(1);
        let serve = |name| async move {
            match name {
                "full" => Err(VolumeError::permanent(name)),
                "reset" => Err(VolumeError::transient(name)),
                _ => log.task(name).await,
            }
        };
        let script = async {
            for (second, name) in (1..).zip(["full", "reset", "a", "b"]) {
                source.send(name).await.unwrap();
                log.at(second).await;
            }
            item.send_modify(|item| item.is_paused = true);
            log.at(10).await;
            source.send("c").await.unwrap();
            log.at(20).await;
        };
        let events = log
            .run(
                accept(connections, &item.subscribe(), serve, |error| {
                    log.record(error.text)
                }),
                script,
            )
            .await;
        assert_eq!(events, "0 full, 2 start a, 3 stop a, 3 start b, 4 stop b");
    }

    #[tokio::test(start_paused = true)]
    async fn progress_is_throttled_and_only_progress_clears_an_error() {
        let log = Timeline::new();
        let held = watch::Sender::new(StandbyStatus::default());
        let status = watch::Sender::new(ReplicationStatus::default());
        let script = async {
            log.at(1).await;
            held.send_modify(|held| held.bytes = 5);
            sleep(PROGRESS_INTERVAL / 4).await;
            assert_eq!(status.borrow().bytes, 0);
            log.at(5).await;
            assert_eq!(status.borrow().bytes, 5);
            status.send_modify(|status| status.error = "full".into());
            held.send_modify(|_| {});
            log.at(10).await;
            assert_eq!(status.borrow().error, "full");
            held.send_modify(|held| held.times.get_or_insert_default().newest_at = 1);
            log.at(11).await;
            assert_eq!(status.borrow().error, "");
        };
        assert_eq!(
            log.run(publish_status(held.subscribe(), 1, &status), script)
                .await,
            ""
        );
    }
}
