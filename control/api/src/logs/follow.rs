//! Implements `docker service logs --follow`. Decides when to reopen an interrupted log, when to warn the
//! client that lines are missing, and when a log has ended.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_common::backoff::Backoff;
use skep_manager::LogError;
use skep_model::{Task, TaskId, TaskState};
use skep_orchestrator::state::{ClusterState, has_ended};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::collector::{LogCollector, Selector};
use crate::core::log_rewriter::Rewriter;
use crate::core::query::Query;
use crate::events::now;

/// The delay before reopening a log that ended or was interrupted. It doubles while no lines arrive.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
/// Shorter outages are not reported to the client. A restarted agent is back within this time.
const OUTAGE_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// What to do next with a task's log.
#[derive(Debug, PartialEq)]
enum Action {
    Read,
    /// The task has no log yet.
    Wait,
    /// The task's node is down, and may come back.
    NodeDown,
    /// The log has ended permanently.
    End,
}

/// Decides what to do with a task's log. The log is not opened until the container has started, because the
/// Engine would close the stream at once. If the task has ended and its node is down, the log is abandoned.
fn next_action(state: &ClusterState, task: &Task) -> Action {
    let has_container = task.status.container.is_some();
    let is_over = has_ended(task);
    let has_started = is_over || task.status.state() >= TaskState::Starting;
    match (has_container && has_started, state.may_run(&task.node_id)) {
        (true, true) => Action::Read,
        _ if is_over => Action::End,
        (true, false) => Action::NodeDown,
        (false, _) => Action::Wait,
    }
}

/// Follows one task's log for a client.
struct Follower {
    collector: Arc<LogCollector>,
    task_id: TaskId,
    query: Query,
    log: Option<Rewriter>,
    /// When the current stream was opened.
    opened: Option<Instant>,
    /// When the log became unreadable.
    outage_since: Option<Instant>,
    is_outage_reported: bool,
}

impl Follower {
    /// Creates a follower. `was_running` says whether the task was running before the client's request.
    /// `--tail` applies only to such tasks; the logs of newer tasks are read in full.
    fn new(collector: Arc<LogCollector>, task_id: TaskId, was_running: bool) -> Follower {
        let mut query = collector.query.clone();
        query.set("timestamps", "1".to_string());
        if !was_running {
            query.remove("tail");
        }
        Follower {
            collector,
            task_id,
            query,
            log: None,
            opened: None,
            outage_since: None,
            is_outage_reported: false,
        }
    }

    /// Runs until the task has ended and its log has been read to the end.
    async fn run(mut self) {
        let mut backoff = BACKOFF;
        while let Some(task) = self.wait_until_readable().await {
            let read = self.read(&task).await;
            if self.advance() {
                (self.outage_since, self.is_outage_reported, backoff) = (None, false, BACKOFF);
            }
            let is_over = has_ended(&task) && !read.as_ref().is_err_and(is_transient);
            if let Err(error) = &read {
                self.report_outage(&task, error, is_over).await;
            }
            if is_over {
                return;
            }
            self.wait_for_task_end(backoff.next_without_jitter()).await;
        }
    }

    /// Updates the query so that the next log stream resumes where the previous one ended. Returns whether
    /// the previous stream delivered new lines, or stayed open longer than `OUTAGE_GRACE_PERIOD`.
    fn advance(&mut self) -> bool {
        let has_lasted = self
            .opened
            .take()
            .is_some_and(|at| at.elapsed() > OUTAGE_GRACE_PERIOD);
        let Some(since) = self.log.as_mut().and_then(Rewriter::resume) else {
            return has_lasted;
        };
        let has_lines = since != self.query.get("since");
        self.query.remove("tail");
        self.query.set("since", since);
        has_lines || has_lasted
    }

    async fn read(&mut self, task: &Task) -> Result<(), LogError> {
        let mut source = self.collector.open(task, &self.query).await?;
        self.opened = Some(Instant::now());
        let log = self.log.get_or_insert_with(|| {
            let mut log = Rewriter::new(self.collector.log_format(task, true));
            if self.query.get("tail").parse::<u64>().is_ok() {
                // With `--tail`, record the current time as the point from which to resume, in case the
                // stream breaks before its first line. Otherwise the client would get the full log.
                log.start_at(now());
            }
            log
        });
        self.collector.copy(&mut source, log).await
    }

    /// Notifies the client, once per outage, that lines are missing.
    async fn report_outage(&mut self, task: &Task, error: &LogError, is_final: bool) {
        let since = *self.outage_since.get_or_insert_with(Instant::now);
        if !self.is_outage_reported && (is_final || since.elapsed() > OUTAGE_GRACE_PERIOD) {
            self.is_outage_reported = true;
            self.collector.report_missing(task, error).await;
        }
    }

    /// Waits until the task's log can be read. Returns `None` if it never will be.
    async fn wait_until_readable(&mut self) -> Option<Arc<Task>> {
        let mut states = self.collector.manager.state();
        loop {
            let state = states.borrow_and_update().clone();
            let task = state.tasks.get(&self.task_id)?;
            match next_action(&state, task) {
                Action::Read => return Some(Arc::clone(task)),
                Action::End => return None,
                Action::Wait => {}
                Action::NodeDown if self.is_outage_reported => {}
                Action::NodeDown => {
                    self.is_outage_reported = true;
                    let error = LogError::NodeUnavailable(task.node_id.to_string());
                    self.collector.report_missing(task, &error).await;
                }
            }
            states.changed().await.ok()?;
        }
    }

    /// Waits for the task's end, but no longer than `limit`.
    async fn wait_for_task_end(&self, limit: Duration) {
        let mut states = self.collector.manager.state();
        let is_over = |task: &Arc<Task>| has_ended(task);
        let ended = states.wait_for(|state| state.tasks.get(&self.task_id).is_none_or(is_over));
        // Ignore a timeout, because the caller checks the log again either way.
        drop(tokio::time::timeout(limit, ended).await);
    }
}

/// Whether the log still exists and is only unreachable for now.
fn is_transient(error: &LogError) -> bool {
    match error {
        LogError::NodeUnavailable(_) | LogError::Disconnected(_) | LogError::NoLeader => true,
        LogError::Unreadable(_) => false,
    }
}

/// The manager stopped before the logs ended.
pub(super) struct Stopped;

/// Follows the logs of all selected tasks, and of tasks that start later.
pub async fn follow_all(collector: &Arc<LogCollector>) -> Result<(), Stopped> {
    let mut states = collector.manager.state();
    let mut followed: BTreeSet<TaskId> = BTreeSet::new();
    let mut is_first = true;
    let mut logs = JoinSet::new();
    loop {
        let state = states.borrow_and_update().clone();
        followed.retain(|id| state.tasks.contains_key(id));
        for task in collector.selector.tasks(&state) {
            if followed.insert(task.id.clone()) {
                let was_running = is_first && task.status.state() >= TaskState::Running;
                logs.spawn(Follower::new(Arc::clone(collector), task.id.clone(), was_running).run());
            }
        }
        is_first = false;
        let more_may_come = match &collector.selector {
            Selector::Service(id) => state.services.contains_key(id),
            Selector::Task(_) => false,
        };
        tokio::select! {
            Some(_) = logs.join_next() => {}
            changed = states.changed(), if more_may_come => changed.map_err(|_| Stopped)?,
            else => return Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_model::{ContainerStatus, Node, NodeState};

    use super::*;

    fn task(state: TaskState, container: bool) -> Task {
        let mut task = Task {
            node_id: "n1".into(),
            ..Task::default()
        };
        task.status.state = state.into();
        task.status.container = container.then(ContainerStatus::default);
        task
    }

    #[test]
    fn log_is_read_only_if_container_started_and_node_is_up() {
        let state = |node: NodeState| {
            let node = Node {
                state: node.into(),
                ..Node::default()
            };
            ClusterState {
                nodes: [("n1".into(), Arc::new(node))].into_iter().collect(),
                ..ClusterState::default()
            }
        };
        let up = state(NodeState::Ready);
        let down = state(NodeState::Down);
        let at = |task: Task| (next_action(&up, &task), next_action(&down, &task));
        // A replacement that waits for the restart delay has a container already.
        assert_eq!(at(task(TaskState::Ready, true)), (Action::Wait, Action::Wait));
        assert_eq!(
            at(task(TaskState::Starting, true)),
            (Action::Read, Action::NodeDown)
        );
        assert_eq!(
            at(task(TaskState::Running, true)),
            (Action::Read, Action::NodeDown)
        );
        assert_eq!(at(task(TaskState::Failed, true)), (Action::Read, Action::End));
        assert_eq!(at(task(TaskState::Rejected, false)), (Action::End, Action::End));
    }
}
