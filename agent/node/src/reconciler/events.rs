//! Filters Docker's container events and puts them in a bounded queue. `reconciler.rs` handles them.

use bollard::errors::Error as BollardError;
use futures_util::StreamExt;
use skep_docker::engine::{ContainerEvent, Engine, EngineError};
use tokio::sync::mpsc;

/// An event of a container, or the error that ended the event stream.
pub type Event = Result<ContainerEvent, EngineError>;

/// Subscribes to the events. The queue holds 256 events; when it is full, the Engine's stream is not read.
pub fn subscribe(engine: &Engine) -> Result<mpsc::Receiver<Event>, EngineError> {
    let stream = engine.events()?;
    let (sender, receiver) = mpsc::channel(256);
    tokio::spawn(async move {
        let mut stream = std::pin::pin!(stream);
        loop {
            let event = tokio::select! {
                event = stream.next() => event,
                () = sender.closed() => return,
            };
            let Some(event) = event else { return };
            // A plain container matters only for the database server that it may run.
            let is_ignored = |event: &ContainerEvent| {
                event.task_id.is_empty() && !matches!(event.action.as_str(), "start" | "die" | "rename")
            };
            if event.as_ref().is_ok_and(is_ignored) {
                continue;
            }
            if sender.send(event).await.is_err() {
                return;
            }
        }
    });
    Ok(receiver)
}

/// The error for a stream that ended cleanly, which means that the Engine shut down.
pub fn stream_ended() -> EngineError {
    EngineError::Unreachable {
        operation: "follow events of",
        object: "the Docker Engine".to_string(),
        source: Box::new(BollardError::IOError {
            err: std::io::ErrorKind::UnexpectedEof.into(),
        }),
    }
}
