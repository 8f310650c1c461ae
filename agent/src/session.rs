//! The node's connection to a manager: receives assignments, and sends the states of tasks and the problems of this node
//! (`Status.Message` in `docker node inspect`). How soon a report is sent again, and which problems keep new tasks away. How the
//! state of a task is determined: `core/plan.rs`; which states are reported: `core/reports.rs`.
//!
//! Reads the session's events, `watch<Statuses>`, the network's applied index, and the node's description and problems; writes the
//! ledger, `watch<Desired>` and the list of managers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_control::manager::{ControlError, Manager};
use skep_control::rpc::client::{NodeMessage, Reach, SessionConfig, SessionEvent, SessionHandle, session};
use skep_swarm::model::{Managers, NodeDescription};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::common::{Duty, Link};
use crate::core::desired::Desired;
use crate::core::finding::Finding;
use crate::core::reports::Reported;
use crate::io::seen::SeenFile;
use crate::logs::Logs;
use crate::network::Network;
use crate::reconciler::Statuses;
use crate::storage::Storage;
use crate::visits::Visits;

/// A report that the managers' set does not show after this time is sent again.
const RESEND: Duration = Duration::from_secs(5);
const SEND: Duration = Duration::from_secs(10);

/// What a session works with.
pub struct Setup {
    pub client: SessionConfig,
    pub storage: Storage,
    pub seen: SeenFile,
    /// Why the ledger cannot be written; empty: it can.
    pub storage_problem: watch::Receiver<String>,
    /// Why the network is not up, if it is not.
    pub network_error: watch::Receiver<String>,
    pub engine_problem: watch::Receiver<String>,
    pub duty: watch::Receiver<Duty>,
    /// Why nobody can read this node's metrics.
    pub metrics_problem: watch::Receiver<String>,
    pub desired: watch::Sender<Desired>,
    pub managers: watch::Sender<Managers>,
    pub statuses: watch::Receiver<Statuses>,
    pub network: watch::Receiver<Option<Arc<Network>>>,
    pub description: watch::Receiver<Option<NodeDescription>>,
    /// Networks that this node has beside the swarm's.
    pub local_networks: watch::Receiver<Vec<String>>,
    pub manager: watch::Receiver<Option<Arc<Manager>>>,
    /// `host:port` of that manager.
    pub advertise: String,
    pub link: watch::Sender<Link>,
    pub logs: Logs,
    pub visits: Visits,
    pub shutdown: CancellationToken,
}

struct Session {
    setup: Setup,
    connected: bool,
    reported: Reported,
    acknowledged: u64,
    /// The node has something new to say of itself, and nobody listened.
    is_greeting_due: bool,
}

/// Runs until shutdown.
pub async fn run(mut setup: Setup) {
    let shutdown = setup.shutdown.clone();
    // A description that is known by now is in the first greeting already.
    setup.description.mark_unchanged();
    let mut session = Session {
        setup,
        connected: false,
        reported: Reported::default(),
        acknowledged: 0,
        is_greeting_due: false,
    };
    tokio::select! {
        () = session.forever() => {}
        () = shutdown.cancelled() => {}
    }
}

impl Session {
    async fn forever(&mut self) {
        loop {
            // The first greeting says already whether this node can take tasks.
            self.setup.storage.look().await;
            self.describe();
            let config = SessionConfig {
                credentials: self.setup.client.credentials.clone(),
                hello: self.setup.client.hello.clone(),
            };
            let reason = self.one(session(config)).await;
            self.lost(reason.clone());
            tracing::warn!(%reason, "the session starts anew");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Until the stream no longer fits the set this node has, or the client ends.
    async fn one(&mut self, mut handle: SessionHandle) -> String {
        let (mut applied, mut problems, mut finding, mut tunnel, mut reach) = (None, None, None, None, None);
        let mut resend = tokio::time::interval(RESEND);
        let mut halted = self.halted();
        loop {
            if applied.is_none() {
                let network = self.setup.network.borrow();
                applied = network.as_ref().map(|n| n.applied());
                problems = network.as_ref().map(|n| n.problems());
                finding = network.as_ref().map(|n| n.finding());
                tunnel = network.as_ref().map(|n| n.tunnel());
                reach = network.as_ref().map(|n| n.reach());
            }
            let told = tokio::select! {
                event = handle.events.recv() => match event {
                    Some(event) => self.hear(event, &handle).await,
                    None => Err("the session client ended".to_string()),
                },
                Ok(()) = self.setup.statuses.changed() => self.report(&handle).await,
                Ok(()) = changed(&mut applied) => self.acknowledge(&handle).await,
                Ok(()) = self.setup.network.changed() => self.acknowledge(&handle).await,
                Ok(()) = self.setup.description.changed() => self.greet(&handle).await,
                Ok(()) = self.setup.local_networks.changed() => self.greet(&handle).await,
                Ok(()) = changed(&mut halted) => self.greet(&handle).await,
                Ok(()) = self.setup.manager.changed() => {
                    halted = self.halted();
                    self.greet(&handle).await
                }
                Ok(()) = self.setup.storage_problem.changed() => self.greet(&handle).await,
                Ok(()) = self.setup.network_error.changed() => self.greet(&handle).await,
                Ok(()) = self.setup.engine_problem.changed() => self.greet(&handle).await,
                Ok(()) = self.setup.duty.changed() => self.greet(&handle).await,
                Ok(()) = self.setup.metrics_problem.changed() => self.greet(&handle).await,
                Ok(()) = changed(&mut problems) => self.greet(&handle).await,
                Ok(()) = changed(&mut finding) => self.greet(&handle).await,
                Ok(()) = changed(&mut tunnel) => self.greet(&handle).await,
                Ok(()) = changed(&mut reach) => self.greet(&handle).await,
                _ = resend.tick() => {
                    self.setup.storage.look().await;
                    self.reported.forget_unconfirmed(&self.setup.desired.borrow().items);
                    self.report(&handle).await
                }
            };
            if let Err(reason) = told {
                return reason;
            }
        }
    }

    async fn hear(&mut self, event: SessionEvent, handle: &SessionHandle) -> Result<(), String> {
        match event {
            SessionEvent::Connected { manager } => {
                tracing::info!(%manager, "in session");
                self.connected = true;
                self.reported = Reported::default();
                self.acknowledged = 0;
                self.setup.link.send_replace(Link {
                    manager: Some(manager),
                    last_error: String::new(),
                });
                if self.is_greeting_due {
                    self.greet(handle).await?;
                }
                self.report(handle).await?;
                self.acknowledge(handle).await
            }
            SessionEvent::Disconnected { reason } => {
                self.lost(reason);
                Ok(())
            }
            SessionEvent::Seen(seen) => {
                if let Err(error) = self.setup.seen.keep(&seen).await {
                    tracing::warn!(%error, "write down how far the swarm is");
                }
                Ok(())
            }
            SessionEvent::Log(order) => {
                self.setup.logs.send(order);
                Ok(())
            }
            SessionEvent::Visit(order) => {
                self.setup.visits.open(order);
                Ok(())
            }
            SessionEvent::Assignments(message) => {
                let folded = self.setup.desired.borrow().folded(&message);
                let desired = folded.map_err(|e| e.to_string())?;
                self.take(desired).await;
                self.report(handle).await
            }
        }
    }

    /// Ledger first: what is acted on survives a crash.
    async fn take(&mut self, desired: Desired) {
        self.setup.storage.store(&desired).await;
        if let Some(mut managers) = desired.managers() {
            // The swarm may still know this node's own manager by an address that is gone.
            let own = &self.setup.advertise;
            if self.setup.manager.borrow().is_some() && !managers.addresses.contains(own) {
                managers.addresses.push(own.clone());
            }
            self.setup.managers.send_replace(managers);
        }
        tracing::debug!(index = desired.index, items = desired.items.len(), "assignments");
        self.setup.desired.send_replace(desired);
    }

    fn lost(&mut self, reason: String) {
        self.connected = false;
        tracing::warn!(%reason, "no session");
        self.setup.link.send_replace(Link {
            manager: None,
            last_error: reason,
        });
        // The next session begins with a COMPLETE set; until then nothing is deleted.
        self.setup.desired.send_if_modified(|desired| {
            desired.complete = false;
            // Nobody has to act on this.
            false
        });
    }

    /// Reports of tasks of which the managers know less than this node.
    async fn report(&mut self, handle: &SessionHandle) -> Result<(), String> {
        if !self.connected {
            return Ok(());
        }
        let statuses = self.setup.statuses.borrow_and_update().clone();
        let reports = self
            .reported
            .take_due(&self.setup.desired.borrow().items, &statuses);
        if reports.is_empty() {
            return Ok(());
        }
        send(handle, NodeMessage::Report(reports)).await
    }

    async fn acknowledge(&mut self, handle: &SessionHandle) -> Result<(), String> {
        let applied = self
            .setup
            .network
            .borrow()
            .as_ref()
            .map_or(0, |n| *n.applied().borrow());
        if !self.connected || applied <= self.acknowledged {
            return Ok(());
        }
        self.acknowledged = applied;
        send(handle, NodeMessage::Applied(applied)).await
    }

    /// Why this node's manager stopped: told to the others as a problem of the node.
    fn halted(&self) -> Option<watch::Receiver<Option<String>>> {
        let manager = self.setup.manager.borrow();
        manager.as_ref().map(|manager| manager.halted())
    }

    async fn greet(&mut self, handle: &SessionHandle) -> Result<(), String> {
        self.describe();
        self.is_greeting_due = !self.connected;
        if !self.connected {
            return Ok(());
        }
        send(handle, NodeMessage::Hello(self.setup.client.hello.clone())).await
    }

    /// What this node is, and what it cannot do.
    fn describe(&mut self) {
        let network = self.setup.network.borrow().clone();
        let mut description = self.setup.description.borrow_and_update().clone();
        let local_networks = self.setup.local_networks.borrow_and_update().clone();
        if let Some(description) = &mut description {
            description.local_networks = local_networks;
        }
        if let (Some(description), Some(network)) = (&mut description, &network) {
            let finding = network.finding().borrow().clone();
            (description.dsr, description.dsr_text) = (finding.dsr, finding.text);
            description.mtu = network.mtu();
            description.tunnel_keys = network.tunnel().borrow().keys.clone();
        }
        let mut problems = vec![
            self.setup.storage_problem.borrow_and_update().clone(),
            self.setup.network_error.borrow_and_update().clone(),
            self.setup.engine_problem.borrow_and_update().clone(),
            network.as_ref().map(|n| n.outage()).unwrap_or_default(),
        ];
        problems.retain(|problem| !problem.is_empty());
        let is_unable = !problems.is_empty();
        problems.extend(self.setup.duty.borrow_and_update().obstacle());
        let metrics = self.setup.metrics_problem.borrow_and_update().clone();
        problems.extend((!metrics.is_empty()).then_some(metrics));
        let manager = self.setup.manager.borrow().clone();
        problems.extend(manager.as_ref().and_then(|manager| manager.notice()));
        let halted = manager.and_then(|manager| manager.halted().borrow().clone());
        problems.extend(halted.map(|reason| ControlError::Halted(reason).to_string()));
        let of_network = network.iter().flat_map(|n| n.problems().borrow().clone());
        problems.extend(of_network.map(|problem| problem.text));
        let reach = network.map(|n| n.reach().borrow().clone()).unwrap_or_default();
        problems.extend(reach.findings.iter().map(Finding::line));
        let hello = &mut self.setup.client.hello;
        hello.reach = reach.cut.as_ref().map(|cut| Reach {
            cut: cut.iter().copied().collect(),
        });
        if description.is_some() {
            hello.description = description;
        }
        hello.is_unable = is_unable;
        let mut said = BTreeSet::new();
        problems.retain(|problem| said.insert(problem.clone()));
        hello.message = problems.join("; ");
    }
}

async fn changed<T>(value: &mut Option<watch::Receiver<T>>) -> Result<(), watch::error::RecvError> {
    match value {
        Some(value) => value.changed().await,
        None => std::future::pending().await,
    }
}

/// A client that takes nothing for so long is started anew: neither side may wait for the other for ever.
async fn send(handle: &SessionHandle, message: NodeMessage) -> Result<(), String> {
    match tokio::time::timeout(SEND, handle.sender.send(message)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err("the session client ended".to_string()),
        Err(_) => Err("the session client does not take messages".to_string()),
    }
}
