//! Holds the newest snapshot of the swarm, which all clients of the dashboard share, and the channel of the
//! task that publishes it.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::core::dashboard_load::Load;
use crate::core::dashboard_objects::Objects;
use crate::core::dashboard_snapshot::Snapshot;
use crate::core::latest_value::Latest;

/// The data sent to readers. All readers share the same copy of each field.
#[derive(Clone, Default)]
pub(super) struct DashboardState {
    /// `None` until the first snapshot is built.
    pub(super) snapshot: Option<Latest<Snapshot>>,
    pub(super) load: Latest<Load>,
    pub(super) traffic: Latest<Objects>,
}

pub(super) type Sender = Arc<watch::Sender<DashboardState>>;

/// The publisher task's channel, while that task runs.
#[derive(Default)]
pub struct Watch(Mutex<Option<Sender>>);

impl Watch {
    pub(super) fn slot(&self) -> parking_lot::MutexGuard<'_, Option<Sender>> {
        self.0.lock()
    }

    /// Returns true if the publisher has no readers left. In that case, also removes its channel, so that no
    /// new reader can subscribe to it.
    pub(super) fn close_if_unused(&self, publisher: &Sender) -> bool {
        let mut slot = self.slot();
        let is_unused = publisher.receiver_count() == 0;
        if is_unused {
            slot.take_if(|sender| Arc::ptr_eq(sender, publisher));
        }
        is_unused
    }
}
