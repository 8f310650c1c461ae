//! The source's side of a copy, as its caller sees it.

mod delta;
pub mod driver;
pub mod pass;
mod tracking;
mod transfer;

use std::path::Path;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

use self::driver::Driver;
pub use self::pass::Pass;
use self::pass::Session;
pub use self::transfer::Progress;
use crate::error::Error;
use crate::options::Options;

/// Sends a folder to [`receive`](crate::receive) on another node. It may be idle between passes for any time.
///
/// After an error, or after one of its futures was dropped, a sender is of no more use. Dropping the sender stops its work. The source's
/// folder is never changed.
pub struct Sender(Driver<Session>);

impl Sender {
    /// Connects to the receiver, and waits until that has listed and hashed what it has already. The path of `folder` must not
    /// contain a symbolic link, now or at any pass.
    pub async fn start(
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
        folder: &Path,
        options: Options,
        progress: watch::Sender<Progress>,
    ) -> Result<Self, Error> {
        let mut driver = Driver::new(stream, Session::new(folder.to_path_buf(), options, progress));
        driver.run(Session::learn_target).await?;
        Ok(Self(driver))
    }

    /// Sends what has changed. Programs may write meanwhile, so the target then has files from different moments.
    pub async fn pass(&mut self) -> Result<Pass, Error> {
        self.0.run(Session::live_pass).await
    }

    /// Repeats passes while they get clearly shorter. Returns the last one, whose duration is an estimate for that of [`Self::finish`].
    pub async fn catch_up(&mut self) -> Result<Pass, Error> {
        self.0.catch_up(Session::live_pass).await
    }

    /// Runs the last pass. All programs that write to the folder must have stopped. If it succeeds, the target is identical and on disk.
    ///
    /// Fails with [`Error::StillWritten`] if a time stamp shows a change during the pass.
    pub async fn finish(mut self) -> Result<Pass, Error> {
        self.0.run(Session::last_pass).await
    }

    /// Waits until the connection breaks or the receiver fails. This future may be dropped at any time.
    pub async fn broken(&mut self) -> Error {
        self.0.broken().await
    }
}
