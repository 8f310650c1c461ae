//! Sends the logs of this node's containers to managers for `docker service logs`. Limits how many logs are
//! sent at a time, and refuses further requests. `control/api/src/logs/collector.rs` merges the logs of
//! several tasks.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use skep_api::container_log;
use skep_host::error_format::chain;
use skep_manager::{LogChunk, LogRequest, NodeClient};
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

/// Max number of logs that are streamed concurrently.
const MAX_LOG_STREAMS: usize = 256;
/// How long a new log stream waits for one of the [`MAX_LOG_STREAMS`] permits before its reader gets an
/// error. A stream that follows a log (`--follow`) keeps its permit.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of chunks buffered for a slow reader. A full buffer applies backpressure to the Engine.
const CHUNK_BUFFER_SIZE: usize = 4;

/// Sends logs until shutdown.
#[derive(Clone)]
pub struct LogStreamer {
    engine_socket: PathBuf,
    client: Arc<NodeClient>,
    shutdown: CancellationToken,
    permits: Arc<Semaphore>,
}

impl LogStreamer {
    pub fn new(engine_socket: PathBuf, client: Arc<NodeClient>, shutdown: CancellationToken) -> LogStreamer {
        LogStreamer {
            engine_socket,
            client,
            shutdown,
            permits: Arc::new(Semaphore::new(MAX_LOG_STREAMS)),
        }
    }

    /// Starts sending a log in the background.
    pub fn send(&self, request: LogRequest) {
        let logs = self.clone();
        tokio::spawn(async move { logs.shutdown.run_until_cancelled(logs.stream_log(request)).await });
    }

    async fn stream_log(&self, request: LogRequest) {
        let (sender, chunks) = mpsc::channel(CHUNK_BUFFER_SIZE);
        let reading = async {
            self.read(&request, sender).await;
            // `read` has dropped the sender, which ends the stream. Wait here so that the RPC can finish.
            std::future::pending::<()>().await;
        };
        tokio::select! {
            sent = self.client.publish_log(&request, chunks) => if let Err(error) = sent {
                tracing::info!(container = request.container_id, error = %chain(&error), "a log was not sent");
            },
            () = reading => {}
        }
    }

    async fn read(&self, request: &LogRequest, sender: mpsc::Sender<LogChunk>) {
        let chunk = |data: Vec<u8>, failure: String| LogChunk {
            id: request.id.clone(),
            data,
            failure,
        };
        // The manager waits for a first chunk, so send an empty one in case the log has no output yet.
        if sender.send(chunk(Vec::new(), String::new())).await.is_err() {
            return;
        }
        let failure = match tokio::time::timeout(PERMIT_TIMEOUT, self.permits.acquire()).await {
            Err(_) => Some(format!("this node sends {MAX_LOG_STREAMS} logs already")),
            Ok(_permit) => {
                let copying = container_log(
                    &self.engine_socket,
                    &request.container_id,
                    &request.query,
                    |data| {
                        let sender = sender.clone();
                        let chunk = chunk(data, String::new());
                        async move { sender.send(chunk).await.is_ok() }
                    },
                );
                copying.await.err().map(|error| error.to_string())
            }
        };
        if let Some(failure) = failure
            && sender.send(chunk(Vec::new(), failure)).await.is_err()
        {
            tracing::debug!("the reader of a log went away");
        }
    }
}
