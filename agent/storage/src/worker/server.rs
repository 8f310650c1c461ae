//! Executes the requests of `client.rs` in a worker.

use std::io;

use tokio::sync::watch;

use super::channel::{Channel, inherited_socket, serve};
use super::protocol::{ReplicatorRequest, Request, SenderRequest};
use crate::replication::{Replicator, StandbyStatus, run_standby, send_back, unpack};
use crate::{Error, Progress, Sender, measure, receive};

/// The main function of the program that a [`Launcher`](super::Launcher) starts.
///
/// # Errors
/// See [`serve`].
pub async fn serve_transfer() -> io::Result<()> {
    serve(handle).await
}

async fn handle(channel: &mut Channel) -> Result<(), Error> {
    let stream = inherited_socket(io::stdout()).map_err(Error::worker)?;
    let (request, options) = channel.request().await?;
    match request {
        Request::Measure { dir } => return channel.respond(measure(&dir, options).await?).await,
        Request::Receive { dir } => receive(stream, &dir, options).await?,
        Request::SendBack { location, number, at } => {
            send_back(stream, &location, number, at, options).await?
        }
        Request::Unpack { location, at, dirs } => unpack(&location, at, dirs, options).await?,
        Request::Standby { location, dirs } => {
            let (status, mut progress) = watch::channel(StandbyStatus::default());
            let work = async { Err(run_standby(stream, &location, dirs, options, status).await) };
            return channel.with_progress(&mut progress, work).await;
        }
        Request::Send { dir } => {
            let (progress_tx, progress) = watch::channel(Progress::default());
            let sender = Sender::start(stream, &dir, options, progress_tx).await?;
            return serve_sender(channel, sender, progress).await;
        }
        Request::Replicate { dirs } => {
            return serve_replicator(channel, Replicator::start(stream, dirs, options).await?).await;
        }
    }
    channel.respond(()).await
}

async fn serve_sender(
    channel: &mut Channel,
    mut sender: Sender,
    mut progress: watch::Receiver<Progress>,
) -> Result<(), Error> {
    channel.respond(()).await?;
    loop {
        let request = tokio::select! {
            request = channel.request() => request?,
            error = sender.wait_for_failure() => return Err(error),
        };
        let pass = match request {
            SenderRequest::Pass => channel.with_progress(&mut progress, sender.pass()).await?,
            SenderRequest::CatchUp => channel.with_progress(&mut progress, sender.catch_up()).await?,
            SenderRequest::Finish => break,
        };
        channel.respond(pass).await?;
    }
    let pass = channel.with_progress(&mut progress, sender.finish()).await?;
    channel.respond(pass).await
}

async fn serve_replicator(channel: &mut Channel, mut replicator: Replicator) -> Result<(), Error> {
    channel.respond(()).await?;
    loop {
        let request = tokio::select! {
            request = channel.request() => request?,
            error = replicator.wait_for_failure() => return Err(error),
        };
        match request {
            ReplicatorRequest::CatchUp => channel.respond(replicator.catch_up().await?).await?,
            ReplicatorRequest::Capture => channel.respond(replicator.capture().await?).await?,
            ReplicatorRequest::EndRound(commit) => {
                replicator.end_round(commit).await?;
                channel.respond(()).await?;
            }
        }
    }
}
