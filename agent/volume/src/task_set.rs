//! Runs one async task for each assignment of some kind, such as a volume move. The task sees each change of
//! its assignment, and is dropped when the assignment is gone.

use std::collections::BTreeMap;

use skep_common::watch_channel::publish;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

#[derive(Default)]
pub struct TaskSet<K, T>(BTreeMap<K, (watch::Sender<T>, AbortOnDropHandle<()>)>);

impl<K: Clone + Ord, T: Clone + PartialEq> TaskSet<K, T> {
    /// Starts, updates and drops tasks so that they match the assignments. Returns the keys of the
    /// assignments that are gone.
    pub fn sync<F>(&mut self, assignments: &BTreeMap<K, T>, start: impl Fn(watch::Receiver<T>) -> F) -> Vec<K>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let gone = self.0.extract_if(.., |key, _| !assignments.contains_key(key));
        let gone = gone.map(|(key, _)| key).collect();
        for (key, assignment) in assignments {
            let (channel, _) = self.0.entry(key.clone()).or_insert_with(|| {
                let (channel, assignment) = watch::channel(assignment.clone());
                (channel, AbortOnDropHandle::new(tokio::spawn(start(assignment))))
            });
            publish(channel, assignment.clone());
        }
        gone
    }
}

/// Waits until the assignment meets a condition. Never returns if the assignment is gone, because its task is
/// then being dropped.
pub async fn until<T>(assignment: &watch::Receiver<T>, condition: impl FnMut(&T) -> bool) {
    if assignment.clone().wait_for(condition).await.is_err() {
        std::future::pending::<()>().await;
    }
}
