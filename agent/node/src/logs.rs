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

/// Logs sent at a time.
const LOGS: usize = 256;
/// How long a further log waits for a place before its reader gets an error. Logs that are followed keep their places.
const PATIENCE: Duration = Duration::from_secs(30);
/// Pieces that wait for a slow reader; the Engine waits when it is full.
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

    /// Begins to send a log; answers at once.
    pub fn send(&self, order: LogRequest) {
        let logs = self.clone();
        tokio::spawn(async move { logs.view.shutdown.run_until_cancelled(logs.one(order)).await });
    }

    async fn one(&self, order: LogRequest) {
        let (sender, pieces) = mpsc::channel(PIECES);
        let reading = async {
            self.read(&order, sender).await;
            // The stream ends with the sender, and the call with the stream.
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
        // The manager waits for a sign that the log begins, also of one that says nothing yet.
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
