//! Connects the blocking file threads to the asynchronous stream. An I/O task moves frames between the stream
//! and two bounded queues. A full queue blocks its writer. The task also sends keepalives, and detects a
//! silent peer.

use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use crate::core::wire::{self, Body, Failure};
use crate::error::Error;

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a side that closes the connection waits to deliver its last message, or to receive the peer's
/// last message.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
/// The capacity of each queue, in frames.
const QUEUE_CAPACITY: usize = 16;
const BUFFER_SIZE: usize = 64 << 10;
/// The max number of bytes that [`Connection::cork`] buffers in memory.
const MAX_CORKED_BYTES: usize = 256 << 20;

type IncomingMessage = (Vec<u8>, Body);

/// Runs blocking work on a separate thread.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Error::Cancelled,
        })
}

/// A cancellation check for long-running work. It returns an error if the work must stop.
pub type CancelCheck<'a> = &'a (dyn Fn() -> Result<(), Error> + Sync);

/// Like [`run_blocking`], but `work` gets a cancellation check that fails once the future is dropped.
pub async fn run_cancellable<T: Send + 'static>(
    work: impl FnOnce(CancelCheck) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (caller, _is_waiting) = oneshot::channel::<()>();
    run_blocking(move || {
        work(&|| {
            if caller.is_closed() {
                Err(Error::Cancelled)
            } else {
                Ok(())
            }
        })
    })
    .await?
}

/// Starts the I/O task for a stream.
pub fn connect(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> (Connection, IoTask) {
    let (outgoing, mut outgoing_rx) = mpsc::channel(QUEUE_CAPACITY);
    let (incoming_tx, incoming) = mpsc::channel(QUEUE_CAPACITY);
    let (failure_tx, failure) = watch::channel(None);
    let task = tokio::spawn(async move {
        let (reader, writer) = tokio::io::split(stream);
        let mut reading = pin!(async {
            let Err(error) = read_frames(BufReader::with_capacity(BUFFER_SIZE, reader), &incoming_tx).await;
            error
        });
        let error = tokio::select! {
            error = &mut reading => error,
            written = write_frames(BufWriter::with_capacity(BUFFER_SIZE, writer), &mut outgoing_rx) => match written {
                Ok(()) => reading.await,
                // After a failed write, keep reading for a while: the peer may have sent the reason why it
                // closed the connection.
                Err(error) => timeout(LINGER_TIMEOUT, reading).await.unwrap_or_else(|_| connection_error(&error)),
            },
        };
        // Publish the error before the queues close, so that a thread that finds them closed can read the
        // error.
        failure_tx.send_replace(Some(error));
    });
    let conn = Connection {
        outgoing,
        incoming: Mutex::new(incoming),
        failure: failure.clone(),
        sent: AtomicU64::new(0),
        corked: Mutex::new(None),
    };
    (
        conn,
        IoTask {
            task: task.abort_handle(),
            failure,
        },
    )
}

/// Owns the I/O task. Dropping it closes the stream, and makes all calls on the [`Connection`] fail.
pub struct IoTask {
    task: AbortHandle,
    failure: watch::Receiver<Option<Error>>,
}

impl IoTask {
    /// Waits until the connection has ended, and returns the cause.
    pub async fn closed(&mut self) -> Error {
        let failure = self.failure.wait_for(Option::is_some).await;
        failure
            .ok()
            .and_then(|failure| failure.clone())
            .unwrap_or(Error::Cancelled)
    }

    /// Gives the last messages time to arrive, after the [`Connection`] was dropped. Closing a socket with
    /// unread data could discard them.
    pub async fn close(&mut self) {
        if timeout(LINGER_TIMEOUT, self.closed()).await.is_err() {
            self.task.abort();
        }
    }
}

impl Drop for IoTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The blocking side of the connection.
pub struct Connection {
    outgoing: mpsc::Sender<Vec<u8>>,
    incoming: Mutex<mpsc::Receiver<IncomingMessage>>,
    failure: watch::Receiver<Option<Error>>,
    sent: AtomicU64,
    /// The frames that are buffered until [`Connection::uncork`], and their total size.
    corked: Mutex<Option<(Vec<Vec<u8>>, usize)>>,
}

impl Connection {
    pub fn send(&self, path: &[u8], body: Body) -> Result<(), Error> {
        let frame = wire::encode(path, body);
        self.sent.fetch_add(4 + frame.len() as u64, Ordering::Relaxed);
        let mut corked = self.corked.lock();
        let Some((frames, bytes)) = corked.as_mut() else {
            drop(corked);
            return self.enqueue([frame]);
        };
        *bytes += frame.len();
        frames.push(frame);
        match corked.take_if(|(_, bytes)| *bytes > MAX_CORKED_BYTES) {
            Some((frames, _)) => self.enqueue(frames),
            None => Ok(()),
        }
    }

    /// Buffers the following messages in memory, so that [`Connection::send`] does not wait for the network.
    /// Buffering stops automatically when the messages take too much memory.
    pub fn cork(&self) {
        self.corked.lock().get_or_insert_default();
    }

    /// Sends the buffered messages.
    pub fn uncork(&self) -> Result<(), Error> {
        let (frames, _) = self.corked.lock().take().unwrap_or_default();
        self.enqueue(frames)
    }

    fn enqueue(&self, frames: impl IntoIterator<Item = Vec<u8>>) -> Result<(), Error> {
        let send = |frame| self.outgoing.blocking_send(frame).map_err(|_| self.failure());
        frames.into_iter().try_for_each(send)
    }

    /// Waits for the next message. Its path is guaranteed to be valid.
    pub fn receive(&self) -> Result<IncomingMessage, Error> {
        self.incoming.lock().blocking_recv().ok_or_else(|| self.failure())
    }

    /// Fails if the connection has ended. Long work calls this often, so that it can be cancelled.
    pub fn check(&self) -> Result<(), Error> {
        if self.outgoing.is_closed() {
            Err(self.failure())
        } else {
            Ok(())
        }
    }

    /// The total size of all sent messages, in bytes.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Sends the error to the peer, if the connection still works.
    pub fn send_error(&self, error: &Error) {
        let failure = Failure {
            text: error.to_string(),
            transient: error.is_transient(),
        };
        self.corked.lock().take();
        // A failure is ignored: if the connection is broken, the peer gets its own error.
        self.send(b"", Body::Failed(failure)).unwrap_or_default();
    }

    fn failure(&self) -> Error {
        self.failure.borrow().clone().unwrap_or(Error::Cancelled)
    }
}

async fn write_frames(
    mut writer: impl AsyncWrite + Unpin,
    frames: &mut mpsc::Receiver<Vec<u8>>,
) -> io::Result<()> {
    writer.write_all(&wire::handshake()).await?;
    loop {
        if frames.is_empty() {
            writer.flush().await?;
        }
        let frame = match timeout(KEEPALIVE_INTERVAL, frames.recv()).await {
            Ok(Some(frame)) => frame,
            Ok(None) => return writer.shutdown().await,
            Err(_) => Vec::new(),
        };
        writer.write_u32(frame.len() as u32).await?;
        writer.write_all(&frame).await?;
    }
}

async fn read_frames(
    mut reader: impl AsyncRead + Unpin,
    messages: &mpsc::Sender<IncomingMessage>,
) -> Result<!, Error> {
    let mut handshake = wire::Handshake::default();
    read_exact_with_timeout(&mut reader, &mut handshake).await?;
    wire::check_handshake(&handshake)?;
    loop {
        let mut length = [0; 4];
        read_exact_with_timeout(&mut reader, &mut length).await?;
        let length = u32::from_be_bytes(length) as usize;
        if length > wire::MAX_FRAME_BYTES {
            return Err(Error::Protocol("it is too long"));
        }
        if length > 0 {
            let mut frame = vec![0; length];
            read_exact_with_timeout(&mut reader, &mut frame).await?;
            // The send fails once the queue's receiver is dropped. Messages are then discarded until the peer
            // closes the connection.
            messages.send(wire::decode(&frame)?).await.unwrap_or_default();
        }
    }
}

/// Like `read_exact`, but with a timeout that restarts after each read, so a slow connection is not an error.
async fn read_exact_with_timeout(
    reader: &mut (impl AsyncRead + Unpin),
    mut buffer: &mut [u8],
) -> Result<(), Error> {
    while !buffer.is_empty() {
        match timeout(READ_TIMEOUT, reader.read(buffer)).await {
            Ok(Ok(0)) => return Err(connection_error(&io::ErrorKind::UnexpectedEof.into())),
            Ok(Ok(count)) => buffer = &mut buffer[count..],
            Ok(Err(error)) => return Err(connection_error(&error)),
            Err(_) => {
                return Err(Error::Connection(format!(
                    "the other node was silent for {READ_TIMEOUT:?}"
                )));
            }
        }
    }
    Ok(())
}

fn connection_error(error: &io::Error) -> Error {
    Error::Connection(match error.kind() {
        // This is how TLS reports a dead peer.
        io::ErrorKind::UnexpectedEof => "the other node closed it".to_string(),
        _ => error.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_idle_connection_stays_open() {
        let (left, right) = duplex(1024);
        let ((_link, mut pump), _other) = (connect(left), connect(right));
        assert!(timeout(100 * READ_TIMEOUT, pump.closed()).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_peer_ends_the_connection() {
        let (left, mut right) = duplex(16);
        let (link, mut pump) = connect(left);
        right.write_all(&wire::handshake()).await.unwrap();
        let start = Instant::now();
        let error = pump.closed().await;
        assert_eq!(start.elapsed(), READ_TIMEOUT);
        assert!(
            error.is_transient() && error.to_string().contains("silent for 30s"),
            "{error}"
        );
        assert_eq!(link.check(), Err(error));
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_frame_is_refused_before_it_is_read() {
        let (left, mut right) = duplex(1024);
        let (_link, mut pump) = connect(left);
        right.write_all(&wire::handshake()).await.unwrap();
        right.write_u32(u32::MAX).await.unwrap();
        assert_eq!(pump.closed().await, Error::Protocol("it is too long"));
    }
}
