//! Runs the steps of a sending session on a thread that may block, and decides how many passes are worth making.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};

use super::pass::Pass;
use crate::error::Error;
use crate::io::link::{self, Link, Pump, blocking};

/// Another pass cannot save much time after a pass that is as short as this.
const SHORT: Duration = Duration::from_millis(500);
const MAX_PASSES: usize = 6;

/// After an error, or after one of its futures was dropped, a driver is of no more use. Dropping the driver stops its work.
pub struct Driver<S> {
    /// Missing while a thread works with it, and after a failure.
    state: Option<(Link, S)>,
    pump: Pump,
}

impl<S: Send + 'static> Driver<S> {
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static, session: S) -> Self {
        let (link, pump) = link::connect(stream);
        let state = Some((link, session));
        Self { state, pump }
    }

    pub async fn run<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut S, &Link) -> Result<T, Error> + Send + 'static,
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

    /// Repeats passes while they get clearly shorter, and returns the last pass.
    pub async fn catch_up(&mut self, live: fn(&mut S, &Link) -> Result<Pass, Error>) -> Result<Pass, Error> {
        let mut pass = self.run(live).await?;
        for _ in 1..MAX_PASSES {
            let before = pass.took;
            if before <= SHORT {
                break;
            }
            pass = self.run(live).await?;
            if pass.took > before * 3 / 4 {
                break;
            }
        }
        Ok(pass)
    }

    pub async fn broken(&mut self) -> Error {
        self.pump.ended().await
    }
}
