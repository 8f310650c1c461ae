//! Inspects containers outside the reconciler's loop, so that a hanging inspection delays only that container's task. Limits how many
//! inspections run at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_docker::core::container::Container;
use skep_docker::engine::{Engine, EngineError};
use tokio::task::JoinSet;

use super::turns::Turns;

const AT_A_TIME: usize = 8;
/// An inspection that takes longer releases its permit.
const LONGEST_TURN: Duration = Duration::from_secs(1);

type Answer = Result<Option<Container>, EngineError>;

/// The result of one inspection.
pub struct Inspected {
    pub container_id: String,
    pub task_id: String,
    /// The container's newest entry in the Engine's list, if a listing triggered the inspection.
    pub row: Option<Container>,
    /// `Ok(None)`: the container is gone.
    pub answer: Answer,
}

struct UnderWay {
    task_id: String,
    row: Option<Container>,
    /// The container changed after the inspection began.
    is_outdated: bool,
}

/// At most one inspection runs for each container. Dropping this cancels all of them.
pub struct Inspections {
    engine: Engine,
    turns: Arc<Turns>,
    under_way: BTreeMap<String, UnderWay>,
    calls: JoinSet<(String, Answer)>,
}

impl Inspections {
    pub fn new(engine: Engine) -> Inspections {
        Inspections {
            engine,
            turns: Arc::new(Turns::new(AT_A_TIME, LONGEST_TURN)),
            under_way: BTreeMap::new(),
            calls: JoinSet::new(),
        }
    }

    /// Inspects a container that has changed. If an inspection is in flight, another follows it.
    pub fn changed(&mut self, container_id: String, task_id: String) {
        match self.under_way.get_mut(&container_id) {
            Some(under_way) => under_way.is_outdated = true,
            None => self.begin(container_id, task_id, None),
        }
    }

    /// Inspects a container from the Engine's list, unless an inspection is in flight.
    pub fn listed(&mut self, row: Container) {
        match self.under_way.get_mut(&row.id) {
            Some(under_way) => under_way.row = Some(row),
            None => self.begin(row.id.clone(), row.task_id.clone(), Some(row)),
        }
    }

    pub fn is_under_way(&self, container_id: &str) -> bool {
        self.under_way.contains_key(container_id)
    }

    /// Ids of the tasks whose containers are being inspected.
    pub fn task_ids(&self) -> BTreeSet<String> {
        let under_way = self.under_way.values();
        under_way.map(|under_way| under_way.task_id.clone()).collect()
    }

    /// Waits for a result, and returns all that are ready. Returns `None` if no inspection is in flight. Cancel safe.
    pub async fn next(&mut self) -> Option<Vec<Inspected>> {
        let mut ended = vec![self.calls.join_next().await?];
        ended.extend(std::iter::from_fn(|| self.calls.try_join_next()));
        let results = ended.into_iter().filter_map(|ended| {
            let (id, answer) = ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
            self.finish(id, answer)
        });
        Some(results.collect())
    }

    fn begin(&mut self, container_id: String, task_id: String, row: Option<Container>) {
        let under_way = UnderWay {
            task_id,
            row,
            is_outdated: false,
        };
        self.under_way.insert(container_id.clone(), under_way);
        let (engine, turns) = (self.engine.clone(), self.turns.clone());
        self.calls.spawn(async move {
            let _turn = turns.next().await;
            let answer = engine.container(&container_id).await;
            (container_id, answer)
        });
    }

    fn finish(&mut self, container_id: String, answer: Answer) -> Option<Inspected> {
        let under_way = self.under_way.remove(&container_id)?;
        if under_way.is_outdated {
            self.begin(container_id.clone(), under_way.task_id.clone(), None);
        }
        Some(Inspected {
            container_id,
            task_id: under_way.task_id,
            row: under_way.row,
            answer,
        })
    }
}
