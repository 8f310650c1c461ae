//! Connects the steps of `source.rs` and `target.rs` to the real node: Docker, the disk, the network and the copy.

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{select_all, try_join_all};
use parking_lot::Mutex;
use skep_swarm::core::folders::is_within;
use skep_swarm::model::{MoveItem, MoveStatus};
use skep_volume::worker::Sender;
use skep_volume::{Options, Progress};
use tokio::sync::{mpsc, watch};

use super::door::Door;
use super::fault::{Fault, ensure_whole};
use super::link::{self, Connection, Greeting};
use super::place::{Place, exists, for_copy};
use super::source::Source;
use super::store::Store;
use super::target::Target;
use crate::common::View;
use crate::copies::shelf::Shelf;
use crate::core::causes::chain;
use crate::io::blocking::in_place;
use crate::io::docker::own_image;
use crate::volumes::process::TRANSFER;
use crate::volumes::verify::verify;

/// The longest time that a pull may make no progress.
const PULL_SILENCE: Duration = Duration::from_secs(60);

pub struct Host {
    store: Store,
    view: View,
    door: Door,
    item: watch::Receiver<MoveItem>,
    figures: Mutex<Figures>,
}

/// The progress of the source's current session.
#[derive(Default)]
struct Figures {
    volumes: Vec<watch::Receiver<Progress>>,
    is_relayed: bool,
}

impl Host {
    pub fn new(store: Store, view: View, door: Door, item: watch::Receiver<MoveItem>) -> Host {
        let figures = Mutex::default();
        Host {
            store,
            view,
            door,
            item,
            figures,
        }
    }

    fn item(&self) -> MoveItem {
        self.item.borrow().clone()
    }
}

#[async_trait]
impl Source for Host {
    type Session = Vec<Sender>;

    async fn connect(&self) -> Result<Vec<Sender>, Fault> {
        let item = self.item();
        let (mut senders, mut figures) = (Vec::new(), Figures::default());
        for (number, volume) in item.volumes.iter().enumerate() {
            let found = self.store.checked(volume).await?;
            let found = found.ok_or_else(|| Fault::lasting(format!("there is no volume {volume}")))?;
            verify(&self.store, &self.view, volume).await?;
            let greeting = Greeting {
                id: item.id.clone(),
                volume: volume.clone(),
                labels: found.labels,
                root_uid: self.store.root_uid(),
                ..Greeting::default()
            };
            let line = link::dial(
                &self.view,
                &item.peer,
                item.target.port,
                &greeting,
                &mut figures.is_relayed,
            )
            .await?;
            // The target has made its work folder by now. If this node sees that folder, a rename here would take the target's data.
            let place = Place::new(found.live, &item.id, number);
            if in_place(|| exists(&place.work))? {
                return Err(Fault::lasting(format!(
                    "{volume} is on a file system that {} shares",
                    item.peer.name
                )));
            }
            let (progress, seen) = watch::channel(Progress::default());
            figures.volumes.push(seen);
            let folder = in_place(|| for_copy(volume, &place.live))?;
            senders.push(
                TRANSFER
                    .start_sender(line, folder, Options::default(), progress)
                    .await?,
            );
        }
        *self.figures.lock() = figures;
        Ok(senders)
    }

    async fn catch_up(&self, senders: &mut Vec<Sender>) -> Result<(), Fault> {
        let passes: Vec<_> = senders.iter_mut().map(Sender::catch_up).collect();
        ensure_whole(&try_join_all(passes).await?)?;
        // A small volume has changed while a large one was copied.
        if senders.len() > 1 {
            let passes: Vec<_> = senders.iter_mut().map(Sender::pass).collect();
            try_join_all(passes).await?;
        }
        Ok(())
    }

    async fn broken(&self, senders: &mut Vec<Sender>) -> Fault {
        let mut ends = Vec::new();
        for sender in senders {
            ends.push(Box::pin(sender.broken()));
        }
        select_all(ends).await.0.into()
    }

    async fn finish(&self, senders: Vec<Sender>) -> Result<(), Fault> {
        let item = self.item();
        for (volume, place) in self.store.places(&item).await? {
            self.store.ensure_unused(volume, &place.live).await?;
        }
        let passes: Vec<_> = senders.into_iter().map(Sender::finish).collect();
        ensure_whole(&try_join_all(passes).await?)
    }

    async fn set_aside(&self) -> Result<Vec<String>, Fault> {
        self.store.set_aside(&self.item()).await
    }

    fn progress(&self, status: &mut MoveStatus) {
        let figures = self.figures.lock();
        let all: Vec<Progress> = figures.volumes.iter().map(|volume| *volume.borrow()).collect();
        status.pass = all.iter().map(|one| one.pass).min().unwrap_or(0);
        status.total_bytes = all.iter().map(|one| one.to_read).sum();
        status.done_bytes = all.iter().map(|one| one.read).sum();
        status.sent_bytes = all.iter().map(|one| one.sent).sum();
        status.is_relayed = figures.is_relayed;
    }
}

#[async_trait]
impl Target for Host {
    type Connection = Connection;

    async fn prepare(&self) -> Result<(), Fault> {
        let (item, engine) = (self.item(), &self.store.engine);
        let arrives = |path: &str| item.volumes.iter().any(|folder| is_within(path, folder));
        for path in item.needed_paths.iter().filter(|path| !arrives(path)) {
            if !in_place(|| exists(Path::new(path)))? {
                return Err(Fault::lasting(format!(
                    "{path} does not exist, and a task mounts it"
                )));
            }
        }
        for image in &item.images {
            if own_image::is_own(&image.name) || engine.has_image(&image.name).await? {
                continue;
            }
            let pulled = engine
                .pull(&image.name, image.auth.as_deref(), PULL_SILENCE)
                .await;
            pulled
                .map_err(|error| Fault::lasting(format!("cannot pull {}: {}", image.name, chain(&error))))?;
        }
        Ok(())
    }

    async fn has_all(&self) -> Result<bool, Fault> {
        self.store.has_all(&self.item()).await
    }

    async fn listen(&self) -> (u16, mpsc::Receiver<(usize, Connection)>) {
        self.door.open(self.item().id).await
    }

    async fn unpack(&self, copy_id: &str) -> Result<(), Fault> {
        let shelf = Shelf::new(self.store.clone(), self.view.cluster_id.clone());
        shelf.unpack(copy_id, &self.item()).await
    }

    async fn receive(&self, connection: Connection) -> Result<(), Fault> {
        let Greeting {
            volume,
            labels,
            root_uid,
            ..
        } = connection.greeting.clone();
        self.store.ensure_same_users(root_uid)?;
        let folder = self.store.make_room(&self.item(), &volume, labels).await?;
        let folder = in_place(|| for_copy(&volume, &folder))?;
        let line = connection.welcome().await?;
        Ok(TRANSFER.receive(line, folder, Options::default()).await?)
    }

    async fn install(&self) -> Result<(), Fault> {
        self.store.install(&self.item()).await
    }

    async fn clean_up(&self, is_moved: bool) -> Result<Vec<String>, Fault> {
        self.store.clean_up(&self.item(), is_moved).await
    }
}
