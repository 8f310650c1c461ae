//! Sends the logs of this node's containers to managers for `docker service logs`. Limits how many logs are sent at a time, and
//! refuses further requests. `control/src/api/logs/gather.rs` merges the logs of several tasks.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use skep_api::container_log;
use skep_host::causes::chain;
use skep_manager::{LogChunk, LogRequest};
use tokio::sync::{Semaphore, mpsc};

use crate::common::View;

/// Max number of logs that are streamed concurrently.
const LOGS: usize = 256;
/// How long another log waits for a permit before its reader gets an error. Followed logs keep their permits.
const PATIENCE: Duration = Duration::from_secs(30);
/// Number of chunks buffered for a slow reader. A full buffer applies backpressure to the Engine.
const PIECES: usize = 4;

/// Sends logs until shutdown.
#[derive(Clone)]
pub struct Logs {
    engine_socket: PathBuf,
    view: View,
    places: Arc<Semaphore>,
}

impl Logs {
    pub fn new(engine_socket: PathBuf, view: View) -> Logs {
        Logs {
            engine_socket,
            view,
            places: Arc::new(Semaphore::new(LOGS)),
        }
    }

    /// Starts sending a log in the background.
    pub fn send(&self, order: LogRequest) {
        let logs = self.clone();
        tokio::spawn(async move { logs.view.shutdown.run_until_cancelled(logs.one(order)).await });
    }

    async fn one(&self, order: LogRequest) {
        let (sender, pieces) = mpsc::channel(PIECES);
        let reading = async {
            self.read(&order, sender).await;
            // Dropping the sender ends the stream, which ends the RPC.
            std::future::pending::<()>().await;
        };
        tokio::select! {
            sent = self.view.client.publish_log(&order, pieces) => if let Err(error) = sent {
                tracing::info!(container = order.container_id, error = %chain(&error), "a log was not sent");
            },
            () = reading => {}
        }
    }

    async fn read(&self, order: &LogRequest, sender: mpsc::Sender<LogChunk>) {
        let piece = |data: Vec<u8>, failure: String| LogChunk {
            id: order.id.clone(),
            data,
            failure,
        };
        // The manager waits for a first chunk, so send an empty one in case the log has no output yet.
        if sender.send(piece(Vec::new(), String::new())).await.is_err() {
            return;
        }
        let failure = match tokio::time::timeout(PATIENCE, self.places.acquire()).await {
            Err(_) => Some(format!("this node sends {LOGS} logs already")),
            Ok(_place) => {
                let copying = container_log(&self.engine_socket, &order.container_id, &order.query, |data| {
                    let (sender, piece) = (sender.clone(), piece(data, String::new()));
                    async move { sender.send(piece).await.is_ok() }
                });
                copying.await.err().map(|error| error.to_string())
            }
        };
        if let Some(failure) = failure
            && sender.send(piece(Vec::new(), failure)).await.is_err()
        {
            tracing::debug!("the reader of a log went away");
        }
    }
}
