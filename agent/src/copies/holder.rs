//! The holder's part in a copy: serves the source's connections, one at a time, and tells the managers what it has.

use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use skep_swarm::model::{CopyItem, CopyStatus};
use skep_volume::copies::Held;
use tokio::sync::watch;
use tokio::time::sleep;

use super::shelf::Shelf;
use crate::moves::door::{Arrival, Door};
use crate::moves::fault::{Fault, PATIENCE, until};
use crate::publish::publish;
use crate::volumes::process::TRANSFER;

/// Each report of a first copy's progress is an entry in the Raft log.
const PROGRESS: Duration = Duration::from_secs(2);

pub async fn run(
    shelf: &Shelf,
    door: &Door,
    item: watch::Receiver<CopyItem>,
    generation: u64,
    status: &watch::Sender<CopyStatus>,
) {
    let id = item.borrow().id.clone();
    let note = |fault: Fault| {
        let told = CopyStatus {
            error: fault.text.clone(),
            ..status.borrow().clone()
        };
        if publish(status, told) {
            tracing::warn!(id, error = fault.text, "cannot hold a copy of volumes");
        }
    };
    let held = loop {
        match shelf.held(&id).await {
            Ok(held) => break watch::Sender::new(held),
            Err(fault) => note(fault),
        }
        sleep(PATIENCE / 10).await;
    };
    let (port, mut connections) = door.open(id.clone()).await;
    let serving = async {
        let mut session: Option<BoxFuture<Result<(), Fault>>> = None;
        loop {
            tokio::select! {
                // The source has given up an earlier connection that still looks open here.
                Some(arrival) = connections.recv() => {
                    let item = item.borrow().clone();
                    session = (!item.is_paused).then(|| Box::pin(serve(shelf, item, generation, arrival, &held)) as _);
                }
                () = until(&item, |item| item.is_paused), if session.is_some() => session = None,
                Some(ended) = OptionFuture::from(session.as_mut()) => {
                    session = None;
                    // The source reports a broken connection itself.
                    ended.err().filter(|fault| !fault.is_transient).map(note);
                }
                else => return,
            }
        }
    };
    tokio::join!(serving, tell(held.subscribe(), port, status));
}

async fn serve(
    shelf: &Shelf,
    item: CopyItem,
    generation: u64,
    (number, connection): Arrival,
    held: &watch::Sender<Held>,
) -> Result<(), Fault> {
    let greeting = connection.greeting.clone();
    let before = *held.borrow();
    let (location, options) = shelf.prepare(&greeting, before, generation).await?;
    let line = connection.welcome().await?;
    match greeting.wanted_at {
        // The source gets the error, and the copy is not at fault.
        Some(at) => TRANSFER
            .send_back(line, location, number, at, options)
            .await
            .map_err(|error| Fault::transient(error.to_string())),
        None => match TRANSFER
            .hold(line, location, item.volumes.len(), options, held)
            .await
        {
            Err(skep_volume::Error::Peer { text, .. }) => Err(Fault::transient(text)),
            Err(error @ skep_volume::Error::Full { .. }) if shelf.held(&item.id).await?.at == 0 => {
                shelf.discard(&item.id).await?;
                held.send_replace(Held::default());
                Err(error.into())
            }
            result => Ok(result?),
        },
    }
}

/// An error stays in the status until the copy advances again.
async fn tell(mut held: watch::Receiver<Held>, port: u16, status: &watch::Sender<CopyStatus>) {
    loop {
        let (now, known) = (*held.borrow_and_update(), status.borrow().clone());
        let has_advanced = known.port.is_none() || now.at > known.at || now.bytes > known.bytes;
        let told = CopyStatus {
            error: if has_advanced { String::new() } else { known.error },
            is_relayed: false,
            port: Some(port.into()),
            at: now.at,
            changed_at: now.changed_at,
            oldest_at: now.oldest_at,
            pause_ms: now.pause_ms,
            bytes: now.bytes,
            history_bytes: now.history_bytes,
        };
        publish(status, told);
        if now.at == 0 {
            sleep(PROGRESS).await;
        }
        if held.changed().await.is_err() {
            return;
        }
    }
}
