//! The public interface of the source's side of a transfer.

mod delta;
pub mod pass;
pub mod session_runner;
mod transfer;
mod write_tracking;

use std::path::Path;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

pub use self::pass::PassStats;
use self::pass::Session;
use self::session_runner::SessionRunner;
pub use self::transfer::Progress;
use crate::error::Error;
use crate::options::Options;

/// Sends a directory to [`receive`](crate::receive) on another node. It may be idle for any length of time
/// between passes.
///
/// A sender cannot be used again after an error, or after one of its futures was dropped. Dropping the sender
/// stops its work. It never modifies the source directory.
pub struct Sender(SessionRunner<Session>);

impl Sender {
    /// Connects to the receiver, and waits until the receiver has listed and hashed its existing data. The
    /// path `dir` must not contain a symbolic link, now or during any pass.
    pub async fn start(
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
        dir: &Path,
        options: Options,
        progress: watch::Sender<Progress>,
    ) -> Result<Self, Error> {
        let mut runner = SessionRunner::new(stream, Session::new(dir.to_path_buf(), options, progress));
        runner.run(Session::receive_listing).await?;
        Ok(Self(runner))
    }

    /// Sends the changes. Programs may write meanwhile, so the target's files are not a consistent snapshot
    /// afterwards.
    pub async fn pass(&mut self) -> Result<PassStats, Error> {
        self.0.run(Session::live_pass).await
    }

    /// Repeats passes as long as they get significantly shorter. Returns the statistics of the last pass,
    /// whose duration is an estimate for [`Self::finish`].
    pub async fn catch_up(&mut self) -> Result<PassStats, Error> {
        self.0.catch_up(Session::live_pass).await
    }

    /// Runs the last pass. All programs that write to the directory must have stopped. On success, the target
    /// is identical and on disk.
    ///
    /// Fails with [`Error::StillWritten`] if a time stamp shows a change during the pass.
    pub async fn finish(mut self) -> Result<PassStats, Error> {
        self.0.run(Session::last_pass).await
    }

    /// Waits until the connection breaks or the receiver fails. This future may be dropped at any time.
    pub async fn wait_for_failure(&mut self) -> Error {
        self.0.wait_for_failure().await
    }
}
