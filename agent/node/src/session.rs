//! The node's connection to a manager. Receives assignments, and sends the node's status
//! (`core/self_report.rs`) and the states of its tasks (`core/task_reports.rs`). Sets how soon a report is
//! sent again.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use skep_common::blocking::in_place;
use skep_common::timer_grid;
use skep_host::error_format::chain;
use skep_manager::{
    Credentials, Manager, NodeMessage, NodeStatus, Removal, SessionConfig, SessionEvent, SessionHandle,
};
use skep_model::desired_state::{DesiredState, Statuses};
use skep_model::{AssignmentChanges, AssignmentsKind, Managers, NodeDescription};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;
use tracing::{Instrument, Span};

use crate::core::isolation;
use crate::core::spare_assignments::SpareAssignments;
use crate::core::task_reports::SentStatuses;
use crate::io::seen_raft_index::SeenIndexFile;
use crate::reverse_tunnel::TunnelOpener;
use crate::service_logs::LogStreamer;
use crate::state::{MemberChannels, SelfReporter, SessionStatus};
use crate::state_dir_health::Storage;

#[cfg(test)]
mod tests;

/// A report is sent again if the assignments do not reflect it after this time.
const RESEND_INTERVAL: Duration = Duration::from_secs(5);
/// How long the session's RPC client may take to accept a message. After this time the client is replaced, so
/// that neither side waits for the other forever.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a new RPC client is started.
const RESTART_DELAY: Duration = Duration::from_millis(200);

/// The channels and addresses that the session uses.
pub struct Channels {
    address: String,
    data_path_address: String,
    advertise: String,
    credentials: Credentials,
    manager: watch::Receiver<Option<Arc<Manager>>>,
    description: watch::Receiver<Option<NodeDescription>>,
    statuses: watch::Receiver<Statuses>,
    applied: watch::Receiver<u64>,
    desired: watch::Sender<DesiredState>,
    managers: watch::Sender<Managers>,
    session_status: watch::Sender<SessionStatus>,
    reporter: SelfReporter,
    writes: TaskTracker,
}

impl Channels {
    pub fn new(all: &MemberChannels) -> Channels {
        Channels {
            address: all.address.clone(),
            data_path_address: all.data_path_address.clone(),
            advertise: all.advertise.clone(),
            credentials: all.credentials.clone(),
            manager: all.manager.subscribe(),
            description: all.description.subscribe(),
            statuses: all.statuses.subscribe(),
            applied: all.applied.subscribe(),
            desired: all.desired.clone(),
            managers: all.managers.clone(),
            session_status: all.session_status.clone(),
            reporter: all.reporter(),
            writes: all.writes.clone(),
        }
    }
}

/// The session's dependencies.
pub struct Setup {
    pub channels: Channels,
    pub state_dir: PathBuf,
    /// The newest feature level that this agent supports.
    pub newest_level: u32,
    pub logs: LogStreamer,
    pub tunnels: TunnelOpener,
}

struct Session {
    channels: Channels,
    storage: Storage,
    spare: SpareAssignments,
    seen_index: SeenIndexFile,
    logs: LogStreamer,
    tunnels: TunnelOpener,
    /// The last node status that was passed to the RPC client.
    node_status: NodeStatus,
    connected: bool,
    reported: SentStatuses,
    acknowledged: u64,
}

/// Runs until it is dropped. `connect` starts a client, which finds the leader and reconnects by itself.
pub async fn run(setup: Setup, connect: impl Fn(SessionConfig) -> SessionHandle) {
    let channels = setup.channels;
    let seen_index = SeenIndexFile::new(&setup.state_dir, channels.writes.clone());
    let mut session = Session {
        storage: Storage::new(
            &setup.state_dir,
            channels.reporter.clone(),
            channels.writes.clone(),
        ),
        node_status: NodeStatus {
            address: channels.address.clone(),
            data_path_address: channels.data_path_address.clone(),
            newest_level: setup.newest_level,
            seen: in_place(|| seen_index.load()),
            ..NodeStatus::default()
        },
        channels,
        spare: SpareAssignments::default(),
        seen_index,
        logs: setup.logs,
        tunnels: setup.tunnels,
        connected: false,
        reported: SentStatuses::default(),
        acknowledged: 0,
    };
    loop {
        // The disk is checked first, so that the first node status says whether this node can take tasks.
        session.storage.check().await;
        session.node_status = session.current_node_status();
        let client = connect(SessionConfig {
            credentials: session.channels.credentials.clone(),
            status: session.node_status.clone(),
        });
        let reason = session.serve(client).await;
        tracing::warn!(%reason, "the session restarts");
        session.handle_disconnect(reason, false);
        sleep(RESTART_DELAY).await;
    }
}

impl Session {
    /// Exchanges messages with the RPC client until the client must be replaced, and returns the reason. The
    /// client is replaced if it ends, hangs, or delivers changes that cannot be applied to the current
    /// assignments.
    async fn serve(&mut self, mut client: SessionHandle) -> String {
        let mut self_report = self.channels.reporter.subscribe();
        let mut description = self.channels.description.clone();
        let mut statuses = self.channels.statuses.clone();
        let mut applied = self.channels.applied.clone();
        // A new session sends the current description, statuses and applied index when it connects. So the
        // loop below only has to send later changes.
        description.mark_unchanged();
        statuses.mark_unchanged();
        applied.mark_unchanged();
        let mut resend = timer_grid::interval(RESEND_INTERVAL);
        let mut span = Span::none();
        loop {
            let result = tokio::select! {
                event = client.events.recv() => match event {
                    Some(event) => {
                        if let SessionEvent::Connected { manager } = &event {
                            span = tracing::info_span!("session", %manager);
                        } else if !self.connected {
                            span = Span::none();
                        }
                        self.handle_event(event, &client).instrument(span.clone()).await
                    }
                    None => Err("the session client ended".to_string()),
                },
                Ok(()) = self_report.changed() => self.send_node_status(&client).await,
                Ok(()) = description.changed() => self.send_node_status(&client).await,
                Ok(()) = statuses.changed() => self.report_tasks(&client).await,
                Ok(()) = applied.changed() => self.acknowledge(&client).await,
                _ = resend.tick() => {
                    self.spare.release();
                    self.storage.check().await;
                    self.reported.forget_unconfirmed(&self.channels.desired.borrow().assignments);
                    self.report_tasks(&client).await
                }
            };
            if let Err(reason) = result {
                return reason;
            }
        }
    }

    async fn handle_event(&mut self, event: SessionEvent, client: &SessionHandle) -> Result<(), String> {
        match event {
            SessionEvent::Connected { manager } => {
                tracing::info!("in session");
                self.connected = true;
                self.reported = SentStatuses::default();
                self.acknowledged = 0;
                self.channels.session_status.send_replace(SessionStatus {
                    manager: Some(manager),
                    ..SessionStatus::default()
                });
                self.send_node_status(client).await?;
                self.report_tasks(client).await?;
                self.acknowledge(client).await?;
            }
            SessionEvent::Assignments(message) => {
                let updated = self.spare.apply(&self.channels.desired.borrow(), &message);
                let updated = updated.map_err(|error| error.to_string())?;
                let is_incremental = message.kind == AssignmentsKind::Incremental;
                self.apply_assignments(updated, is_incremental.then_some(message.changes))
                    .await;
                self.report_tasks(client).await?;
            }
            SessionEvent::CommitProof(seen) => {
                if let Err(error) = self.seen_index.store_throttled(&seen).await {
                    tracing::warn!(error = %chain(&error), "cannot save the swarm's high-water mark");
                }
            }
            SessionEvent::Log(request) => self.logs.send(request),
            SessionEvent::Tunnel(request) => self.tunnels.open(request),
            SessionEvent::Disconnected { reason, removal } => {
                self.handle_disconnect(reason, removal.is_some());
                if removal == Some(Removal::Recorded) {
                    let desired = isolation::with_tasks_stopped(&self.channels.desired.borrow());
                    self.apply_assignments(desired, None).await;
                }
            }
        }
        Ok(())
    }

    /// Stores the new assignments, then publishes them. Storing comes first, so that a crash loses nothing
    /// that the node has acted on.
    async fn apply_assignments(&mut self, desired: DesiredState, changes: Option<AssignmentChanges>) {
        self.storage.store(&desired, changes).await;
        if let Some(mut managers) = desired.managers() {
            // Add the current address of this node's own manager. The assignments may still list an old
            // address.
            let advertised = &self.channels.advertise;
            if self.channels.manager.borrow().is_some() && !managers.addresses.contains(advertised) {
                managers.addresses.push(advertised.clone());
            }
            self.channels.managers.send_replace(managers);
        }
        tracing::debug!(
            index = desired.index,
            items = desired.assignments.len(),
            "assignments"
        );
        self.channels.desired.send_replace(desired);
    }

    fn handle_disconnect(&mut self, reason: String, is_removed: bool) {
        self.connected = false;
        tracing::warn!(%reason, "no session");
        self.channels.session_status.send_replace(SessionStatus {
            manager: None,
            last_error: reason,
            is_removed,
        });
        // Mark the assignments as incomplete, so that nothing is deleted until the next session has delivered
        // the complete set.
        self.channels.desired.send_if_modified(|desired| {
            desired.complete = false;
            // Receivers need not be woken for this change.
            false
        });
    }

    fn current_node_status(&self) -> NodeStatus {
        let engine = self.channels.description.borrow().clone();
        let self_report = self.channels.reporter.subscribe();
        self_report.borrow().node_status(&self.node_status, engine)
    }

    /// Sends the node status if it has changed.
    async fn send_node_status(&mut self, client: &SessionHandle) -> Result<(), String> {
        let status = self.current_node_status();
        if !self.connected || status == self.node_status {
            return Ok(());
        }
        self.node_status = status.clone();
        send(client, NodeMessage::Status(status)).await
    }

    /// Reports the task statuses that the managers do not have yet.
    async fn report_tasks(&mut self, client: &SessionHandle) -> Result<(), String> {
        if !self.connected {
            return Ok(());
        }
        let statuses = self.channels.statuses.borrow().clone();
        let reports = self
            .reported
            .take_due(&self.channels.desired.borrow().assignments, &statuses);
        if reports.is_empty() {
            return Ok(());
        }
        send(client, NodeMessage::Report(reports)).await
    }

    /// Reports the Raft index that this node's network has applied. The managers wait for this report before
    /// they allow a task to be stopped.
    async fn acknowledge(&mut self, client: &SessionHandle) -> Result<(), String> {
        let applied = *self.channels.applied.borrow();
        // The index can decrease, because a recovery of the swarm may use an older log.
        if !self.connected || applied == self.acknowledged {
            return Ok(());
        }
        self.acknowledged = applied;
        send(client, NodeMessage::Applied(applied)).await
    }
}

async fn send(client: &SessionHandle, message: NodeMessage) -> Result<(), String> {
    match timeout(SEND_TIMEOUT, client.sender.send(message)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err("the session client ended".to_string()),
        Err(_) => Err("the session client does not take messages".to_string()),
    }
}
