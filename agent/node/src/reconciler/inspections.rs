//! Inspects containers outside the reconciler's loop, so that a hanging inspection delays only that
//! container's task. Limits how many inspections run at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_docker::core::container::Container;
use skep_docker::engine::{Engine, EngineError};
use skep_model::TaskId;
use tokio::task::JoinSet;

use super::call_limiter::CallLimiter;

const MAX_CONCURRENT: usize = 8;
/// An inspection that takes longer than this releases its permit.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(1);

type InspectResult = Result<Option<Container>, EngineError>;

/// The result of one inspection.
pub struct Inspection {
    pub container_id: String,
    pub task_id: TaskId,
    /// The container's newest entry in the Engine's list, if a listing triggered the inspection.
    pub row: Option<Container>,
    /// `Ok(None)` means that the container is gone.
    pub result: InspectResult,
}

struct InFlight {
    task_id: TaskId,
    row: Option<Container>,
    /// The container changed after the inspection began.
    is_outdated: bool,
}

/// At most one inspection runs for each container. Dropping this cancels all of them.
pub struct Inspections {
    engine: Engine,
    limiter: Arc<CallLimiter>,
    in_flight: BTreeMap<String, InFlight>,
    calls: JoinSet<(String, InspectResult)>,
}

impl Inspections {
    pub fn new(engine: Engine) -> Inspections {
        Inspections {
            engine,
            limiter: Arc::new(CallLimiter::new(MAX_CONCURRENT, PERMIT_TIMEOUT)),
            in_flight: BTreeMap::new(),
            calls: JoinSet::new(),
        }
    }

    /// Inspects a container that has changed. If an inspection is already in flight, a second one starts when
    /// it ends.
    pub fn inspect_changed(&mut self, container_id: String, task_id: TaskId) {
        match self.in_flight.get_mut(&container_id) {
            Some(in_flight) => in_flight.is_outdated = true,
            None => self.start(container_id, task_id, None),
        }
    }

    /// Inspects a container from the Engine's list, unless an inspection is in flight.
    pub fn inspect_listed(&mut self, row: Container) {
        match self.in_flight.get_mut(&row.id) {
            Some(in_flight) => in_flight.row = Some(row),
            None => self.start(row.id.clone(), row.task_id.clone(), Some(row)),
        }
    }

    pub fn is_in_flight(&self, container_id: &str) -> bool {
        self.in_flight.contains_key(container_id)
    }

    /// Ids of the tasks whose containers are being inspected.
    pub fn task_ids(&self) -> BTreeSet<TaskId> {
        let in_flight = self.in_flight.values();
        in_flight.map(|in_flight| in_flight.task_id.clone()).collect()
    }

    /// Waits for a result, and returns all that are ready. Returns `None` if no inspection is in flight.
    /// Cancel safe.
    pub async fn next(&mut self) -> Option<Vec<Inspection>> {
        let mut ended = vec![self.calls.join_next().await?];
        ended.extend(std::iter::from_fn(|| self.calls.try_join_next()));
        let results = ended.into_iter().filter_map(|ended| {
            let (id, result) = ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
            self.finish(id, result)
        });
        Some(results.collect())
    }

    fn start(&mut self, container_id: String, task_id: TaskId, row: Option<Container>) {
        let in_flight = InFlight {
            task_id,
            row,
            is_outdated: false,
        };
        self.in_flight.insert(container_id.clone(), in_flight);
        let engine = self.engine.clone();
        let limiter = self.limiter.clone();
        self.calls.spawn(async move {
            let _permit = limiter.acquire().await;
            let result = engine.container(&container_id).await;
            (container_id, result)
        });
    }

    fn finish(&mut self, container_id: String, result: InspectResult) -> Option<Inspection> {
        let in_flight = self.in_flight.remove(&container_id)?;
        if in_flight.is_outdated {
            self.start(container_id.clone(), in_flight.task_id.clone(), None);
        }
        Some(Inspection {
            container_id,
            task_id: in_flight.task_id,
            row: in_flight.row,
            result,
        })
    }
}
