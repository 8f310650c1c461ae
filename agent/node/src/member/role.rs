//! Renews this node's certificate, starts or stops its manager after `docker node promote` and `demote`, and
//! locks its stored keys (`--autolock`). Tasks and the network keep running meanwhile. A failed step is
//! retried, and `skep status` shows its error. `core/role.rs` decides when a renewal is due.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use skep_common::backoff::Backoff;
use skep_common::blocking::blocking;
use skep_common::watch_channel::publish;
use skep_host::error_format::chain;
use skep_manager::{
    ClientError, Clock, Identity, InvalidKey, JoinError, Manager, NodeClient, RunError, RunningManager,
    UnlockKey, state_dir,
};
use skep_model::Managers;
use skep_model::desired_state::DesiredState;
use skep_orchestrator::state::ClusterState;
use skep_orchestrator::trusted_roots;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::core::role::{RoleState, Step, may_replace, next_step, renewal_delay};
use crate::core::self_report::Component;
use crate::state::{MemberChannels, RoleStatus, SelfReporter};

/// The certificate's renewal time is recomputed at least this often, because the system clock may change.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// Interval for checking whether the manager stopped because of failed disk writes, and whether the disk has
/// recovered.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The delay before [`Step::JoinRaft`] is repeated. The leader's response can overtake the log entries that
/// make this manager a member. The delay lets those entries arrive.
const JOIN_RETRY_DELAY: Duration = Duration::from_millis(300);

/// This node's manager, shared with the code that stops the membership.
pub type SharedManager = Arc<Mutex<Option<RunningManager>>>;

/// The channels that this task uses.
pub struct Channels {
    client: Arc<NodeClient>,
    clock: Clock,
    desired: watch::Receiver<DesiredState>,
    managers: watch::Receiver<Managers>,
    identity: watch::Sender<Identity>,
    manager: watch::Sender<Option<Arc<Manager>>>,
    role_status: watch::Sender<RoleStatus>,
    reporter: SelfReporter,
    shutdown: CancellationToken,
}

impl Channels {
    pub fn new(all: &MemberChannels) -> Channels {
        Channels {
            client: all.client.clone(),
            clock: all.credentials.clock.clone(),
            desired: all.desired.subscribe(),
            managers: all.managers.subscribe(),
            identity: all.identity.clone(),
            manager: all.manager.clone(),
            role_status: all.role_status.clone(),
            reporter: all.reporter(),
            shutdown: all.shutdown.clone(),
        }
    }
}

pub struct Setup {
    pub channels: Channels,
    pub state_dir: PathBuf,
    pub running: SharedManager,
    /// Raft id of the manager that ran when the agent last stopped. Cleared once that manager is started
    /// again.
    pub stored_raft_id: Option<u64>,
    /// The unlock key that currently encrypts the stored keys.
    pub unlock_key: Option<UnlockKey>,
    /// Whether the certificate in use has not been stored yet. It is used anyway, because a full disk must
    /// not end this node's membership.
    pub is_unsaved: bool,
    /// The newest feature level that this node supports.
    pub newest_level: u32,
}

#[derive(Debug, thiserror::Error)]
enum RoleError {
    #[error("renew the node's certificate")]
    Renew(#[source] ClientError),
    #[error(
        "the new certificate has expired by this node's clock: this clock or that of the managers is wrong"
    )]
    Expired,
    #[error("the new certificate does not work: the old one stays")]
    Verify(#[source] ClientError),
    #[error("the manager does not know yet whether this node is a manager or a worker")]
    StaleIssuer,
    #[error("store the node's certificate")]
    Store(#[source] RunError),
    #[error("start the manager of this node")]
    Start(#[source] RunError),
    #[error("become a member of Raft")]
    JoinRaft(#[source] JoinError),
    #[error("end the manager of this node")]
    Stop(#[source] RunError),
    #[error("read the swarm's unlock key")]
    Key(#[source] InvalidKey),
    #[error("lock or open what this manager stored")]
    Lock(#[source] RunError),
}

/// Keeps the node's certificate and manager in line with its role, until the membership ends. Shutdown
/// interrupts this task only while it is waiting. A step that starts or stops the manager, or that writes
/// files, runs to completion, because the node may next remove those files or start another manager.
pub async fn run(mut setup: Setup) {
    let mut backoff = Backoff::new(Duration::from_millis(300), Duration::from_secs(15));
    let mut jitter: f64 = rand::random();
    let started = Instant::now();
    let mut renewed = None;
    let mut has_start_failed = false;
    let shutdown = setup.channels.shutdown.clone();
    let mut desired = setup.channels.desired.clone();
    while !shutdown.is_cancelled() {
        // Subscribe before deciding, so that any later change triggers another round.
        let state = setup.state();
        let due_in = setup.renewal_due_in(jitter, started, renewed);
        let role_state = RoleState {
            has_start_failed,
            ..setup.role_state(due_in.is_zero()).await
        };
        let step = next_step(
            &role_state,
            desired.borrow_and_update().assignments.swarm.as_ref(),
        );
        if step != Step::Idle {
            tracing::info!(?step, "role of this node");
        }
        let done = match step {
            Step::Renew => setup.renew().await,
            Step::Restart => {
                setup.stop_for_restart().await;
                Ok(())
            }
            Step::Start(raft_id) => setup.start(raft_id).await,
            Step::JoinRaft => shutdown
                .run_until_cancelled(setup.join_raft())
                .await
                .unwrap_or(Ok(())),
            Step::Stop => setup.stop().await,
            Step::Idle => setup.maintain().await,
        };
        has_start_failed = done.is_err() && matches!(step, Step::Start(_));
        setup.publish_status(done.as_ref().err());
        match (done, step) {
            (Ok(()), Step::Idle) => {
                backoff.reset();
                let poll_interval = if role_state.raft_id.is_some() {
                    DISK_CHECK_INTERVAL
                } else {
                    CLOCK_CHECK_INTERVAL
                };
                shutdown
                    .run_until_cancelled(wait_for_change(&mut desired, state, due_in.min(poll_interval)))
                    .await;
            }
            (Ok(()), Step::Renew) => (jitter, renewed) = (rand::random(), Some(Instant::now())),
            (Ok(()), Step::JoinRaft) if !setup.role_state(false).await.is_raft_member => {
                shutdown
                    .run_until_cancelled(tokio::time::sleep(JOIN_RETRY_DELAY))
                    .await;
            }
            (Ok(()), _) => {}
            (Err(error), _) => {
                tracing::warn!(error = %chain(&error), "role of this node");
                let delay = tokio::time::sleep(backoff.next(rand::random()));
                shutdown.run_until_cancelled(delay).await;
            }
        }
    }
}

impl Setup {
    /// Returns the time until the certificate is due for renewal, or zero if it is due. `renewed` is when
    /// this process last renewed the certificate. If it is set, the certificate's age is measured from it,
    /// not by the system clock. A system clock that is months ahead would trigger renewals constantly, and
    /// one that is months behind would never trigger any.
    fn renewal_due_in(&self, jitter: f64, started: Instant, renewed: Option<Instant>) -> Duration {
        let Some(claims) = self.channels.identity.borrow().claims() else {
            return Duration::ZERO;
        };
        let by_clock =
            || u64::try_from(self.channels.clock.now_s().saturating_sub(claims.issued)).unwrap_or(0);
        let used = match renewed {
            Some(at) => at.elapsed(),
            None => Duration::from_secs(by_clock()).max(started.elapsed()),
        };
        renewal_delay(&claims, jitter).saturating_sub(used)
    }

    async fn role_state(&self, is_renewal_due: bool) -> RoleState {
        let running = self.running.lock().await;
        let identity = self.channels.identity.borrow().clone();
        RoleState {
            cert_raft_id: identity.raft_id,
            trust_digest: trusted_roots::digest(&identity.root_pem),
            is_renewal_due,
            raft_id: running.as_ref().map(|r| r.raft_id),
            is_raft_member: running.as_ref().is_some_and(RunningManager::is_member),
            stored_raft_id: self.stored_raft_id,
            has_start_failed: false,
            needs_restart: running
                .as_ref()
                .is_some_and(|running| running.manager.is_waiting_for_disk())
                && self.channels.reporter.problem(Component::Storage).is_none(),
        }
    }

    /// Stops the manager so that it can be restarted. Until the restart, users still see why the manager had
    /// halted.
    async fn stop_for_restart(&mut self) {
        let running = self.running.lock().await.take();
        if let Some(running) = running {
            self.stored_raft_id = Some(running.raft_id);
            running.stop().await;
        }
    }

    fn publish_status(&self, error: Option<&RoleError>) {
        let status = RoleStatus {
            is_starting: self.stored_raft_id.is_some(),
            error: error.map(|error| chain(error)).unwrap_or_default(),
        };
        // Of all role errors, only a failed restart of the manager is reported to the swarm.
        self.channels
            .reporter
            .set_problem(Component::Role, status.is_starting.then(|| status.error.clone()));
        publish(&self.channels.role_status, status);
    }

    /// Subscribes to the swarm's state on this node's manager, with the current value marked as seen.
    fn state(&self) -> Option<watch::Receiver<Arc<ClusterState>>> {
        let mut state = self.channels.manager.borrow().as_ref()?.state();
        state.mark_unchanged();
        Some(state)
    }

    /// Fetches a new certificate, and verifies that it works.
    async fn fetch_certificate(&self) -> Result<Identity, RoleError> {
        let renewed = self.channels.client.renew().await.map_err(RoleError::Renew)?;
        let now = self.channels.clock.now_s();
        let old = self.channels.identity.borrow().claims();
        let is_better = old
            .zip(renewed.claims())
            .is_none_or(|(old, new)| may_replace(&old, &new, now));
        if !is_better {
            return Err(RoleError::Expired);
        }
        // Verify the new certificate before the caller stores it. If the agent crashes during the
        // verification, the old certificate is still on disk.
        self.channels
            .client
            .verify_identity(&renewed)
            .await
            .map_err(RoleError::Verify)?;
        Ok(renewed)
    }

    async fn renew(&mut self) -> Result<(), RoleError> {
        let Some(renewed) = self
            .channels
            .shutdown
            .run_until_cancelled(self.fetch_certificate())
            .await
            .transpose()?
        else {
            return Ok(());
        };
        if let Some(running) = &*self.running.lock().await {
            running.set_identity(renewed.clone());
        }
        let assigned = self.channels.desired.borrow().assignments.swarm.clone();
        let is_stale = assigned.is_some_and(|assigned| {
            let has_other_role = assigned.raft_id != renewed.raft_id;
            has_other_role || assigned.trust_digest != trusted_roots::digest(&renewed.root_pem)
        });
        self.channels.identity.send_replace(renewed);
        self.save().await?;
        if is_stale {
            Err(RoleError::StaleIssuer)
        } else {
            Ok(())
        }
    }

    async fn save(&mut self) -> Result<(), RoleError> {
        self.is_unsaved = true;
        let state_dir = self.state_dir.clone();
        let unlock_key = self.unlock_key.clone();
        let identity = self.channels.identity.borrow().clone();
        blocking(move || identity.store(&state_dir, unlock_key.as_ref()))
            .await
            .map_err(|error| RoleError::Store(error.into()))?;
        self.is_unsaved = false;
        Ok(())
    }

    /// The idle step: retries storing the certificate, and applies the autolock setting.
    async fn maintain(&mut self) -> Result<(), RoleError> {
        if self.is_unsaved {
            self.save().await?;
        }
        self.relock().await
    }

    async fn start(&mut self, raft_id: u64) -> Result<(), RoleError> {
        let identity = self.channels.identity.borrow().clone();
        let roster = self.channels.managers.borrow().roster.clone();
        let clock = self.channels.clock.clone();
        // Hold the lock throughout, so that a concurrent shutdown cannot miss a starting manager.
        let mut slot = self.running.lock().await;
        let started = skep_manager::promote(
            &self.state_dir,
            &identity,
            raft_id,
            self.unlock_key.clone(),
            roster,
            clock,
            self.newest_level,
        )
        .await;
        let running = slot.insert(started.map_err(RoleError::Start)?);
        if self.stored_raft_id.take() == Some(raft_id) {
            self.channels
                .manager
                .send_replace(Some(Arc::new(running.manager.clone())));
        }
        Ok(())
    }

    /// Joins Raft. The manager is published to the API only once it has the swarm's state.
    async fn join_raft(&mut self) -> Result<(), RoleError> {
        let running = self.running.lock().await;
        let Some(running) = &*running else { return Ok(()) };
        let mut managers = self.channels.managers.borrow().clone();
        let listed = managers.addresses.clone();
        managers.addresses.retain(|address| *address != running.advertise);
        // Also try this node's own address: a voter that has only changed its address may itself be the
        // leader.
        let own_address = running.is_voter().then(|| running.advertise.clone());
        managers.addresses.extend(own_address);
        // The leader's address may change while this step runs. If this manager is a voter, end the step when
        // the list of manager addresses changes, so that it is repeated with the new list.
        let mut managers_rx = self.channels.managers.clone();
        let addresses_changed = async {
            managers_rx
                .wait_for(|current| current.addresses != listed)
                .await
                .is_ok()
        };
        // Stop trying if this node is demoted meanwhile. The managers would refuse every retry.
        let mut desired = self.channels.desired.clone();
        let has_other_role = |desired: &DesiredState| {
            let assigned = desired.assignments.swarm.as_ref().map(|swarm| swarm.raft_id);
            assigned.is_some_and(|raft_id| raft_id != running.raft_id)
        };
        let is_demoted = async { desired.wait_for(has_other_role).await.is_ok() };
        tokio::select! {
            true = is_demoted => return Ok(()),
            entered = skep_manager::join_raft(running, managers) => entered.map_err(RoleError::JoinRaft)?,
            true = addresses_changed, if running.is_voter() => return Ok(()),
        }
        self.channels
            .manager
            .send_replace(Some(Arc::new(running.manager.clone())));
        Ok(())
    }

    async fn stop(&mut self) -> Result<(), RoleError> {
        self.channels.manager.send_replace(None);
        let running = self.running.lock().await.take();
        let generation = self
            .channels
            .desired
            .borrow()
            .assignments
            .swarm
            .as_ref()
            .map_or(0, |swarm| swarm.generation);
        skep_manager::demote(&self.state_dir, running, generation, self.unlock_key.as_ref())
            .await
            .map_err(RoleError::Stop)?;
        self.stored_raft_id = None;
        // Autolock does not apply to a worker, so its key is stored unencrypted.
        self.unlock_key = None;
        self.save().await
    }

    /// Encrypts the stored keys with the swarm's unlock key, or decrypts them, as the swarm's spec says.
    async fn relock(&mut self) -> Result<(), RoleError> {
        let manager = self.channels.manager.borrow().clone();
        let Some(manager) = manager else { return Ok(()) };
        let state = manager.state().borrow().clone();
        let Some(cluster) = &state.cluster else {
            return Ok(());
        };
        let desired_key = UnlockKey::from_state(&cluster.unlock_key).map_err(RoleError::Key)?;
        if desired_key == self.unlock_key {
            return Ok(());
        }
        let state_dir = self.state_dir.clone();
        let identity = self.channels.identity.borrow().clone();
        let old = self.unlock_key.clone();
        let new = desired_key.clone();
        blocking(move || state_dir::relock(&state_dir, &identity, old.as_ref(), new.as_ref()))
            .await
            .map_err(RoleError::Lock)?;
        tracing::info!(locked = desired_key.is_some(), "the lock of this manager changed");
        self.unlock_key = desired_key;
        Ok(())
    }
}

/// Waits for new assignments, a change of the swarm's state, or the timeout.
async fn wait_for_change(
    desired: &mut watch::Receiver<DesiredState>,
    state: Option<watch::Receiver<Arc<ClusterState>>>,
    limit: Duration,
) {
    let state = async {
        match state {
            Some(mut state) => state.changed().await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        Ok(()) = desired.changed() => {}
        Ok(()) = state => {}
        () = tokio::time::sleep(limit) => {}
    }
}

#[cfg(test)]
mod tests;
