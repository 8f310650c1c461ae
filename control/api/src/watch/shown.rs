//! Holds the newest view of the swarm, which all clients of the web UI share. Also has the task that builds this view.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::core::latest::Latest;
use crate::core::live::Picture;
use crate::core::load::Load;
use crate::core::objects::Objects;

/// What readers are told, each part shared by all of them.
#[derive(Clone, Default)]
pub(super) struct Shown {
    /// `None`: not drawn yet.
    pub(super) picture: Option<Latest<Picture>>,
    pub(super) load: Latest<Load>,
    pub(super) traffic: Latest<Objects>,
}

pub(super) type Sender = Arc<watch::Sender<Shown>>;

/// The task that draws, while there is one.
#[derive(Default)]
pub struct Watch(Mutex<Option<Sender>>);

impl Watch {
    pub(super) fn slot(&self) -> parking_lot::MutexGuard<'_, Option<Sender>> {
        self.0.lock()
    }

    /// Whether the last reader has gone; no new one can come after that.
    pub(super) fn ends(&self, own: &Sender) -> bool {
        let mut slot = self.slot();
        let ends = own.receiver_count() == 0;
        if ends {
            slot.take_if(|sender| Arc::ptr_eq(sender, own));
        }
        ends
    }
}
