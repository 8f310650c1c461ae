//! The target's steps in a move: prepare, receive each volume next to its final path, install all of them,
//! and clean up. Decides when the copy counts as complete.

use std::future::poll_fn;
use std::task::Poll;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use skep_model::{MoveAssignment, MovePhase, MoveStatus, ReplicationId};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use super::shared_steps::{clean_up, until_decided};
use crate::error::{RETRY_DELAY, RETRY_TIMEOUT, VolumeError};
use crate::task_set::until;

/// The I/O operations of the target node.
#[async_trait]
pub trait Target: Sync {
    /// A connection from the source for one volume.
    type Connection: Send;

    /// Checks that the tasks can start here, and pulls their images.
    async fn prepare(&self) -> Result<(), VolumeError>;
    /// Whether an earlier run of the agent has received everything.
    async fn has_all(&self) -> Result<bool, VolumeError>;
    /// Returns the TCP port, and the connections with their volume indexes. Listening ends when the receiver
    /// is dropped.
    async fn listen(&self) -> (u16, mpsc::Receiver<(usize, Self::Connection)>);
    /// Receives one volume. Succeeds only after the source's last pass, with the data on disk.
    async fn receive(&self, connection: Self::Connection) -> Result<(), VolumeError>;
    /// Restores the data from this node's standby copy. A failover uses this instead of `receive`.
    /// Idempotent.
    async fn unpack(&self, replication_id: &ReplicationId) -> Result<(), VolumeError>;
    /// Records that everything was received, and installs the copies. Idempotent.
    async fn install(&self) -> Result<(), VolumeError>;
    /// After a failed move, restores the previous data. Returns the names of retained data. Idempotent.
    async fn clean_up(&self, is_moved: bool) -> Result<Vec<String>, VolumeError>;
}

pub async fn run(
    host: &impl Target,
    assignment: watch::Receiver<MoveAssignment>,
    status: &watch::Sender<MoveStatus>,
) {
    until_decided(
        &assignment,
        status,
        receive_and_install(host, &assignment, status),
    )
    .await;
    let is_moved = assignment.borrow().phase() == MovePhase::Moved;
    clean_up(status, || host.clean_up(is_moved)).await;
}

async fn receive_and_install(
    host: &impl Target,
    assignment: &watch::Receiver<MoveAssignment>,
    status: &watch::Sender<MoveStatus>,
) -> Result<(), VolumeError> {
    if !with_retries(|| host.has_all()).await? {
        with_retries(|| host.prepare()).await?;
        let MoveAssignment {
            volumes,
            replication_id,
            ..
        } = assignment.borrow().clone();
        if let Some(replication_id) = replication_id {
            with_retries(|| host.unpack(&replication_id)).await?;
        } else {
            let (port, connections) = host.listen().await;
            status.send_modify(|status| (status.is_ready, status.port) = (true, port.into()));
            receive_all(host, connections, volumes.len()).await?;
        }
    }
    // Install the copies only once this node has seen the `Sending` phase. The source may see that phase
    // first, and finish its last pass before the updated assignment arrives here.
    until(assignment, |assignment| assignment.phase() == MovePhase::Sending).await;
    with_retries(|| host.install()).await?;
    status.send_modify(|status| status.is_complete = true);
    Ok(())
}

/// Repeats a step while its error is transient. For example, Docker may still be starting after a reboot.
async fn with_retries<T, F: Future<Output = Result<T, VolumeError>>>(
    step: impl Fn() -> F,
) -> Result<T, VolumeError> {
    let began = Instant::now();
    loop {
        match step().await {
            Err(error) if error.is_transient && began.elapsed() < RETRY_TIMEOUT => {}
            other => return other,
        }
        sleep(RETRY_DELAY).await;
    }
}

type Sessions<'a> = Vec<Option<BoxFuture<'a, Result<(), VolumeError>>>>;

/// Receives all volumes, and returns once each has had its last pass. A new connection for a volume replaces
/// its old connection.
async fn receive_all<T: Target>(
    host: &T,
    mut connections: mpsc::Receiver<(usize, T::Connection)>,
    count: usize,
) -> Result<(), VolumeError> {
    let mut sessions: Sessions = (0..count).map(|_| None).collect();
    let mut is_complete = vec![false; count];
    while is_complete.contains(&false) {
        tokio::select! {
            Some((number, connection)) = connections.recv() => {
                is_complete[number] = false;
                sessions[number] = Some(host.receive(connection));
            }
            (number, result) = next_finished(&mut sessions) => match result {
                Ok(()) => is_complete[number] = true,
                Err(error) if error.is_transient => tracing::info!(error = error.text, "a move of volumes waits for its source"),
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

/// Runs all sessions until one ends, and removes that session.
async fn next_finished(sessions: &mut Sessions<'_>) -> (usize, Result<(), VolumeError>) {
    poll_fn(|context| {
        for (number, session) in sessions.iter_mut().enumerate() {
            if let Some(Poll::Ready(result)) = session.as_mut().map(|session| session.as_mut().poll(context))
            {
                *session = None;
                return Poll::Ready((number, result));
            }
        }
        Poll::Pending
    })
    .await
}
