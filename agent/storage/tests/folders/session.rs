//! A sender and a receiver that are connected by a pipe in memory.

use std::path::Path;
use std::time::Duration;

use skep_storage::{Error, Options, PassStats, Progress, Sender, receive};
use tokio::io::{AsyncReadExt, DuplexStream, copy, duplex, split};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::disk::Disk;

/// Longer than a tick of the kernel's clock.
pub const SETTLE_TIME: Duration = Duration::from_millis(30);

pub fn options() -> Options {
    Options {
        keep_free: 0,
        settle: SETTLE_TIME,
        may_link: true,
        ..Options::default()
    }
}

/// A pipe that breaks after this many bytes have gone from its first end to its second.
pub fn breaking_pipe(bytes: u64) -> (DuplexStream, DuplexStream) {
    let ((left, near), (far, right)) = (duplex(4096), duplex(4096));
    tokio::spawn(async move {
        let ((from_sender, mut to_sender), (mut from_receiver, mut to_receiver)) = (split(near), split(far));
        let mut from_sender = from_sender.take(bytes);
        tokio::select! {
            _ = copy(&mut from_sender, &mut to_receiver) => {}
            _ = copy(&mut from_receiver, &mut to_sender) => {}
        }
    });
    (left, right)
}

pub struct Session {
    pub sender: Sender,
    pub receiver: JoinHandle<Result<(), Error>>,
    pub progress: watch::Receiver<Progress>,
}

impl Session {
    pub async fn start(disk: &Disk) -> Self {
        Self::with(disk, options()).await.unwrap()
    }

    pub async fn with(disk: &Disk, options: Options) -> Result<Self, Error> {
        Self::over(duplex(1 << 20), disk, options).await
    }

    /// A session whose connection breaks after the sender has sent this many bytes.
    pub async fn breaking(disk: &Disk, bytes: u64) -> Result<Self, Error> {
        Self::over(breaking_pipe(bytes), disk, options()).await
    }

    async fn over(
        (left, right): (DuplexStream, DuplexStream),
        disk: &Disk,
        options: Options,
    ) -> Result<Self, Error> {
        let receiver = spawn_receiver(right, &disk.target, options);
        let (report, progress) = watch::channel(Progress::default());
        match Sender::start(left, &disk.source, options, report).await {
            Ok(sender) => Ok(Self {
                sender,
                receiver,
                progress,
            }),
            Err(error) => {
                receiver.await.unwrap().unwrap_err();
                Err(error)
            }
        }
    }

    pub async fn pass(&mut self) -> PassStats {
        self.sender.pass().await.unwrap()
    }

    /// A pass after which all files are settled.
    pub async fn settle(&mut self) -> PassStats {
        tokio::time::sleep(SETTLE_TIME).await;
        self.pass().await
    }

    pub async fn finish(self) -> PassStats {
        let pass = self.sender.finish().await.unwrap();
        self.receiver.await.unwrap().unwrap();
        pass
    }

    /// Expects that the last pass fails on both sides for the same reason, and returns that reason.
    pub async fn fail(self) -> String {
        let error = self.sender.finish().await.unwrap_err();
        assert_eq!(
            self.receiver.await.unwrap().unwrap_err().to_string(),
            error.to_string()
        );
        assert!(!error.is_transient());
        error.to_string()
    }
}

fn spawn_receiver(stream: DuplexStream, dir: &Path, options: Options) -> JoinHandle<Result<(), Error>> {
    let dir = dir.to_path_buf();
    tokio::spawn(async move { receive(stream, &dir, options).await })
}
