//! Starts and stops everything that runs while this node is in a swarm. Each part is an async task. The tasks
//! communicate through the channels of [`View`], which documents who writes to each channel.

use std::sync::Arc;

use skep_dashboard::controller;
use skep_host::error_format::chain;
use skep_manager::{Identity, RunningManager, UnlockKey};
use skep_model::desired::DesiredState;
use skep_model::{Managers, NodeDescription};
use skep_monitoring::{alerts, metrics};
use skep_network::NetworkCleanup;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use crate::core::condition::Component;
use crate::io::{local_networks, nat};
use crate::logs::LogStreamer;
use crate::state::{Common, View};
use crate::{reconciler, session};

mod anycast;
mod attachment_state;
mod attachments;
mod autostart;
mod condition;
mod description;
mod manager_discovery;
mod network;
mod role;
#[cfg(test)]
mod tests;

/// The parameters for starting a membership.
pub struct StartParams {
    pub identity: Identity,
    /// The last known managers.
    pub managers: Managers,
    /// This node's manager, if it is already running.
    pub running: Option<RunningManager>,
    /// Raft id of the manager that has yet to be restarted.
    pub stored_raft_id: Option<u64>,
    /// The unlock key that encrypts the stored keys.
    pub unlock_key: Option<UnlockKey>,
    /// Routable address of this node, without port.
    pub address: String,
    /// `host:port` of its manager, if it is or becomes one.
    pub advertise: String,
    pub data_path_address: String,
    pub description: Option<NodeDescription>,
    /// From the assignment cache, or empty.
    pub desired: DesiredState,
}

/// A running membership.
pub struct Member {
    view: View,
    running: role::SharedManager,
    tasks: JoinSet<()>,
    leftover: NetworkCleanup,
    initial_unlock_key: Option<UnlockKey>,
}

impl Member {
    pub fn start(common: &Common, start: StartParams) -> Member {
        let mut view = View {
            address: start.address,
            data_path_address: start.data_path_address,
            advertise: start.advertise,
            has_data_plane: common.has_data_plane,
            ..View::new(start.identity, start.managers, common.clock.clone())
        };
        if let Some(nat) = nat::load_current(&common.state_dir) {
            view.set_nat(nat);
        }
        view.desired.send_replace(DesiredState {
            node_id: view.node_id.clone(),
            ..start.desired
        });
        if let Some(description) = &start.description {
            view.update_condition(|condition| {
                condition.local_networks.clone_from(&description.local_networks)
            });
        }
        view.description.send_replace(start.description);
        view.role_status
            .send_modify(|duty| duty.is_starting = start.stored_raft_id.is_some());
        let manager = start
            .running
            .as_ref()
            .map(|running| Arc::new(running.manager.clone()));
        view.manager.send_replace(manager);
        let mut member = Member {
            view,
            running: Arc::new(Mutex::new(start.running)),
            tasks: JoinSet::new(),
            leftover: common.leftover(),
            initial_unlock_key: start.unlock_key,
        };
        member.spawn_all(common, start.stored_raft_id);
        member
    }

    fn spawn_all(&mut self, common: &Common, stored: Option<u64>) {
        let view = self.view.clone();
        let engine = &common.engine;
        let is_new = view.desired.borrow().items.is_empty();
        // These two tasks end by themselves, because some of their steps must not be cut short.
        self.tasks.spawn(reconciler::run(reconciler::Setup {
            view: view.clone(),
            engine: engine.clone(),
            files: common.files.clone(),
            sockets: common.sockets(),
            gateway: common.gateway.clone(),
        }));
        self.tasks.spawn(role::run(role::Setup {
            view: view.clone(),
            state_dir: common.state_dir.clone(),
            running: self.running.clone(),
            stored_raft_id: stored,
            unlock_key: self.initial_unlock_key.clone(),
            is_unsaved: false,
            newest_level: common.newest_level,
        }));
        let setup = session::Setup {
            view: view.clone(),
            state_dir: common.state_dir.clone(),
            newest_level: common.newest_level,
            logs: LogStreamer::new(engine.socket().to_path_buf(), view.clone()),
            reverse_tunnels: common.reverse_tunnels.clone(),
        };
        self.spawn(session::run(setup, skep_manager::start_session));
        if common.has_data_plane {
            self.spawn(network::run(common.clone(), view.clone(), is_new));
            self.spawn(network::forward_applied_index(view.clone()));
            self.spawn(anycast::run(view.clone(), common.is_shutting_down.subscribe()));
        } else {
            self.spawn(network::apply_nothing(view.clone()));
        }
        self.spawn(condition::run(view.clone()));
        self.spawn(local_networks::run(view.clone()));
        self.spawn(description::run(engine.clone(), view.description.clone()));
        self.spawn(attachments::run(engine.clone(), view.clone()));
        self.spawn(attachment_state::run(common.driver.clone(), view.clone()));
        self.spawn(autostart::run(engine.clone(), view.clone()));
        for controller in skep_volume::controllers(&volume_context(common, &view)) {
            self.spawn(controller);
        }
        self.spawn(manager_discovery::run(view.clone()));
        let reporter = view.clone();
        self.spawn(metrics::run(
            common.monitoring(),
            view.monitoring(),
            common.driver.clone(),
            move |error| {
                reporter.set_problem(Component::Metrics, error);
            },
        ));
        let manager = view.manager.subscribe();
        let clock = &common.clock;
        self.spawn(skep_acme::run(
            view.node_id.clone(),
            manager.clone(),
            clock.clone(),
        ));
        self.spawn(alerts::run(
            common.monitoring(),
            view.node_id.clone(),
            manager.clone(),
        ));
        self.spawn(controller::run(
            manager,
            common.socket.clone(),
            common.ui.clone(),
            clock.clone(),
        ));
    }

    /// Runs `work` as a task, and drops it when the membership ends.
    fn spawn(&mut self, work: impl Future<Output = ()> + Send + 'static) {
        let shutdown = self.view.shutdown.clone();
        self.tasks.spawn(async move {
            shutdown.run_until_cancelled(work).await;
        });
    }

    /// The unlock key that encrypted the stored keys when the membership started.
    pub fn initial_unlock_key(&self) -> Option<UnlockKey> {
        self.initial_unlock_key.clone()
    }

    pub fn view(&self) -> &View {
        &self.view
    }

    /// Stops the async tasks, including the reconciler. The network keeps running.
    pub async fn quiesce(mut self) -> Member {
        self.view.shutdown.cancel();
        while let Some(ended) = self.tasks.join_next().await {
            if let Err(error) = ended {
                tracing::error!(error = %chain(&error), "a task of the membership");
            }
        }
        self
    }

    /// Stops everything except the containers. With `remove`, also removes kernel objects and local networks;
    /// otherwise they keep forwarding. Continues after errors, and returns them as text.
    pub async fn stop(self, remove: bool) -> Vec<String> {
        let quiesced = self.quiesce().await;
        let mut errors = Vec::new();
        match quiesced.view.network() {
            Some(network) => errors.extend(network.stop(remove).await.err().map(|e| chain(&e))),
            // The network may have started partly, or be left from an earlier run.
            None if remove => errors.extend(quiesced.leftover.remove().await.iter().map(|e| chain(e))),
            None => {}
        }
        let running = quiesced.running.lock().await.take();
        if let Some(running) = running {
            running.stop().await;
        }
        if remove {
            // The state directory is emptied next. An assignment cache that is written after that would block
            // the next init or join.
            quiesced.view.writes.close();
            quiesced.view.writes.wait().await;
        }
        errors
    }
}

fn volume_context(common: &Common, view: &View) -> skep_volume::NodeContext {
    skep_volume::NodeContext {
        node_id: view.node_id.clone(),
        cluster_id: view.cluster_id.clone(),
        address: view.address.clone(),
        state_dir: common.state_dir.clone(),
        run_dir: common.run_dir(),
        engine: common.engine.clone(),
        clock: common.clock.clone(),
        client: view.client.clone(),
        identity: view.identity.subscribe(),
        manager: view.manager.subscribe(),
        desired: view.desired.subscribe(),
        statuses: view.statuses.subscribe(),
        relays: view.relays.clone(),
        freezing: Arc::default(),
        writes: view.writes.clone(),
    }
}
