//! The I/O of a replication's source: finds the data, dials the standby node, and freezes the containers for
//! each recovery point. Also fetches an earlier recovery point for a restore.

use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use skep_common::blocking::in_place;
use skep_docker::engine::backup_support::hidden_volume;
use skep_model::{RecoveryPoint, ReplicationAssignment, VolumeMarker};
use skep_orchestrator::volume_data::replication_labels::MAX_PAUSE;
use skep_storage::Options;
use skep_storage::backups::VolumeDir;
use skep_storage::replication::Commit;
use skep_storage::worker::Replicator;
use tokio::sync::watch;

use super::source::{RoundOutcome, Source};
use crate::context::NodeContext;
use crate::error::VolumeError;
use crate::freezer::{Freezer, freezer_files_of};
use crate::local::data_dirs::Store;
use crate::local::paths::transfer_path;
use crate::local::verify::{advance_versions, confirm_current, verify};
use crate::passes::ensure_complete;
use crate::process::TRANSFER;
use crate::transport::connection::{Handshake, VolumeDescriptor, dial};

pub struct RoundRunner {
    store: Store,
    context: NodeContext,
    freezer: Freezer,
    assignment: watch::Receiver<ReplicationAssignment>,
}

pub struct Session {
    replicator: Replicator,
    /// The directories that containers mount.
    live: Vec<PathBuf>,
    /// The identities of the data that the replicator has opened.
    markers: Vec<VolumeMarker>,
    /// How long the containers were frozen for the standby node's newest recovery point, in milliseconds.
    pause_ms: u32,
}

impl RoundRunner {
    pub fn new(context: &NodeContext, assignment: watch::Receiver<ReplicationAssignment>) -> RoundRunner {
        RoundRunner {
            store: Store::new(context),
            context: context.clone(),
            freezer: Freezer::new(context),
            assignment,
        }
    }

    /// Fails if a volume has vanished or was replaced, so that other data never overwrites the standby.
    /// Returns the markers that the managers now expect.
    async fn ensure_same_data(&self, session: &Session) -> Result<Vec<VolumeMarker>, VolumeError> {
        let mut expected = Vec::new();
        for marker in &session.markers {
            let current = verify(&self.store, &self.context, &marker.name).await?.expected;
            if (&current.id, current.generation) != (&marker.id, marker.generation) {
                return Err(VolumeError::transient(format!("{} has new data", marker.name)));
            }
            expected.push(current);
        }
        Ok(expected)
    }

    /// Freezes the containers and captures the last changes. The inner error says why no recovery point was
    /// created.
    async fn capture(&self, session: &mut Session) -> Result<Result<Commit, String>, VolumeError> {
        let limit = Duration::from_nanos(self.assignment.borrow().max_pause.unsigned_abs());
        let writers = self.store.engine.writers(session.live.clone()).await?;
        if let Some(reason) = writers
            .iter()
            .find_map(|container| hidden_volume(container, &session.live))
        {
            return Err(VolumeError::permanent(reason));
        }
        let freezer_files = freezer_files_of(&writers)?;
        // A replicator cannot be cancelled, so the capture continues even after the containers were thawed.
        let mut capture = std::pin::pin!(session.replicator.capture());
        let mut at = 0;
        let mut captured = None;
        let work = async {
            at = self.context.clock.now();
            captured = Some(capture.as_mut().await);
            Ok(())
        };
        let pause = self.freezer.while_frozen(&freezer_files, limit, work).await?;
        let pass = match captured {
            Some(captured) => captured?,
            None => capture.await?,
        };
        Ok(match (pass, pause) {
            (Ok(pass), Some(pause)) => {
                ensure_complete(&[pass])?;
                let pause_ms = u32::try_from(pause.as_millis()).unwrap_or(u32::MAX);
                Ok(Commit {
                    at,
                    pause_ms,
                    ..Commit::default()
                })
            }
            (Err(error), Some(_)) => Err(format!("a sync was skipped: {error}")),
            (_, None) => Err(format!(
                "a sync was skipped, because it needs a freeze of more than {limit:?}. Allow more with the label {MAX_PAUSE}. Large files need less time on XFS or btrfs"
            )),
        })
    }
}

#[async_trait]
impl Source for RoundRunner {
    type Session = Session;

    async fn connect(&self) -> Result<(Session, bool), VolumeError> {
        let assignment = self.assignment.borrow().clone();
        let mut live = Vec::new();
        let mut dirs = Vec::new();
        let mut handshake = handshake(
            &self.store,
            &assignment,
            assignment.volumes.first().map_or("", String::as_str),
        );
        let mut markers = Vec::new();
        for volume in &assignment.volumes {
            let marker = verify(&self.store, &self.context, volume).await?.expected;
            let found = self.store.find_readable(volume).await?;
            let found =
                found.ok_or_else(|| VolumeError::permanent(format!("there is no volume {volume}")))?;
            if !found.is_local {
                return Err(VolumeError::permanent(format!(
                    "{volume} has a driver or options that keep its data elsewhere"
                )));
            }
            dirs.push(in_place(|| transfer_path(volume, &found.live))?);
            handshake.bytes += TRANSFER.measure(found.live.clone()).await?.bytes;
            handshake.volumes.push(VolumeDescriptor {
                name: volume.clone(),
                labels: found.labels,
                marker: marker.clone(),
            });
            markers.push(marker);
            live.push(found.live);
        }
        confirm_current(&self.store, &self.context, &markers).await?;
        let port = assignment.port.unwrap_or(0);
        let mut is_relayed = false;
        let mut stream = dial(&self.context, &assignment.peer, port, &handshake, &mut is_relayed).await?;
        // A replication keeps its connection for months, so if it is relayed, try once more to connect
        // directly. The first direct attempt may have failed only because the standby node was still
        // starting.
        if std::mem::take(&mut is_relayed) {
            stream = dial(&self.context, &assignment.peer, port, &handshake, &mut is_relayed).await?;
        }
        let replicator = TRANSFER
            .start_replicator(stream, dirs, Options::default())
            .await?;
        Ok((
            Session {
                replicator,
                live,
                markers,
                pause_ms: 0,
            },
            is_relayed,
        ))
    }

    async fn run_round(&self, session: &mut Session) -> Result<RoundOutcome, VolumeError> {
        let at = self.context.clock.now();
        let pause_ms = session.pause_ms;
        let (pass, is_current) = session.replicator.catch_up().await?;
        ensure_complete(&[pass])?;
        let mut commit = match is_current {
            true => Ok(Commit {
                at,
                pause_ms,
                ..Commit::default()
            }),
            false => self.capture(session).await?,
        };
        let expected = self.ensure_same_data(session).await?;
        if !is_current && let Ok(commit) = &mut commit {
            let markers = advance_versions(&self.store, &self.context, &expected).await?;
            commit.metadata = super::markers::encode(&markers);
        }
        session.replicator.end_round(commit.clone().ok()).await?;
        session.pause_ms = commit.as_ref().map_or(pause_ms, |commit| commit.pause_ms);
        Ok(commit.map_or_else(RoundOutcome::Skipped, |_| RoundOutcome::Done))
    }

    async fn wait_disconnected(&self, session: &mut Session) -> VolumeError {
        session.replicator.wait_for_failure().await.into()
    }
}

fn handshake(store: &Store, assignment: &ReplicationAssignment, volume: &str) -> Handshake {
    Handshake {
        id: assignment.id.to_string(),
        volume: volume.to_string(),
        root_uid: store.root_uid(),
        ..Handshake::default()
    }
}

/// Restores a recovery point of this node's volumes from their standby into empty directories.
pub async fn fetch(
    store: &Store,
    context: &NodeContext,
    recovery_point: &RecoveryPoint,
    dirs: &[VolumeDir],
) -> Result<(), VolumeError> {
    let assignment = context
        .desired
        .borrow()
        .assignments
        .replications
        .get(&recovery_point.replication_id)
        .cloned();
    let assignment = assignment.ok_or_else(|| VolumeError::permanent("the copy was removed"))?;
    for VolumeDir { volume, dir } in dirs {
        let handshake = Handshake {
            recovery_point: Some(recovery_point.at),
            ..handshake(store, &assignment, volume)
        };
        let stream = dial(
            context,
            &assignment.peer,
            assignment.port.unwrap_or(0),
            &handshake,
            &mut false,
        )
        .await?;
        TRANSFER.receive(stream, dir.clone(), Options::default()).await?;
    }
    Ok(())
}
