//! Starts and stops all parts of a manager. Decides how long their work may take to end when the manager stops.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use skep_swarm::model::Managers;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::{Facts, Life, ManagerConfig, RunError, RunningManager, files, whole};
use crate::ca::Identity;
use crate::clock::Clock;
use crate::leader::Lead;
use crate::manager::Manager;
use crate::raft::elect::elections;
use crate::raft::group::{Group, Store, Timing};
use crate::raft::meet::meet;
use crate::raft::network::Peers;
use crate::raft::pulse;
use crate::raft::recall::keep_past;
use crate::raft::snapshots::snapshots;
use crate::rpc::channel::{Credentials, Dialer, Trust};
use crate::rpc::gate::Gate;
use crate::rpc::server::{Desk, bind, serve, serve_pulses};

/// How long the loops may take to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the Raft core may take to say who its members are. One that never became a member knows none.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);
/// Connections that wait for the thread that serves pulses.
const PULSES: usize = 16;

/// Starts the manager of a node that is one already. Fails if a part of its store is missing, damaged or locked.
pub async fn start(config: ManagerConfig) -> Result<RunningManager, RunError> {
    let store = Store {
        newest_level: config.newest_level,
        must_exist: whole::has_store(&config.state_dir)?,
        unlock: config.unlock.clone(),
        alone_at: None,
    };
    let running = assemble(config, store).await?;
    let core = running.group.raft().wait(Some(MEMBERS_TIMEOUT));
    let told = core.metrics(
        |metrics| {
            let members = metrics.membership_config.membership();
            members.voter_ids().next().is_some()
        },
        "members",
    );
    if told.await.is_err() {
        tracing::info!("this manager is no member yet");
    }
    Ok(running)
}

pub(super) async fn assemble(config: ManagerConfig, store: Store) -> Result<RunningManager, RunError> {
    let listener = bind(config.listen).await?;
    assemble_on(listener, config, store).await
}

pub(super) async fn assemble_on(
    listener: TcpListener,
    config: ManagerConfig,
    store: Store,
) -> Result<RunningManager, RunError> {
    let identity = config.identity;
    let gate = Arc::new(Gate::default());
    let (renewed, current) = watch::channel(identity.clone());
    let credentials = Credentials {
        identity: current.clone(),
        // Members are called by their node ids: the Raft membership says who is one.
        managers: watch::Sender::new(Managers::default()).subscribe(),
        clock: config.clock.clone(),
    };
    let dialer = Dialer::new(Trust::Member(credentials), gate.clone()).of_manager_at(&config.advertise);
    let timing = Timing {
        clock: config.clock,
        ..Timing::default()
    };
    let group = Group::open(
        &files::raft_dir(&config.state_dir),
        &identity.cluster_id,
        &identity.node_id,
        config.raft_id,
        Arc::new(Peers::new(dialer)),
        timing,
        store,
    )
    .await?;
    let lead = Arc::new(Lead::new(group.clone()));
    let desk = Arc::new(Desk::new(
        group.clone(),
        lead.clone(),
        &identity.cluster_id,
        config.told,
        gate.clone(),
    ));
    let manager = Manager::new(group.clone(), group.state(), group.leader());
    let manager = manager.with_sessions(lead.dispatcher().clone());
    let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
    let life = Life {
        group: group.clone(),
        gate: gate.clone(),
        stop: stop.clone(),
    };
    let spawn = |work: std::pin::Pin<Box<dyn Future<Output = ()> + Send>>| {
        let stop = stop.clone();
        tasks.spawn(async move {
            // `None` is the stop itself.
            stop.run_until_cancelled(work).await
        });
    };
    let (pulses, accepted) = mpsc::channel(PULSES);
    spawn(Box::pin(serve(
        listener,
        desk.clone(),
        current,
        pulses,
        stop.clone(),
    )));
    let beating = {
        let (group, desk) = (group.clone(), desk.clone());
        pulse::on_thread(stop.clone(), async move {
            tokio::join!(
                pulse::beat(group.clone()),
                elections(group),
                serve_pulses(desk, accepted)
            );
        })
    };
    tasks.spawn(beating.map_err(RunError::Thread)?);
    spawn(Box::pin(desk.watch_access()));
    spawn(Box::pin(group.clone().watch_leader()));
    spawn(Box::pin(group.clone().watch_reachable()));
    spawn(Box::pin(meet(group.clone())));
    spawn(Box::pin(group.clone().watch_core()));
    spawn(Box::pin(group.clone().watch_store()));
    spawn(Box::pin(group.clone().keep_time()));
    spawn(Box::pin(snapshots(group.clone())));
    spawn(Box::pin(keep_past(group.clone())));
    spawn(Box::pin(lead.clone().run()));
    tasks.close();
    Ok(RunningManager {
        manager,
        identity,
        raft_id: config.raft_id,
        advertise: config.advertise,
        group,
        #[cfg(test)]
        lead,
        renewed,
        gate,
        tasks,
        life,
    })
}

impl RunningManager {
    /// Uses a renewed certificate for the connections made from now on.
    pub fn renewed(&self, identity: Identity) {
        self.renewed.send_replace(identity);
        self.group.peers().dial_anew();
    }

    /// For calls of this node to the others.
    pub(super) fn credentials(&self, others: Managers) -> Credentials {
        Credentials {
            identity: self.renewed.subscribe(),
            managers: watch::Sender::new(others).subscribe(),
            clock: self.clock().clone(),
        }
    }

    /// What this manager takes for the time.
    pub fn clock(&self) -> &Clock {
        self.group.clock().own()
    }

    /// Whether it stopped because its disk took no writes. It can be started again when the disk does.
    pub fn is_stranded(&self) -> bool {
        self.group.is_stranded()
    }

    /// Whether this member knows itself as a voter. One that was promoted and has not been taken in yet does not.
    pub fn is_voter(&self) -> bool {
        let raft_id = self.raft_id;
        self.group.membership().voter_ids().any(|id| id == raft_id)
    }

    /// Whether it is a voter that the others look for at its own address: that may have changed while it was away.
    pub fn is_member(&self) -> bool {
        let membership = self.group.membership();
        let known = membership.get_node(&self.raft_id);
        // The state hears of a new address after the membership does, and a request may break off in between.
        let state = self.manager.state().borrow().clone();
        let told = state
            .nodes
            .get(&self.identity.node_id)
            .map(|node| &node.manager_address);
        let is_outdated = told.is_some_and(|told| !told.is_empty() && *told != self.advertise);
        self.is_voter() && !is_outdated && known.is_some_and(|member| member.address == self.advertise)
    }

    /// Hands the lead over, ends the loops and closes the connections. The store closes with the last request that is under
    /// way. The member stays a member of its swarm.
    pub async fn stop(self) {
        self.group.hand_over().await;
        self.gate.shut();
        self.life.stop.cancel();
        if tokio::time::timeout(STOP_TIMEOUT, self.tasks.wait())
            .await
            .is_err()
        {
            tracing::warn!("the manager's loops did not end in time");
        }
        self.group.shut_down().await;
        self.group.remember().await;
    }

    pub(super) fn facts(&self, listen: SocketAddr, managers: Vec<String>) -> Facts {
        Facts {
            raft_id: self.raft_id,
            listen,
            advertise: self.advertise.clone(),
            managers,
        }
    }

    /// For tests: cuts this manager off from everything, or connects it again.
    #[cfg(test)]
    pub(crate) fn cut_off(&self, cut: bool) {
        if cut { self.gate.shut() } else { self.gate.open() }
    }

    #[cfg(test)]
    pub(crate) fn group(&self) -> &Arc<Group> {
        &self.group
    }
}
