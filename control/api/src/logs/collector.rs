//! Selects the tasks for `docker service logs`, and merges their logs. Writes the warning "incomplete log
//! stream".

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use skep_manager::{LogError, Manager};
use skep_model::{NodeId, ServiceId, Task, TaskId, TaskState};
use skep_orchestrator::state::ClusterState;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::source::Source;
use crate::Api;
use crate::core::log_rewriter::{LogFormat, Rewriter, STDERR, SYSTEM_ERROR, details};
use crate::core::query::Query;
use crate::response::BoxError;

/// Selects the tasks whose logs are read.
pub enum Selector {
    Service(ServiceId),
    Task(TaskId),
}

impl Selector {
    pub(super) fn tasks(&self, state: &ClusterState) -> Vec<Arc<Task>> {
        match self {
            Selector::Service(id) => {
                let tasks = state.tasks.values().filter(|task| task.service_id == *id);
                tasks.cloned().collect()
            }
            Selector::Task(id) => state.tasks.get(id).cloned().into_iter().collect(),
        }
    }
}

/// A client's log request, and the channel for the response body.
pub struct LogCollector {
    pub api: Arc<Api>,
    pub manager: Arc<Manager>,
    pub local_node_id: NodeId,
    pub selector: Selector,
    /// The query for the Engine's `/containers/{id}/logs`.
    pub query: Query,
    pub details: bool,
    /// See [`LogFormat::hides_engine_details`].
    pub hides_engine_details: bool,
    pub timestamps: bool,
    pub follow: bool,
    pub tty: bool,
    pub sender: mpsc::Sender<Result<Bytes, BoxError>>,
}

impl LogCollector {
    /// Reads the logs once, without following. Unreadable logs are reported at the end.
    pub(super) async fn read_all(self: &Arc<Self>) {
        let state = self.manager.state().borrow().clone();
        let is_single_task = matches!(self.selector, Selector::Task(_));
        let mut failures = BTreeSet::new();
        let mut logs = JoinSet::new();
        for task in self.selector.tasks(&state) {
            // Like Swarm, omit a service's tasks that are not running yet.
            let has_log = task.status.container.is_some()
                && (is_single_task || task.status.state() >= TaskState::Running);
            if !task.node_id.is_empty() && has_log {
                logs.spawn(Arc::clone(self).read(task));
            } else if task.node_id.is_empty() && is_single_task {
                failures.insert(format!("task {} has not been scheduled", task.id));
            }
        }
        while let Some(ended) = logs.join_next().await {
            if let Ok(Err(error)) = ended {
                failures.insert(error.to_string());
            }
        }
        if !failures.is_empty() {
            self.report_incomplete(failures.into_iter().collect()).await;
        }
    }

    async fn read(self: Arc<Self>, task: Arc<Task>) -> Result<(), LogError> {
        let mut source = self.open(&task, &self.query).await?;
        let mut log = Rewriter::new(self.log_format(&task, self.timestamps));
        self.copy(&mut source, &mut log).await
    }

    /// Opens the task's log on its Engine, with `query`.
    pub(super) async fn open(&self, task: &Task, query: &Query) -> Result<Source, LogError> {
        let container = task.status.container.as_ref();
        let container = container.map_or("", |status| &status.container_id);
        let query = query.encode();
        if task.node_id == self.local_node_id {
            return Source::open_local(&self.api.engine, container, &query).await;
        }
        let chunks = self.manager.node_log(&task.node_id, container, &query).await?;
        Ok(Source::Remote(chunks))
    }

    /// Forwards the log to the client until the source ends.
    pub(super) async fn copy(&self, source: &mut Source, log: &mut Rewriter) -> Result<(), LogError> {
        while let Some(chunk) = source.next().await {
            self.send(log.push(&chunk?)).await;
            if log.is_overfull() {
                return Err(LogError::Unreadable(
                    "the log has a line that is too long".to_string(),
                ));
            }
        }
        self.send(log.finish()).await;
        Ok(())
    }

    /// Builds the format of a task's log lines. `engine_timestamps` says whether timestamps were requested
    /// from the Engine.
    pub(super) fn log_format(&self, task: &Task, engine_timestamps: bool) -> LogFormat {
        LogFormat {
            details: if self.details { details(task) } else { Vec::new() },
            hides_engine_details: self.hides_engine_details,
            engine_timestamps,
            timestamps: self.timestamps,
            tty: self.tty,
        }
    }

    /// Notifies a `--follow` client that a log is missing. The other logs continue, so the notice cannot wait
    /// until the stream ends.
    pub(super) async fn report_missing(&self, task: &Task, error: &LogError) {
        let mut notice = Vec::new();
        let text = format!("{}\n", incomplete_warning(&[error.to_string()]));
        self.log_format(task, false)
            .write(STDERR, text.as_bytes(), &mut notice);
        self.send(notice).await;
    }

    /// Ends an incomplete stream as Swarm does (swarmkit manager/logbroker/subscription.go Err, moby
    /// daemon/server/httputils/logstream). The CLI prints the earlier lines, then fails with this error.
    pub(super) async fn report_incomplete(&self, reasons: Vec<String>) {
        let text = format!(
            "Error grabbing logs: rpc error: code = Unknown desc = {}\n",
            incomplete_warning(&reasons)
        );
        let style = LogFormat {
            details: Vec::new(),
            hides_engine_details: false,
            engine_timestamps: false,
            timestamps: false,
            tty: self.tty,
        };
        let mut frame = Vec::new();
        style.write(SYSTEM_ERROR, text.as_bytes(), &mut frame);
        self.send(frame).await;
    }

    async fn send(&self, bytes: Vec<u8>) {
        if !bytes.is_empty() && self.sender.send(Ok(Bytes::from(bytes))).await.is_err() {
            // The client has disconnected. Nothing needs to be done here, because `run` in `logs.rs` notices
            // the closed channel and returns.
            tracing::debug!("the reader of a log went away");
        }
    }
}

fn incomplete_warning(reasons: &[String]) -> String {
    format!(
        "warning: incomplete log stream. some logs could not be retrieved for the following reasons: {}",
        reasons.join(", ")
    )
}
