//! Runs the steps of a sending session on a blocking thread, and decides how many passes are worthwhile.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};

use super::pass::PassStats;
use crate::error::Error;
use crate::io::connection::{self, Connection, IoTask, run_blocking};

/// After a pass this short, another pass cannot save much time.
const SHORT_PASS_THRESHOLD: Duration = Duration::from_millis(500);
const MAX_PASSES: usize = 6;

/// Runs the steps of a session. A runner cannot be used again after an error, or after one of its futures was
/// dropped. Dropping the runner stops its work.
pub struct SessionRunner<S> {
    /// The connection and the session. `None` while a thread uses them, and after a failure.
    state: Option<(Connection, S)>,
    io_task: IoTask,
}

impl<S: Send + 'static> SessionRunner<S> {
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static, session: S) -> Self {
        let (conn, io_task) = connection::connect(stream);
        let state = Some((conn, session));
        Self { state, io_task }
    }

    pub async fn run<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut S, &Connection) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (conn, mut session) = self.state.take().ok_or(Error::Cancelled)?;
        let result = run_blocking(move || {
            let value = work(&mut session, &conn).inspect_err(|error| conn.send_error(error))?;
            Ok((value, (conn, session)))
        });
        match result.await? {
            Ok((value, state)) => {
                self.state = Some(state);
                Ok(value)
            }
            Err(error) => {
                self.io_task.close().await;
                Err(error)
            }
        }
    }

    /// Repeats passes as long as they get significantly shorter, and returns the last pass.
    pub async fn catch_up(
        &mut self,
        live: fn(&mut S, &Connection) -> Result<PassStats, Error>,
    ) -> Result<PassStats, Error> {
        let mut pass = self.run(live).await?;
        for _ in 1..MAX_PASSES {
            let before = pass.took;
            if before <= SHORT_PASS_THRESHOLD {
                break;
            }
            pass = self.run(live).await?;
            if pass.took > before * 3 / 4 {
                break;
            }
        }
        Ok(pass)
    }

    pub async fn wait_for_failure(&mut self) -> Error {
        self.io_task.closed().await
    }
}
