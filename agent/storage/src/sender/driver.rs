//! Runs the steps of a sending session on a blocking thread, and decides how many passes are worthwhile.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};

use super::pass::Pass;
use crate::error::Error;
use crate::io::link::{self, Link, Pump, blocking};

/// After a pass this short, another pass cannot save much time.
const SHORT: Duration = Duration::from_millis(500);
const MAX_PASSES: usize = 6;

/// A driver cannot be used again after an error, or after one of its futures was dropped. Dropping the driver stops its work.
pub struct Driver<S> {
    /// The connection and the session. `None` while a thread uses them, and after a failure.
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

    /// Repeats passes as long as they get significantly shorter, and returns the last pass.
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
