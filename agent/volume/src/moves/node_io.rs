//! Connects the steps of `source.rs` and `target.rs` to the real node: Docker, the disk, the network and the
//! transfer.

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{select_all, try_join_all};
use parking_lot::Mutex;
use skep_common::blocking::in_place;
use skep_docker::engine::builtin_images;
use skep_host::error_format::chain;
use skep_model::{MoveAssignment, MoveStatus, ReplicationId};
use skep_orchestrator::volume_data::bind_mounts::is_within;
use skep_storage::worker::Sender;
use skep_storage::{Options, Progress};
use tokio::sync::{mpsc, watch};

use super::source::Source;
use super::target::Target;
use crate::context::NodeContext;
use crate::error::VolumeError;
use crate::local::data_dirs::Store;
use crate::local::paths::{VolumePaths, exists, transfer_path};
use crate::local::verify::verify;
use crate::passes::{catch_up, ensure_complete};
use crate::process::TRANSFER;
use crate::replication::store::StandbyStore;
use crate::transport::connection::{self, Connection, Handshake};
use crate::transport::listener::Listener;

/// An image pull fails if it makes no progress for this long.
const PULL_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Host {
    store: Store,
    context: NodeContext,
    listener: Listener,
    assignment: watch::Receiver<MoveAssignment>,
    session_progress: Mutex<SessionProgress>,
}

/// The progress of the source's current session.
#[derive(Default)]
struct SessionProgress {
    volumes: Vec<watch::Receiver<Progress>>,
    is_relayed: bool,
}

impl Host {
    pub fn new(
        context: NodeContext,
        listener: Listener,
        assignment: watch::Receiver<MoveAssignment>,
    ) -> Host {
        Host {
            store: Store::new(&context),
            context,
            listener,
            assignment,
            session_progress: Mutex::default(),
        }
    }

    fn assignment(&self) -> MoveAssignment {
        self.assignment.borrow().clone()
    }
}

#[async_trait]
impl Source for Host {
    type Session = Vec<Sender>;

    async fn connect(&self) -> Result<Vec<Sender>, VolumeError> {
        let assignment = self.assignment();
        let mut senders = Vec::new();
        let mut session_progress = SessionProgress::default();
        for (number, volume) in assignment.volumes.iter().enumerate() {
            let found = self.store.find_movable(volume).await?;
            let found =
                found.ok_or_else(|| VolumeError::permanent(format!("there is no volume {volume}")))?;
            verify(&self.store, &self.context, volume).await?;
            let handshake = Handshake {
                id: assignment.id.to_string(),
                volume: volume.clone(),
                labels: found.labels,
                root_uid: self.store.root_uid(),
                ..Handshake::default()
            };
            let stream = connection::dial(
                &self.context,
                &assignment.peer,
                assignment.target.port,
                &handshake,
                &mut session_progress.is_relayed,
            )
            .await?;
            // The target has created its work directory by now. If this node sees that directory, both nodes
            // share the file system, and a rename here would remove the target's data.
            let paths = VolumePaths::new(found.live, &assignment.id, number);
            if in_place(|| exists(&paths.work))? {
                return Err(VolumeError::permanent(format!(
                    "{volume} is on a file system that {} shares",
                    assignment.peer.name
                )));
            }
            let (progress, progress_rx) = watch::channel(Progress::default());
            session_progress.volumes.push(progress_rx);
            let dir = in_place(|| transfer_path(volume, &paths.live))?;
            senders.push(
                TRANSFER
                    .start_sender(stream, dir, Options::default(), progress)
                    .await?,
            );
        }
        *self.session_progress.lock() = session_progress;
        Ok(senders)
    }

    async fn catch_up(&self, senders: &mut Vec<Sender>) -> Result<(), VolumeError> {
        catch_up(senders).await
    }

    async fn wait_disconnected(&self, senders: &mut Vec<Sender>) -> VolumeError {
        let mut ends = Vec::new();
        for sender in senders {
            ends.push(Box::pin(sender.wait_for_failure()));
        }
        select_all(ends).await.0.into()
    }

    async fn finish(&self, senders: Vec<Sender>) -> Result<(), VolumeError> {
        let assignment = self.assignment();
        for (volume, paths) in self.store.all_paths(&assignment).await? {
            self.store.ensure_unused(volume, &paths.live).await?;
        }
        let passes: Vec<_> = senders.into_iter().map(Sender::finish).collect();
        ensure_complete(&try_join_all(passes).await?)
    }

    async fn retain_data(&self) -> Result<Vec<String>, VolumeError> {
        self.store.retain_data(&self.assignment()).await
    }

    fn update_progress(&self, status: &mut MoveStatus) {
        let session_progress = self.session_progress.lock();
        let all: Vec<Progress> = session_progress
            .volumes
            .iter()
            .map(|volume| *volume.borrow())
            .collect();
        status.pass = all.iter().map(|progress| progress.pass).min().unwrap_or(0);
        status.total_bytes = all.iter().map(|progress| progress.to_read).sum();
        status.done_bytes = all.iter().map(|progress| progress.read).sum();
        status.sent_bytes = all.iter().map(|progress| progress.sent).sum();
        status.is_relayed = session_progress.is_relayed;
    }
}

#[async_trait]
impl Target for Host {
    type Connection = Connection;

    async fn prepare(&self) -> Result<(), VolumeError> {
        let assignment = self.assignment();
        let engine = &self.store.engine;
        let is_moved_here = |path: &str| assignment.volumes.iter().any(|dir| is_within(path, dir));
        for path in assignment.needed_paths.iter().filter(|path| !is_moved_here(path)) {
            if !in_place(|| exists(Path::new(path)))? {
                return Err(VolumeError::permanent(format!(
                    "{path} does not exist, and a task mounts it"
                )));
            }
        }
        for image in &assignment.images {
            if let Some(local) = &image.local {
                self.context.images.fetch(&image.name, local).await?;
                continue;
            }
            if builtin_images::is_builtin(&image.name) || engine.has_image(&image.name).await? {
                continue;
            }
            let pulled = engine
                .pull(&image.name, image.auth.as_deref(), PULL_IDLE_TIMEOUT)
                .await;
            pulled.map_err(|error| {
                VolumeError::permanent(format!("cannot pull {}: {}", image.name, chain(&error)))
            })?;
        }
        Ok(())
    }

    async fn has_all(&self) -> Result<bool, VolumeError> {
        self.store.has_all(&self.assignment()).await
    }

    async fn listen(&self) -> (u16, mpsc::Receiver<(usize, Connection)>) {
        self.listener.open(self.assignment().id.into()).await
    }

    async fn unpack(&self, replication_id: &ReplicationId) -> Result<(), VolumeError> {
        let standby_store = StandbyStore::new(self.store.clone(), self.context.cluster_id.clone());
        standby_store.unpack(replication_id, &self.assignment()).await
    }

    async fn receive(&self, connection: Connection) -> Result<(), VolumeError> {
        let Handshake {
            volume,
            labels,
            root_uid,
            ..
        } = connection.handshake.clone();
        self.store.ensure_same_users(root_uid)?;
        let dir = self
            .store
            .create_incoming(&self.assignment(), &volume, labels)
            .await?;
        let dir = in_place(|| transfer_path(&volume, &dir))?;
        let stream = connection.accept().await?;
        Ok(TRANSFER.receive(stream, dir, Options::default()).await?)
    }

    async fn install(&self) -> Result<(), VolumeError> {
        self.store.install(&self.assignment()).await
    }

    async fn clean_up(&self, is_moved: bool) -> Result<Vec<String>, VolumeError> {
        self.store.clean_up(&self.assignment(), is_moved).await
    }
}
