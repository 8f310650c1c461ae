//! The worker's end of the connection to its parent, and the worker's resource limits.

use std::io;
use std::os::fd::AsFd;
use std::pin::pin;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde::Serialize;
use serde::de::DeserializeOwned;
use skep_common::json_lines;
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::protocol::Response;
use crate::error::Error;
use crate::options::Options;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// How long threads get to stop after the parent is gone. The limit is needed because a thread can hang on a
/// dead disk.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Extra bytes that are added to the worker's memory limit. They cover thread stacks and the allocator's
/// unused arenas, which `RLIMIT_DATA` also counts.
const RESERVED_MEMORY: u64 = 2 << 30;

/// Receives requests and sends responses.
pub struct Channel {
    requests: mpsc::Receiver<Vec<u8>>,
    responses: OwnedWriteHalf,
}

impl Channel {
    /// Waits for the next request. This method is cancel safe.
    pub async fn request<T: DeserializeOwned>(&mut self) -> Result<T, Error> {
        json_lines::parse(&self.requests.recv().await.ok_or(Error::Cancelled)?).map_err(Error::worker)
    }

    pub async fn respond(&mut self, value: impl Serialize) -> Result<(), Error> {
        self.send(Ok(Response::<_, ()>::Done(value))).await
    }

    pub async fn report(&mut self, progress: impl Serialize) -> Result<(), Error> {
        self.send(Ok(Response::<(), _>::Progress(progress))).await
    }

    /// Runs `work`, and reports changes of `progress`. The last change is reported even if `work` fails.
    pub(super) async fn with_progress<T, P: Serialize + Copy>(
        &mut self,
        progress: &mut watch::Receiver<P>,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let mut work = pin!(work);
        let result = loop {
            tokio::select! {
                result = &mut work => break result,
                Ok(()) = progress.changed() => {}
            }
            let value = *progress.borrow_and_update();
            self.report(value).await?;
            if let Ok(result) = timeout(PROGRESS_INTERVAL, &mut work).await {
                break result;
            }
        };
        let last = Some(progress.borrow_and_update())
            .filter(watch::Ref::has_changed)
            .map(|value| *value);
        if let Some(value) = last {
            self.report(value).await?;
        }
        result
    }

    async fn send(&mut self, response: Result<impl Serialize, Error>) -> Result<(), Error> {
        json_lines::write(&mut self.responses, &response)
            .await
            .map_err(Error::worker)
    }
}

/// Makes this process a worker, and runs `handler` until the parent is gone. The parent gets the handler's
/// error. The process exits at most 10 s after this function returns.
///
/// # Errors
/// Fails if the limits cannot be set, or if the process was not started by
/// [`Process::spawn`](super::Process::spawn).
pub async fn serve(handler: impl AsyncFnOnce(&mut Channel) -> Result<(), Error>) -> io::Result<()> {
    set_limits()?;
    serve_on(inherited_socket(io::stdin())?, handler).await;
    std::thread::Builder::new().spawn(|| {
        std::thread::sleep(EXIT_TIMEOUT);
        std::process::exit(1);
    })?;
    Ok(())
}

async fn serve_on(socket: UnixStream, handler: impl AsyncFnOnce(&mut Channel) -> Result<(), Error>) {
    let (reader, responses) = socket.into_split();
    // The parent sends one request at a time.
    let (queue, requests) = mpsc::channel(1);
    let mut channel = Channel { requests, responses };
    let read = async {
        let mut lines = json_lines::Reader::new(reader);
        while let Ok(line) = lines.read_line().await
            && queue.try_send(line).is_ok()
        {}
    };
    let work = async {
        if let Err(error) = handler(&mut channel).await {
            channel.send(Err::<(), _>(error.into_serializable())).await?;
        }
        std::future::pending::<Result<(), Error>>().await
    };
    // Both futures end only when the parent is gone.
    tokio::select! {
        () = read => {}
        _ = work => {}
    }
}

pub fn inherited_socket(descriptor: impl AsFd) -> io::Result<UnixStream> {
    let socket = std::os::unix::net::UnixStream::from(descriptor.as_fd().try_clone_to_owned()?);
    // Check that the descriptor is a socket. It may be a terminal, which must not become non-blocking.
    socket.local_addr()?;
    socket.set_nonblocking(true)?;
    UnixStream::from_std(socket)
}

fn set_limits() -> io::Result<()> {
    // Disable core dumps, which would contain data and keys.
    nix::sys::prctl::set_dumpable(false)?;
    let (inherited, _) = getrlimit(Resource::RLIMIT_DATA)?;
    let limit = inherited.min(2 * Options::default().memory + RESERVED_MEMORY);
    setrlimit(Resource::RLIMIT_DATA, limit, limit)?;
    // The OOM killer should choose a worker before the agent or a task.
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", "500") {
        tracing::warn!(error = %skep_common::chain(&error), "cannot raise the OOM score of a volume worker");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_last_progress_precedes_the_error_and_the_parent_ends_the_worker() {
        let (parent, worker) = UnixStream::pair().unwrap();
        let worker = serve_on(worker, async |channel| {
            let (sender, mut progress) = watch::channel(0);
            let work = async move {
                sender.send_replace(7);
                Err(Error::Protocol("it is too long"))
            };
            channel.with_progress(&mut progress, work).await
        });
        let parent = async {
            let mut lines = json_lines::Reader::new(parent);
            let mut next = async || -> Result<Response<(), u8>, Error> { lines.read().await.unwrap() };
            assert!(matches!(next().await, Ok(Response::Progress(7))));
            assert!(
                next()
                    .await
                    .is_err_and(|error| error.to_string().ends_with("it is too long"))
            );
        };
        tokio::join!(worker, parent);
    }
}
