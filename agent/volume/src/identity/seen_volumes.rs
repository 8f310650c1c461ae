//! Remembers which volumes the node has seen since Docker last started. If such a volume vanishes, it was
//! removed. Any other missing volume may be on a disk that was not mounted when Docker started.

use std::collections::BTreeSet;

use futures_util::StreamExt;
use skep_docker::engine::{Engine, EngineError};
use skep_model::{Assignments, VolumeId};
use tokio_util::task::AbortOnDropHandle;

#[derive(Default)]
pub struct SeenVolumes {
    /// Follows an event stream of the Engine, and so ends when Docker stops.
    docker_run: Option<AbortOnDropHandle<()>>,
    ids: BTreeSet<VolumeId>,
}

impl SeenVolumes {
    /// Call this before each scan. Forgets the volumes that are no longer assigned, and all volumes if Docker
    /// has stopped since the last call.
    ///
    /// # Errors
    /// The Engine's socket is missing.
    pub fn refresh(&mut self, engine: &Engine, assignments: &Assignments) -> Result<(), EngineError> {
        let assigned = BTreeSet::from_iter(assignments.volumes.values().map(|volume| &volume.expected.id));
        let is_same_run = self.is_same_run();
        self.ids.retain(|id| is_same_run && assigned.contains(id));
        if !is_same_run && !assigned.is_empty() {
            let events = engine.daemon_events()?;
            self.docker_run = Some(AbortOnDropHandle::new(tokio::spawn(async move {
                let mut events = std::pin::pin!(events);
                while let Some(Ok(())) = events.next().await {}
            })));
        }
        Ok(())
    }

    pub fn insert(&mut self, id: &VolumeId) {
        self.ids.insert(id.clone());
    }

    pub fn contains(&self, id: &VolumeId) -> bool {
        self.is_same_run() && self.ids.contains(id)
    }

    fn is_same_run(&self) -> bool {
        self.docker_run.as_ref().is_some_and(|run| !run.is_finished())
    }
}
