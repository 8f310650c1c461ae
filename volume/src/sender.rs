//! The source's side of a copy, as its caller sees it.

mod pass;
mod transfer;

use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

pub use self::pass::Pass;
use self::pass::Session;
pub use self::transfer::Progress;
use crate::error::Error;
use crate::io::link::{self, Link, Pump, blocking};
use crate::options::Options;

/// Another pass cannot save much time after a pass that is as short as this.
const SHORT: Duration = Duration::from_millis(500);
const MOST_PASSES: usize = 6;

/// Sends a folder to [`receive`](crate::receive) on another node. It may be idle between passes for any time.
///
/// After an error, or after one of its futures was dropped, a sender is of no more use. Dropping the sender stops its work. The source's
/// folder is never changed.
pub struct Sender {
    /// Missing while a thread works with it, and after a failure.
    state: Option<(Link, Session)>,
    pump: Pump,
}

impl Sender {
    /// Connects to the receiver, and waits until that has listed and hashed what it has already. The path of `folder` must not
    /// contain a symbolic link, now or at any pass.
    pub async fn start(
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
        folder: &Path,
        options: Options,
        progress: watch::Sender<Progress>,
    ) -> Result<Self, Error> {
        let (link, pump) = link::connect(stream);
        let session = Session::new(folder.to_path_buf(), options, progress);
        let mut sender = Self {
            state: Some((link, session)),
            pump,
        };
        sender.run(Session::learn_target).await?;
        Ok(sender)
    }

    /// Sends what has changed. Programs may write meanwhile, so the target then has files from different moments.
    pub async fn pass(&mut self) -> Result<Pass, Error> {
        self.run(Session::live_pass).await
    }

    /// Repeats passes while they get clearly shorter. Returns the last one, whose duration is an estimate for that of [`Self::finish`].
    pub async fn catch_up(&mut self) -> Result<Pass, Error> {
        let mut pass = self.pass().await?;
        for _ in 1..MOST_PASSES {
            let before = pass.took;
            if before <= SHORT {
                break;
            }
            pass = self.pass().await?;
            if pass.took > before * 3 / 4 {
                break;
            }
        }
        Ok(pass)
    }

    /// Runs the last pass. All programs that write to the folder must have stopped. If it succeeds, the target is identical and on disk.
    ///
    /// Fails with [`Error::StillWritten`] if a time stamp shows a change during the pass.
    pub async fn finish(mut self) -> Result<Pass, Error> {
        self.run(Session::last_pass).await
    }

    /// Waits until the connection breaks or the receiver fails. This future may be dropped at any time.
    pub async fn broken(&mut self) -> Error {
        self.pump.ended().await
    }

    async fn run<T: Send + 'static>(
        &mut self,
        work: fn(&mut Session, &Link) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let (link, mut session) = self.state.take().ok_or(Error::Cancelled)?;
        let result = blocking(move || {
            let value = work(&mut session, &link).inspect_err(|error| link.report(error))?;
            Ok((value, (link, session)))
        });
        match result.await? {
            Ok((value, state)) => {
                self.state = Some(state);
                Ok(value)
            }
            Err(error) => {
                self.pump.close().await;
                Err(error)
            }
        }
    }
}
