//! The source's side of a replication session. Each round has these steps:
//!
//! 1. [`Replicator::catch_up`] sends the changes while the programs that use the directories run.
//! 2. [`Replicator::capture`] captures the last changes while these programs are frozen. It never waits for
//!    the network.
//! 3. [`Replicator::end_round`] sends these changes and the checksums of changed files, and commits a
//!    recovery point on the target.

use std::path::PathBuf;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::core::wire::{Body, Commit};
use crate::error::Error;
use crate::io::connection::Connection;
use crate::options::Options;
use crate::sender::PassStats;
use crate::sender::pass::{Mode, Session, expect_response};
use crate::sender::session_runner::SessionRunner;

/// Replicates directories to [`run_standby`](super::run_standby) on another node. It may be idle for any
/// length of time between rounds.
///
/// A replicator cannot be used again after an error, or after one of its futures was dropped. It never
/// modifies the directories.
pub struct Replicator(SessionRunner<SessionGroup>);

struct SessionGroup {
    sessions: Vec<Session>,
    /// Whether the target has a recovery point from this session, and no change has been sent since.
    is_current: bool,
}

impl Replicator {
    /// Connects to the target, and waits until the target has listed and hashed its data. No path may contain
    /// a symbolic link.
    pub async fn start(
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
        dirs: Vec<PathBuf>,
        options: Options,
    ) -> Result<Self, Error> {
        let session = |dir| Session::new(dir, options, watch::Sender::default());
        let group = SessionGroup {
            sessions: dirs.into_iter().map(session).collect(),
            is_current: false,
        };
        let mut runner = SessionRunner::new(stream, group);
        let receive_listings = |group: &mut SessionGroup, conn: &Connection| {
            group
                .sessions
                .iter_mut()
                .try_for_each(|session| session.receive_listing(conn))
        };
        runner.run(receive_listings).await?;
        Ok(Self(runner))
    }

    /// Repeats passes as long as they get significantly shorter. Returns the statistics of the last pass, and
    /// whether the data is unchanged since the target's newest recovery point. If it is unchanged, the round
    /// needs no [`Replicator::capture`].
    pub async fn catch_up(&mut self) -> Result<(PassStats, bool), Error> {
        let pass = self.0.catch_up(SessionGroup::live_pass).await?;
        Ok((pass, self.0.run(|group, _| Ok(group.is_current)).await?))
    }

    /// Captures the changes since the previous pass. They form a recovery point if no program wrote during
    /// the capture. If a program did write, the inner result is an error.
    ///
    /// A capture normally reads the changed data. If a lot of data has changed and the file system supports
    /// reflinks, it takes reflink snapshots of the files instead.
    pub async fn capture(&mut self) -> Result<Result<PassStats, Error>, Error> {
        let capture = |group: &mut SessionGroup, conn: &Connection| {
            conn.cork();
            group.is_current = false;
            match group.send_changes(conn, Mode::Frozen) {
                Err(error @ Error::StillWritten { .. }) => Ok(Err(error)),
                other => other.map(Ok),
            }
        };
        self.0.run(capture).await
    }

    /// Sends the captured changes. With a `commit`, returns when the target has that recovery point on disk.
    /// Without one, the target keeps its last recovery point.
    pub async fn end_round(&mut self, commit: Option<Commit>) -> Result<(), Error> {
        let end = move |group: &mut SessionGroup, conn: &Connection| {
            conn.uncork()?;
            group.for_each_session(conn, |session| session.send_snapshots(conn))?;
            let is_commit = commit.is_some();
            if is_commit {
                group.for_each_session(conn, |session| session.send_checksums(conn))?;
            }
            conn.send(b"", commit.map_or(Body::Sync(()), Body::Commit))?;
            expect_response(conn, &Body::Synced(()))?;
            group.is_current = is_commit;
            Ok(())
        };
        self.0.run(end).await
    }

    /// Waits until the connection breaks or the target fails. This future may be dropped at any time.
    pub async fn wait_for_failure(&mut self) -> Error {
        self.0.wait_for_failure().await
    }
}

impl SessionGroup {
    fn for_each_session(
        &mut self,
        conn: &Connection,
        mut work: impl FnMut(&mut Session) -> Result<(), Error>,
    ) -> Result<(), Error> {
        (0..).zip(&mut self.sessions).try_for_each(|(number, session)| {
            conn.send(b"", Body::Select(number))?;
            work(session)
        })
    }

    fn send_changes(&mut self, conn: &Connection, mode: Mode) -> Result<PassStats, Error> {
        let start = Instant::now();
        let mut total = PassStats::default();
        self.for_each_session(conn, |session| {
            let pass = session.send_changes(conn, mode)?;
            total.read += pass.read;
            total.sent += pass.sent;
            total.compared += pass.compared;
            total.mounts.extend(pass.mounts);
            Ok(())
        })?;
        total.took = start.elapsed();
        Ok(total)
    }

    fn live_pass(&mut self, conn: &Connection) -> Result<PassStats, Error> {
        let start = Instant::now();
        let pass = self.send_changes(conn, Mode::Live)?;
        self.is_current &= pass.sent == 0;
        conn.send(b"", Body::Sync(()))?;
        expect_response(conn, &Body::Synced(()))?;
        Ok(PassStats {
            took: start.elapsed(),
            ..pass
        })
    }
}
