//! This crate's transfer functions, each run in its own worker process.

use std::path::PathBuf;

use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite, empty};
use tokio::process::Command;
use tokio::sync::watch;

use super::process::Process;
use super::protocol::{ReplicatorRequest, Request, SenderRequest};
use crate::replication::{Commit, StandbyStatus};
use crate::{DirSize, Error, Options, PassStats, Progress};

/// A directory whose file list fits into this many bytes (about 2,000 files) is measured without a worker.
const SMALL_DIR_MEMORY: u64 = 2 << 20;

pub trait Stream: AsyncRead + AsyncWrite + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + 'static> Stream for T {}

/// Starts worker processes. The wrapped function builds the command to run, which must call
/// [`serve_transfer`](super::serve_transfer).
#[derive(Clone, Copy)]
pub struct Launcher(pub fn() -> Result<Command, Error>);

impl Launcher {
    fn spawn(self, stream: impl Stream) -> Result<Process, Error> {
        Process::spawn(self.0()?, stream)
    }

    async fn run<T: DeserializeOwned>(
        self,
        stream: impl Stream,
        request: Request,
        options: Options,
    ) -> Result<T, Error> {
        self.spawn(stream)?.call((request, options), |()| {}).await
    }

    /// See [`crate::measure`].
    pub async fn measure(self, dir: PathBuf) -> Result<DirSize, Error> {
        let options = Options::default();
        let small = Options {
            memory: SMALL_DIR_MEMORY,
            ..options
        };
        match crate::measure(&dir, small).await {
            Err(Error::TooLarge { .. }) => self.run(empty(), Request::Measure { dir }, options).await,
            result => result,
        }
    }

    /// See [`crate::receive`].
    pub async fn receive(self, stream: impl Stream, dir: PathBuf, options: Options) -> Result<(), Error> {
        self.run(stream, Request::Receive { dir }, options).await
    }

    /// See [`crate::replication::run_standby`].
    pub async fn run_standby(
        self,
        stream: impl Stream,
        location: PathBuf,
        dirs: usize,
        options: Options,
        status: &watch::Sender<StandbyStatus>,
    ) -> Result<(), Error> {
        let request = (Request::Standby { location, dirs }, options);
        self.spawn(stream)?
            .call(request, |new| status.send_modify(|old| *old = new))
            .await
    }

    /// See [`crate::replication::send_back`].
    pub async fn send_back(
        self,
        stream: impl Stream,
        location: PathBuf,
        number: usize,
        at: i64,
        options: Options,
    ) -> Result<(), Error> {
        self.run(stream, Request::SendBack { location, number, at }, options)
            .await
    }

    /// See [`crate::replication::unpack`].
    pub async fn unpack(
        self,
        location: PathBuf,
        at: i64,
        dirs: Vec<PathBuf>,
        options: Options,
    ) -> Result<(), Error> {
        self.run(empty(), Request::Unpack { location, at, dirs }, options)
            .await
    }

    /// See [`crate::Sender::start`].
    pub async fn start_sender(
        self,
        stream: impl Stream,
        dir: PathBuf,
        options: Options,
        progress: watch::Sender<Progress>,
    ) -> Result<Sender, Error> {
        let mut process = self.spawn(stream)?;
        let () = process.call((Request::Send { dir }, options), |()| {}).await?;
        Ok(Sender { process, progress })
    }

    /// See [`crate::replication::Replicator::start`].
    pub async fn start_replicator(
        self,
        stream: impl Stream,
        dirs: Vec<PathBuf>,
        options: Options,
    ) -> Result<Replicator, Error> {
        let mut process = self.spawn(stream)?;
        let () = process
            .call((Request::Replicate { dirs }, options), |()| {})
            .await?;
        Ok(Replicator(process))
    }
}

/// A [`crate::Sender`] in a worker, with the same methods and rules.
pub struct Sender {
    process: Process,
    progress: watch::Sender<Progress>,
}

impl Sender {
    async fn call(&mut self, request: SenderRequest) -> Result<PassStats, Error> {
        self.process
            .call(request, |new| self.progress.send_modify(|old| *old = new))
            .await
    }

    pub async fn pass(&mut self) -> Result<PassStats, Error> {
        self.call(SenderRequest::Pass).await
    }

    pub async fn catch_up(&mut self) -> Result<PassStats, Error> {
        self.call(SenderRequest::CatchUp).await
    }

    pub async fn finish(mut self) -> Result<PassStats, Error> {
        self.call(SenderRequest::Finish).await
    }

    pub async fn wait_for_failure(&mut self) -> Error {
        self.process.wait_for_failure().await
    }
}

/// A [`crate::replication::Replicator`] in a worker, with the same methods and rules.
pub struct Replicator(Process);

impl Replicator {
    pub async fn catch_up(&mut self) -> Result<(PassStats, bool), Error> {
        self.0.call(ReplicatorRequest::CatchUp, |()| {}).await
    }

    pub async fn capture(&mut self) -> Result<Result<PassStats, Error>, Error> {
        self.0.call(ReplicatorRequest::Capture, |()| {}).await
    }

    pub async fn end_round(&mut self, commit: Option<Commit>) -> Result<(), Error> {
        self.0.call(ReplicatorRequest::EndRound(commit), |()| {}).await
    }

    pub async fn wait_for_failure(&mut self) -> Error {
        self.0.wait_for_failure().await
    }
}
